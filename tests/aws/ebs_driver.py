"""A mock of the EBS CSI driver, which creates and attaches the region's volumes and mounts them for the real kubelet.

Like the real driver, it does not offer ListVolumes, so no attacher can compare a VolumeAttachment with EC2. It runs in
the test's process instead of pods, and it does not resize volumes. Every new disk has the same zone and size.

Sources: pkg/driver/controller.go, pkg/driver/node.go and pkg/cloud/cloud.go of kubernetes-sigs/aws-ebs-csi-driver. The
field numbers are those of CSI 1.12 and of the kubelet's plugin registration API.
"""

from __future__ import annotations

import shlex
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError

from tests.aws.csi import CsiError, Message, encode_map, read_string, serve_grpc
from tests.aws.installation import VOLUME_GIB, ZONES
from tests.aws.provisioner import DRIVER
from tests.aws.region.region import Region
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import HarnessError, eventually

ZONE_LABEL = "topology.kubernetes.io/zone"

_DEVICES = tuple(f"/dev/xvda{letter}" for letter in "abcdefgh")
#: The error codes of DetachVolume that the driver treats as success.
_NOT_ATTACHED = frozenset({"IncorrectState", "InvalidAttachment.NotFound", "InvalidVolume.NotFound"})
_WAIT_SECONDS = 30
_CONTROLLER_SERVICE = 1
_PUBLISH_UNPUBLISH_VOLUME = 2
_STAGE_UNSTAGE_VOLUME = 1

_STAGE = """\
for device in /dev/nvme*n1; do
  grep -qsx {serial} /sys/dev/block/$(stat -c %Hr:%Lr $device)/device/serial && source=$device
done
test -n "$source" || {{ echo "failed to find the device of {serial}" >&2; exit 1; }}
blkid -p $source || mkfs.ext4 -q -m0 $source
mkdir -p {target}
mountpoint -q {target} || mount $source {target}
"""
_PUBLISH = "mountpoint {source}; mkdir -p {target}; mountpoint -q {target} || mount --bind {source} {target}"
_UNMOUNT = "if mountpoint -q {target}; then umount {target}; fi"


class ControllerPlugin:
    """The part of the driver that calls EC2 for the attacher and the provisioner."""

    def __init__(self, region: Region) -> None:
        self._ec2 = region.client("ec2")

    def serve(self, socket: Path) -> AbstractContextManager[None]:
        """Serve the real attacher until the block ends."""
        identity = {
            "Probe": lambda _: None,
            "GetPluginInfo": lambda _: {1: DRIVER, 2: "mock"},
            "GetPluginCapabilities": lambda _: {1: {1: {1: _CONTROLLER_SERVICE}}},
        }
        controller = {
            "ControllerGetCapabilities": lambda _: {1: {1: {1: _PUBLISH_UNPUBLISH_VOLUME}}},
            "ControllerPublishVolume": lambda call: {1: encode_map(self.publish(*_read_volume_and_node(call)))},
            "ControllerUnpublishVolume": lambda call: self.unpublish(*_read_volume_and_node(call)),
        }
        return serve_grpc(socket, {"csi.v1.Identity": identity, "csi.v1.Controller": controller})

    def create(self, name: str) -> str:
        """Return the ID of the disk of a volume, which is created if it does not exist."""
        tag = {"Key": "CSIVolumeName", "Value": name}
        for found in self._ec2.describe_volumes(Filters=[{"Name": f"tag:{tag['Key']}", "Values": [name]}])["Volumes"]:
            return found["VolumeId"]
        tags = [{"ResourceType": "volume", "Tags": [tag]}]
        return self._ec2.create_volume(AvailabilityZone=ZONES[0], Size=VOLUME_GIB, TagSpecifications=tags)["VolumeId"]

    def delete(self, disk: str) -> None:
        """Delete a disk, unless it is gone. This fails while it is attached."""
        try:
            self._ec2.delete_volume(VolumeId=disk)
        except ClientError as error:
            if error.response["Error"]["Code"] != "InvalidVolume.NotFound":
                raise CsiError(f"could not delete volume {disk}: {error}") from error

    def publish(self, volume: str, instance: str) -> dict[str, str]:
        """Attach a volume and return its publish context. This fails while another instance has the volume."""
        try:
            if not self._find_attachment(volume, instance):
                self._ec2.attach_volume(VolumeId=volume, InstanceId=instance, Device=self._choose_device(instance))
            self._wait_for_state(volume, instance, "attached")
        except ClientError as error:
            raise CsiError(f"could not attach volume {volume} to node {instance}: {error}") from error
        return {"devicePath": self._find_attachment(volume, instance)["Device"]}

    def unpublish(self, volume: str, instance: str) -> None:
        """Detach a volume, unless the instance does not have it."""
        try:
            self._ec2.detach_volume(VolumeId=volume, InstanceId=instance)
            self._wait_for_state(volume, instance, "detached")
        except ClientError as error:
            if error.response["Error"]["Code"] not in _NOT_ATTACHED:
                raise CsiError(f"could not detach volume {volume} from node {instance}: {error}") from error

    def _choose_device(self, instance: str) -> str:
        (reservation,) = self._ec2.describe_instances(InstanceIds=[instance])["Reservations"]
        used = {mapping["DeviceName"] for mapping in reservation["Instances"][0].get("BlockDeviceMappings", ())}
        return next(device for device in _DEVICES if device not in used)

    def _find_attachment(self, volume: str, instance: str) -> dict[str, Any]:
        (found,) = self._ec2.describe_volumes(VolumeIds=[volume])["Volumes"]
        return next((item for item in found.get("Attachments", ()) if item["InstanceId"] == instance), {})

    def _wait_for_state(self, volume: str, instance: str, state: str) -> None:
        try:
            eventually(
                lambda: self._find_attachment(volume, instance).get("State", "detached") == state,
                within=_WAIT_SECONDS,
                what=f"volume {volume} to be {state}",
                every=0.5,
            )
        except HarnessError as error:
            raise CsiError(str(error)) from error


