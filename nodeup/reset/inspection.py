"""Inspect a machine for everything that a Kubernetes node left on it.

A failure of systemctl raises an error, and a failure to list firewall rules is reported in the snapshot. Anything else
that cannot be inspected is treated as absent. For example, crictl fails whenever containerd is stopped.

The processes of pods are found through /proc, which works without containerd.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Iterator
from datetime import timedelta
from functools import partial

from agents.codec.documents import as_list, as_mapping, load_yaml, parse_json
from agents.errors import AgentError, NotFoundError, RefusedError, TransientError, none_on_error
from agents.host.mount_table import (
    MountTableEntry,
    read_mounts_or_empty,
)
from agents.host.protocol import Host
from agents.values.etcd_mounts import is_etcd_mount_point
from nodeup.assets.ctr import NAMESPACE, build_ctr_command
from nodeup.bootstrap.tokens import MACHINE_KEY
from nodeup.engine.ownership import ManagedItem, read_manifest
from nodeup.paths import MANIFESTS
from nodeup.reset.steps import IMAGE_DIRECTORIES, NODE_DIRECTORIES, ResetView, is_node_unit
from nodeup.resources.readiness import GrpcSocket, find_readiness_endpoint
from nodeup.resources.revert import link_signature

log = logging.getLogger(__name__)

_COMMAND_TIMEOUT = timedelta(seconds=30)
_LIST_OPTIONS = ("--plain", "--no-legend", "--full")
#: The unit types that run processes or trigger other units. Mounts are inspected separately.
_UNIT_TYPES_OPTION = "--type=service,socket,timer,path"
_ACTIVE_STATES = frozenset({"active", "activating", "reloading", "deactivating"})
_PUBLISHED_VOLUMES_DIRECTORY = "/run/node-agents/volumes"
_PROTOKUBE = "/etc/node-agents/protokube.yaml"
_DROP_INS = "/etc/node-agents/protokube.d"
#: Matches the manifests of upstream etcd-manager, such as "etcd-main.manifest" and
#: "etcd-events-control-plane-a.manifest".
_ETCD_MANIFEST = re.compile(r"etcd-([a-z0-9]+)[-.].*")
_NFT_TABLE = re.compile(r"^table (\S+) (\S+)$", re.MULTILINE)
#: A pod's cgroup is under kubepods.slice or /kubepods, depending on the cgroup driver.
_POD_CGROUP = "kubepods"
#: The file at the root of each etcd volume that identifies the volume (docs/reference/contracts.md).
ETCD_VOLUME_MARKER = ".etcd-volume.json"
#: The machine key from `kops toolbox enroll`, which `nodeup reset` keeps. `nodeup apply` cannot recreate the key, and a
#: bare-metal machine cannot rejoin the cluster without it.
PRESERVED_PATH = MACHINE_KEY
#: Network file system types. FUSE file systems are recognized by their "fuse" prefix instead.
_NETWORK_FILESYSTEMS = frozenset({"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre"})
#: The directory in which bare-metal clusters keep their etcd volumes and backups.
_DISKS_DIRECTORY = "/mnt/disks"


def inspect_machine(host: Host) -> ResetView:
    """Return a snapshot of the units, pods, mounts, network state and files that a reset deals with."""
    table = read_mounts_or_empty(host)
    mounted = tuple(mount.path for mount in table)
    created = tuple(_iter_created_items(host))
    owned = tuple(item.path for item in created if item.path)
    units = tuple(item.unit for item in created if item.unit and not _overrides_distribution_unit(host, item))
    paths = (*NODE_DIRECTORIES, *IMAGE_DIRECTORIES, *owned)
    client = build_ctr_command(host)
    failures: list[str] = []
    rules = tuple(
        (command, saved)
        for command in ("iptables", "ip6tables")
        if (saved := _read_firewall_state(host, failures, f"{command}-save"))
    )
    nft_tables = tuple(_NFT_TABLE.findall(_read_firewall_state(host, failures, "nft", "list", "tables")))
    return ResetView(
        units=_list_units(host, units),
        owned_units=units,
        pods=tuple(_read_command_output(host, "crictl", "pods", "--quiet").split()),
        containers=tuple(_read_command_output(host, *client, "containers", "list", "--quiet").split())
        if has_containerd(host)
        else (),
        client=client,
        processes=tuple(_iter_pod_processes(host)),
        mount_points=mounted,
        remote=frozenset(mount.path for mount in table if _is_remote(mount)),
        links=_list_directory_or_empty(host, "/sys/class/net"),
        rules=rules,
        nft_tables=nft_tables,
        firewall_errors=tuple(failures),
        has_ipvs=len(_read_text_or_empty(host, "/proc/net/ip_vs").splitlines()) > 3,
        existing=tuple(path for path in dict.fromkeys(paths) if _has_removable_content(host, path, mounted)),
        parts=tuple(
            (tree, tuple(_list_tree_except(host, tree, PRESERVED_PATH)))
            for tree in NODE_DIRECTORIES
            if _is_same_or_ancestor(tree, PRESERVED_PATH) and host.stat(PRESERVED_PATH) is not None
        ),
        owned=owned,
        protected=tuple(dict.fromkeys(_find_protected_paths(host, table))),
    )


def find_etcd_clusters(host: Host) -> tuple[str, ...]:
    """Return the names of the etcd clusters that have a mounted volume or a static pod on this machine."""
    names = _list_directory_or_empty(host, _PUBLISHED_VOLUMES_DIRECTORY)
    published = (name.removesuffix(".json") for name in names if name.endswith(".json"))
    in_pods = (match[1] for name in _list_directory_or_empty(host, MANIFESTS) if (match := _ETCD_MANIFEST.match(name)))
    return tuple(dict.fromkeys((*published, *in_pods)))


def has_containerd(host: Host) -> bool:
    """Return True if containerd's socket exists. Without it, containerd's clients would block while waiting."""
    endpoint = find_readiness_endpoint("containerd.service", host)
    return isinstance(endpoint, GrpcSocket) and host.stat(endpoint.path) is not None


def is_running_in_pod(host: Host) -> bool:
    """Return True if this process runs in a pod (as with `kubectl debug node/…`), where a reset would kill it."""
    return _POD_CGROUP in _read_text_or_empty(host, "/proc/self/cgroup")


def _has_removable_content(host: Host, path: str, mounted: tuple[str, ...]) -> bool:
    """Return True if the path exists and is not an empty mount point. A mount point is emptied but not removed."""
    return host.stat(path) is not None and (path not in mounted or bool(_list_directory_or_empty(host, path)))


def _find_protected_paths(host: Host, mounted: tuple[MountTableEntry, ...]) -> Iterator[str]:
    yield _DISKS_DIRECTORY
    for mount in mounted:
        if is_etcd_mount_point(mount.path) or mount.path.startswith(_DISKS_DIRECTORY) or _may_be_etcd(host, mount):
            yield mount.path
    for name in _list_directory_or_empty(host, _PUBLISHED_VOLUMES_DIRECTORY):
        text = _read_text_or_empty(host, f"{_PUBLISHED_VOLUMES_DIRECTORY}/{name}")
        yield from _extract_paths(none_on_error(ValueError, partial(parse_json, text)))
    for path in (_PROTOKUBE, *(f"{_DROP_INS}/{name}" for name in _list_directory_or_empty(host, _DROP_INS))):
        try:
            document = as_mapping(load_yaml(_read_text_or_empty(host, path), where=path), where=path)
            entries = as_list(document.get("volumes"), where=path)
        except AgentError as error:
            log.warning("%s: %s", path, error)
            continue
        for entry in entries:
            yield from _extract_paths(entry)


def _may_be_etcd(host: Host, mount: MountTableEntry) -> bool:
    """Return True if a mount contains .etcd-volume.json, or is a block device that cannot be inspected.

    Network and FUSE mounts are skipped. They are never etcd volumes, and accessing them may hang forever.
    """
    if _is_remote(mount):
        return False
    try:
        return host.stat(f"{mount.path}/{ETCD_VOLUME_MARKER}") is not None
    except AgentError as error:
        log.warning("cannot inspect %s (file system type %s): %s", mount.path, mount.filesystem, error)
        return mount.source.startswith("/dev/")


def _is_remote(mount: MountTableEntry) -> bool:
    """Return True if the mount is served by a network server or a FUSE process."""
    return mount.filesystem in _NETWORK_FILESYSTEMS or mount.filesystem.startswith("fuse")


def _extract_paths(document: object) -> Iterator[str]:
    """Yield every path in any field of an etcd volume's description, so that the reset leaves these paths alone.

    Protecting too many paths from removal is harmless.
    """
    if isinstance(document, dict):
        for value in document.values():
            yield from _extract_paths(value)
    elif isinstance(document, str):
        path = document.removeprefix("file://").rstrip("*").rstrip("/")
        if path.startswith("/") and path.count("/") > 1 and not path.startswith("/dev/"):
            yield path


def _iter_created_items(host: Host) -> Iterator[ManagedItem]:
    """Yield the files and units that nodeup created at previously unused paths.

    A file that replaced an existing one is left in place, because reset does not try to restore the original.
    """
    try:
        manifest = read_manifest(host)
    except AgentError as error:
        log.warning("cannot determine which files nodeup created: %s", error)
        return
    yield from (
        owned for owned in manifest.things.values() if owned.former is None and not _is_replaced_link(host, owned)
    )


def _is_replaced_link(host: Host, owned: ManagedItem) -> bool:
    """Return True if nodeup created a symlink at this path, but an operator or a package has since replaced it."""
    if not any(signature.startswith(link_signature("")) for signature in owned.signatures):
        return False
    stat = host.stat(owned.path)
    return stat is not None and link_signature(stat.target or "") not in owned.signatures


def _overrides_distribution_unit(host: Host, unit: ManagedItem) -> bool:
    """Return True if the unit only overrides a distribution unit, which keeps working once the override is removed."""
    return unit.path.startswith("/etc/") and host.stat(f"/usr/lib/systemd/system/{unit.unit}") is not None


def _list_units(host: Host, owned: Collection[str]) -> tuple[str, ...]:
    """Return the node's units that are running or would start at the next boot."""

    def list_rows(*arguments: str) -> list[list[str]]:
        text = _read_command_output(host, "systemctl", *arguments, *_LIST_OPTIONS, required=True)
        rows = map(str.split, text.replace("●", " ").splitlines())
        return [row for row in rows if row and is_node_unit(row[0], owned)]

    # The columns are NAME LOAD ACTIVE SUB. An inactive or failed unit does not need to be stopped.
    loaded = list_rows("list-units", "--all", _UNIT_TYPES_OPTION)
    active = [row[0] for row in loaded if len(row) > 3 and row[2] in _ACTIVE_STATES]
    enabled = [row[0] for row in list_rows("list-unit-files", "--state=enabled") if "@." not in row[0]]
    return tuple(dict.fromkeys((*active, *enabled)))


