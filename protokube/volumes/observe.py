"""Observe one volume without changing anything.

The result is one immutable snapshot of the configuration, the kernel's state, the file system's content and the file
that tells etcd-manager where the volume is.
"""

from __future__ import annotations

import logging
import os
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from agents.clouds.volume import AttachmentState, CloudVolume, VolumeListing
from agents.errors import ConflictError, NotFoundError, SpecError, none_on_error
from agents.host.mount_table import MountTableEntry, find_boot_mounts_above, read_mounts
from agents.host.protocol import FileKind, Host
from agents.host.reading import list_names_if_exists
from protokube.spec import DesiredVolume, VolumeLookupMethod
from protokube.volumes.cloud import CloudVolumeClient
from protokube.volumes.devices import BlockDevices, NotADeviceError
from protokube.volumes.marker import MARKER_FILE_NAME, InvalidVolumeMarker, VolumeMarker, parse_marker
from protokube.volumes.publish import read_volume_location_file
from protokube.volumes.view import (
    BlockDevice,
    DeviceContent,
    DirectoryContent,
    VolumeMemory,
    VolumeView,
    desired_mount_point,
    effective_mount_point,
)

log = logging.getLogger(__name__)

#: Directory in which execute.py mounts file systems read-only for inspection. Leftover mounts there do not count as a
#: use of the device.
PEEK_DIRECTORY = "/run/node-agents/peek"
#: File names that identify a directory used by etcd-manager (this one or upstream's), or prepared for it by an
#: operator.
_ETCD_FILE_NAMES = frozenset({"state", "data", "myid", "please-create-new-cluster", "etcd.run.json", "manager.lock"})


def observe_volume(
    host: Host, wanted: DesiredVolume, memory: VolumeMemory, now: datetime, cloud: CloudVolumeClient | None = None
) -> tuple[VolumeView, VolumeMemory]:
    """Return a snapshot of the volume's state, and the updated cache of results from earlier passes.

    Cached results that belong to a different device are dropped. `cloud` is queried only for cloud volumes.
    """
    view = VolumeView(
        now=now,
        wanted=wanted,
        since=memory.since,
        started=memory.started,
        attempts=memory.attempts,
        released=memory.released,
    )
    try:
        view = replace(view, published=read_volume_location_file(host, wanted.etcd_cluster))
    except SpecError as error:
        log.warning("%s", error)
        view = replace(view, publication_damaged=True)
    if wanted.find.by is VolumeLookupMethod.DIRECTORY:
        return _observe_directory_volume(host, view), memory
    return _observe_device_volume(host, view, memory, cloud)


def classify_directory(host: Host, directory: str) -> DirectoryContent:
    """Return whether a directory is missing, is empty, or holds etcd's files or other files."""
    try:
        names = {name for name in host.list(directory) if not name.startswith(".") and name != "lost+found"}
    except NotFoundError:
        return DirectoryContent.ABSENT
    if not names:
        return DirectoryContent.EMPTY
    return DirectoryContent.ETCD if names & _ETCD_FILE_NAMES else DirectoryContent.OTHER


def read_marker(host: Host, directory: str) -> VolumeMarker | InvalidVolumeMarker | None:
    """Read the volume's identity file (.etcd-volume.json) in a directory, or return None if there is none."""
    path = f"{directory}/{MARKER_FILE_NAME}"
    return none_on_error(NotFoundError, lambda: parse_marker(host.read(path), where=path))


def _observe_directory_volume(host: Host, view: VolumeView) -> VolumeView:
    pattern = view.wanted.find.value.rstrip("/")
    if pattern.endswith("*"):
        parent, _, prefix = pattern[:-1].rpartition("/")
        names = list_names_if_exists(host, parent or "/")
        matches = tuple(
            f"{parent}/{name}"
            for name in names
            if name.startswith(prefix) and _is_directory(host, f"{parent}/{name}/mnt")
        )
    else:
        matches = (pattern,) if _is_directory(host, f"{pattern}/mnt") else ()
    if len(matches) != 1:
        return replace(view, directories=matches)
    place = f"{matches[0]}/mnt"
    table = read_mounts(host)
    inside = classify_directory(host, place)
    # Check whether a disk that should be mounted here at boot is still missing, which is possible because a disk with
    # `nofail` does not block the boot. Skip the check if the directory already holds etcd's files, which shows that
    # etcd uses the directory without that disk.
    disks = (
        find_boot_mounts_above(Path(os.path.realpath(place)))
        if inside in {DirectoryContent.EMPTY, DirectoryContent.OTHER}
        else ()
    )
    if unmounted := next((disk for disk in disks if all(item.path != disk for item in table)), ""):
        return replace(view, unmounted=unmounted)
    wanted = view.wanted
    if not wanted.member_name:
        # For kops' external volumes, the directory name is the member name.
        wanted = replace(wanted, member_name=matches[0].rpartition("/")[2])
    mounts = tuple(item for item in table if item.path == place)
    return replace(
        view,
        wanted=wanted,
        directories=matches,
        place=place,
        mounts=mounts,
        inside=inside,
        marker=read_marker(host, place),
    )