class NodePlugins:
    """Offers a node plugin to every kubelet, as the driver's DaemonSet does. The test calls `reconcile` in a loop."""

    def __init__(self, region: Region) -> None:
        self._region = region
        self._servers: dict[str, ExitStack] = {}

    def reconcile(self) -> None:
        machines = dict(self._region.hypervisor.machines)
        for name in self._servers.keys() - machines.keys():
            self._servers.pop(name).close()
        for instance in self._region.account.instances():
            if instance.id in machines and instance.id not in self._servers:
                self._start(machines[instance.id], instance.availability_zone)

    def close(self) -> None:
        for server in self._servers.values():
            server.close()

    def _start(self, machine: Machine, zone: str) -> None:
        registry = machine.plain_directory("/var/lib/kubelet") / "plugins_registry"
        if registry.is_dir():  # The kubelet has started.
            stack = self._servers[machine.name] = ExitStack()
            stack.enter_context(_NodePlugin(machine, zone).serve(registry / f"{DRIVER}-reg.sock"))


class _NodePlugin:
    def __init__(self, machine: Machine, zone: str) -> None:
        self._machine = machine
        self._zone = zone

    def serve(self, socket: Path) -> AbstractContextManager[None]:
        registration = {
            "GetInfo": lambda _: {1: "CSIPlugin", 2: DRIVER, 4: "1.0.0"},
            "NotifyRegistrationStatus": lambda _: None,
        }
        node = {
            "NodeGetInfo": self._describe,
            "NodeGetCapabilities": lambda _: {1: {1: {1: _STAGE_UNSTAGE_VOLUME}}},
            "NodeStageVolume": self._stage,
            "NodePublishVolume": self._publish,
            "NodeUnpublishVolume": self._unmount,
            "NodeUnstageVolume": self._unmount,
        }
        return serve_grpc(socket, {"pluginregistration.Registration": registration, "csi.v1.Node": node})

    def _describe(self, _: bytes) -> Message:
        segments = {f"topology.{DRIVER}/zone": self._zone, ZONE_LABEL: self._zone}
        return {1: self._machine.name, 2: len(_DEVICES), 3: {1: encode_map(segments)}}

    def _stage(self, call: bytes) -> None:
        self._run(_STAGE, serial=read_string(call, 1).replace("-", ""), target=read_string(call, 3))

    def _publish(self, call: bytes) -> None:
        self._run(_PUBLISH, source=read_string(call, 3), target=read_string(call, 4))

    def _unmount(self, call: bytes) -> None:
        self._run(_UNMOUNT, target=read_string(call, 2))

    def _run(self, script: str, **values: str) -> None:
        quoted = {name: shlex.quote(value) for name, value in values.items()}
        try:
            self._machine.run(f"set -e\n{script.format(**quoted)}")
        except HarnessError as error:
            raise CsiError(str(error)) from error


def _read_volume_and_node(call: bytes) -> tuple[str, str]:
    return read_string(call, 1), read_string(call, 2)