def _is_same_or_ancestor(path: str, other: str) -> bool:
    return path == other or other.startswith(f"{path}/")


def _list_tree_except(host: Host, tree: str, kept: str) -> Iterator[str]:
    """Yield the largest subtrees and files of `tree` that can be removed while preserving one path (`kept`)."""
    for path in (f"{tree}/{name}" for name in _list_directory_or_empty(host, tree)):
        if not _is_same_or_ancestor(path, kept):
            yield path
        elif path != kept:
            yield from _list_tree_except(host, path, kept)


def _read_firewall_state(host: Host, failures: list[str], *argv: str) -> str:
    """Return a command's stdout. If the command fails, append its error to `failures` and return "".

    The failure does not stop the reset, because these commands also fail on a kernel without IPv6 or nftables.
    """
    try:
        return _read_command_output(host, *argv, required=True)
    except AgentError as error:
        failures.append(str(error))
        return ""


def _read_command_output(host: Host, *argv: str, required: bool = False) -> str:
    """Return a command's stdout, or "" if the command is not installed or fails.

    If `required` is True, the failure of an installed command raises an error instead.
    """
    try:
        result = host.run(argv, timeout=_COMMAND_TIMEOUT)
    except NotFoundError, RefusedError:
        # Either the tool is not installed, so there is no state of it to clean up, or the target is a directory in
        # which no commands run.
        return ""
    except AgentError as error:
        if required:
            raise
        log.info("skipping an inspection command that failed: %s", error)
        return ""
    if required and not result.ok:
        raise TransientError(
            result.failure_message, hint="fix the cause of the failed command, then run `nodeup reset` again"
        )
    return result.stdout if result.ok else ""


def _read_text_or_empty(host: Host, path: str) -> str:
    return (none_on_error(AgentError, lambda: host.read(path)) or b"").decode(errors="replace")


def _list_directory_or_empty(host: Host, path: str) -> tuple[str, ...]:
    return none_on_error(AgentError, lambda: host.list(path)) or ()


def _iter_pod_processes(host: Host) -> Iterator[tuple[int, str]]:
    """Yield (pid, name) for every process in a pod's cgroup and for every containerd shim of a pod."""
    for pid in filter(str.isdigit, _list_directory_or_empty(host, "/proc")):
        is_in_pod = _POD_CGROUP in _read_text_or_empty(host, f"/proc/{pid}/cgroup")
        if is_in_pod or _is_shim(_read_text_or_empty(host, f"/proc/{pid}/cmdline")):
            yield int(pid), _read_text_or_empty(host, f"/proc/{pid}/comm").strip()


def _is_shim(command: str) -> bool:
    argv = command.split("\0")
    return argv[0].rpartition("/")[2].startswith("containerd-shim") and NAMESPACE in argv