def _observe_device_volume(
    host: Host, view: VolumeView, memory: VolumeMemory, cloud: CloudVolumeClient | None
) -> tuple[VolumeView, VolumeMemory]:
    devices = BlockDevices(host)
    # Resolve symlinks, because the mount table contains only real paths.
    chosen = os.path.realpath(desired_mount_point(view.wanted, has_disks_directory=_is_directory(host, "/mnt/disks")))
    table = read_mounts(host)
    # Check first for a mount whose disk is gone, because reading from such a mount fails.
    if dead := _find_dead_mount(devices, table, {chosen, view.published.mount_point if view.published else chosen}):
        return replace(view, place=dead.path, mounts=(dead,), disk_gone=True), memory
    known = memory.device
    if known is None and view.wanted.find.by is VolumeLookupMethod.CLOUD:
        known = _find_published_device(devices, view, table)
    view = _add_mount_point_to_view(host, view, chosen, table, known)
    view = replace(
        view,
        image_present=view.wanted.find.by is not VolumeLookupMethod.IMAGE or _is_file(host, view.wanted.find.value),
    )
    is_mounted = known is not None and [item.number for item in view.mounts] == [known.number]
    if known is not None and is_mounted and (present := devices.refresh_device(known)) is not None:
        # The device is known and mounted at the right path, so skip the lookup through udev's links, blkid or the
        # cloud.
        matches: tuple[BlockDevice, ...] = (present,)
    else:
        try:
            if cloud is not None and view.wanted.find.by is VolumeLookupMethod.CLOUD:
                memory = refresh_cloud_response(cloud, view, memory)
                matches, memory = _find_cloud_devices(devices, memory)
            else:
                matches = _find_devices(devices, view.wanted)
        except NotADeviceError as error:
            return replace(view, trouble=str(error)), memory
    view = _add_cloud_state_to_view(
        replace(view, devices=tuple(item for item in matches if not devices.is_gone(item.number))), memory
    )
    device = view.device
    if device is None:
        return _add_marker_to_view(host, view), memory
    view = _add_mount_point_to_view(host, view, chosen, table, device)
    memory = memory.for_device(device)
    content = _observe_content(devices, device, view, memory)
    elsewhere = _other_mount_points(table, device, view.place)
    # Discard the cached results if the device's content changed or the device is mounted at another path. An operator
    # may have mounted it there to fix the problem for which protokube refused to use it.
    if memory.content != content or (elsewhere and not view.is_mounted_as_desired):
        memory = replace(memory, content=content, peek=None, check=None, grown=False)
    view = replace(view, elsewhere=elsewhere, content=content, peek=memory.peek, check=memory.check, grown=memory.grown)
    return _add_marker_to_view(host, view), memory


def _find_dead_mount(
    devices: BlockDevices, table: tuple[MountTableEntry, ...], places: set[str]
) -> MountTableEntry | None:
    """Return the topmost mount at one of the given paths if its disk is gone."""
    topmost = {item.path: item for item in table if item.path in places}
    return next((item for item in topmost.values() if devices.is_gone(item.number)), None)


def _add_mount_point_to_view(
    host: Host, view: VolumeView, chosen: str, table: tuple[MountTableEntry, ...], device: BlockDevice | None
) -> VolumeView:
    """Return the view with the device's mount point, the mounts at that path and the directory's content.

    `device` is None if the device is not known yet.
    """
    place = effective_mount_point(
        view.wanted, chosen, tuple(item for item in table if device is not None and item.number == device.number)
    )
    if place == view.place:
        return view
    return replace(
        view,
        place=place,
        mounts=tuple(item for item in table if item.path == place),
        inside=classify_directory(host, place),
    )


def _add_marker_to_view(host: Host, view: VolumeView) -> VolumeView:
    """Return the view with the volume's identity marker added, if anything is mounted at its mount point."""
    return replace(view, marker=read_marker(host, view.place)) if view.mounts else view


def _find_published_device(
    devices: BlockDevices, view: VolumeView, table: tuple[MountTableEntry, ...]
) -> BlockDevice | None:
    """Return the device that a previous protokube process gave to etcd-manager, if it is still mounted at that path.

    This lets a restarted protokube keep the volume while the cloud API is unavailable.
    """
    published = view.published
    if published is None or not published.device:
        return None
    device = none_on_error(NotADeviceError, lambda: devices.find_by_path(published.device))
    mounted = [item.number for item in table if item.path == published.mount_point]
    return device if device is not None and mounted == [device.number] else None


def refresh_cloud_response(cloud: CloudVolumeClient, view: VolumeView, memory: VolumeMemory) -> VolumeMemory:
    """Query the cloud API if the next poll is due, and return the cached state with the latest response."""
    query = view.wanted.find.query
    if query is None or (memory.cloud is not None and view.now < memory.cloud.next_request_at):
        return memory
    return replace(memory, cloud=cloud.list_volumes(query, view.now, former=memory.cloud))


def _find_cloud_devices(devices: BlockDevices, memory: VolumeMemory) -> tuple[tuple[BlockDevice, ...], VolumeMemory]:
    """Return the devices that are cloud volumes of this etcd cluster.

    The kernel is trusted over the cloud API, which lags. A volume that the cloud reports as free may already be
    attached here.
    """
    listing = memory.cloud.said if memory.cloud is not None else None
    if not isinstance(listing, VolumeListing):
        return (), replace(memory, volume=None)
    by_device: dict[BlockDevice, CloudVolume] = {}
    for volume in listing.volumes:
        if volume.attachment is AttachmentState.NONE or (
            volume in listing.attached_here and volume.attachment is not AttachmentState.DETACHING
        ):
            by_device |= dict.fromkeys(devices.find_by_cloud_volume(volume), volume)
    return tuple(by_device), replace(memory, volume=next(iter(by_device.values())) if len(by_device) == 1 else None)


def _add_cloud_state_to_view(view: VolumeView, memory: VolumeMemory) -> VolumeView:
    """Return the view with the cloud API's volume listing added.

    The member name is taken from the cloud volume unless it is configured.
    """
    wanted = view.wanted
    if wanted.former_member_name and memory.cloud is not None and isinstance(memory.cloud.said, VolumeListing):
        tagged = {volume.member_name for volume in memory.cloud.said.volumes}
        if wanted.former_member_name in tagged and wanted.member_name not in tagged:
            wanted = replace(wanted, member_name=wanted.former_member_name)
    if memory.volume is not None and not wanted.member_name:
        wanted = replace(wanted, member_name=memory.volume.member_name)
    return replace(view, wanted=wanted, cloud=memory.cloud, volume=memory.volume)


def _find_devices(devices: BlockDevices, wanted: DesiredVolume) -> tuple[BlockDevice, ...]:
    value = wanted.find.value
    match wanted.find.by:
        case VolumeLookupMethod.PATH:
            device = devices.find_by_path(value)
            return (device,) if device is not None else ()
        case VolumeLookupMethod.LABEL:
            return devices.find_by_tag("LABEL", value)
        case VolumeLookupMethod.UUID:
            return devices.find_by_tag("UUID", value)
        case VolumeLookupMethod.SERIAL:
            return devices.find_by_serial(value)
        case VolumeLookupMethod.IMAGE:
            return devices.find_by_image(value)
        case VolumeLookupMethod.DIRECTORY | VolumeLookupMethod.CLOUD:
            return ()


def _observe_content(
    devices: BlockDevices, device: BlockDevice, view: VolumeView, memory: VolumeMemory
) -> DeviceContent | None:
    if not view.is_mounted_as_desired:
        return devices.classify_content(device, view.wanted)
    # The type of a mounted file system cannot change, so probe it only once, for its UUID.
    return memory.content if memory.content is not None else devices.probe_signature(device)


def _other_mount_points(table: tuple[MountTableEntry, ...], device: BlockDevice, place: str) -> tuple[str, ...]:
    return tuple(
        item.path
        for item in table
        if item.number == device.number and item.path != place and not item.path.startswith(f"{PEEK_DIRECTORY}/")
    )


def _is_directory(host: Host, path: str) -> bool:
    """Return whether `path` is a directory or a symlink to a directory."""
    try:
        host.list(path)
    except NotFoundError, ConflictError:
        return False
    return True


def _is_file(host: Host, path: str) -> bool:
    info = host.stat(path)
    return info is not None and info.kind is FileKind.FILE
