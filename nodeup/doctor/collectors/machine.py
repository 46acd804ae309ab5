"""Collect the state of file systems, binaries, packages, cgroups, swap, kernel modules and kernel parameters."""

from __future__ import annotations

import os
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta
from functools import partial

from agents.diagnostics.diagnosis import Observed, Unknown, try_observe
from agents.errors import NotFoundError
from agents.host.distribution import DistributionFamily, parse_os_release
from agents.host.elf import HEAD_BYTES, parse_elf_architecture
from agents.host.machine import (
    read_os_release,
    read_swaps,
)
from agents.host.mount_table import (
    find_mount_above,
    read_mounts,
)
from agents.host.protocol import Host
from agents.host.reading import list_names_if_exists, read_host_text, read_text_if_exists
from nodeup.doctor.collectors.probes import read_command_output
from nodeup.doctor.view import DiskView, FilesystemUsage, InstalledBinary, MachineView, SysctlMismatch
from nodeup.resources.readiness import KUBELET_CONFIG
from nodeup.spec.section import Section

CONTAINERD_CONFIG = "/etc/containerd/config.toml"
MODULES_FILE = "/etc/modules-load.d/99-kubernetes.conf"
SYSCTL_FILE = "/etc/sysctl.d/99-k8s-general.conf"
_RESERVED_PORTS = "net.ipv4.ip_local_reserved_ports"
_MAX_PORT = 65535
#: Essential binaries that nodeup installs, at each of the paths that distributions use for them.
ESSENTIAL_BINARIES = (
    "/usr/local/bin/kubelet",
    "/opt/kubernetes/bin/kubelet",
    "/home/kubernetes/bin/kubelet",
    "/usr/bin/containerd",
    "/usr/sbin/runc",
    "/opt/cni/bin/loopback",
)
_KERNEL_MACHINES = {"x86_64": "amd64", "aarch64": "arm64"}
#: Timeout for `dpkg --audit`, which reads the whole package database, possibly from a cold disk.
_DPKG_TIMEOUT = timedelta(seconds=10)

#: Directories that a node writes to.
DIRECTORIES = (
    "/",
    "/var",
    "/etc",
    "/run",
    "/tmp",  # noqa: S108
    "/var/lib/containerd",
    "/var/lib/kubelet",
    "/var/log",
    "/var/cache/nodeup",
)


def collect_machine(host: Host) -> MachineView:
    """Collect the state of the operating system for the doctor rules."""
    kubelet = try_observe(lambda: Section.parse(read_host_text(host, KUBELET_CONFIG), where=KUBELET_CONFIG).fields)
    return MachineView(
        architecture=_KERNEL_MACHINES.get(os.uname().machine, os.uname().machine),
        programs=try_observe(lambda: tuple(_inspect_binaries(host))),
        dpkg_audit=try_observe(lambda: _run_dpkg_audit(host)),
        cgroup_version=try_observe(lambda: 2 if host.stat("/sys/fs/cgroup/cgroup.controllers") is not None else 1),
        kubelet_cgroup_driver=_get_kubelet_field(kubelet, "cgroupDriver", ""),
        containerd_uses_systemd_cgroup=try_observe(lambda: find_containerd_setting(host, bool, "SystemdCgroup")),
        swaps=try_observe(lambda: read_swaps(host)),
        fail_swap_on=_get_kubelet_field(kubelet, "failSwapOn", None),
        missing_modules=try_observe(lambda: tuple(_find_missing_modules(host))),
        wrong_settings=try_observe(lambda: tuple(_find_mismatched_sysctls(host))),
    )


def collect_disk(host: Host) -> DiskView:
    """Collect the usage and read-only status of the file systems that the node writes to.

    Flatcar's /usr and the root of Container-Optimized OS are not reported, because they are read-only by design.
    """
    directories = [path for path in DIRECTORIES if path != "/" or not _has_read_only_root(host)]
    # A directory for which stat fails with an error counts as present, because it is probably on a faulty disk.
    present = tuple(path for path in directories if try_observe(partial(host.stat, path)) is not None)
    return DiskView(
        filesystems=try_observe(lambda: _read_filesystem_usage(host, present)),
        read_only=try_observe(lambda: tuple(_find_read_only_paths(host, present))),
        devices=try_observe(lambda: list_names_if_exists(host, "/sys/class/block")),
    )


def find_containerd_setting[Value](host: Host, kind: type[Value], *keys: str) -> Value | None:
    """Return the first value of this type under one of the keys, in any table, because it depends on the version."""
    settings = _iter_settings(tomllib.loads(read_host_text(host, CONTAINERD_CONFIG)))
    return next((value for key, value in settings if key in keys and isinstance(value, kind)), None)


def _get_kubelet_field(kubelet: Observed[Mapping[str, object]], key: str, absent: object) -> Observed:  # type: ignore[type-arg]
    """Return a field of kubelet.conf, or the default value `absent` if it is not set. The type is not validated."""
    return kubelet if isinstance(kubelet, Unknown) else kubelet.get(key, absent)


def _inspect_binaries(host: Host) -> Iterator[InstalledBinary]:
    for path in ESSENTIAL_BINARIES:
        try:
            head = next(iter(host.read_chunks(path, size=HEAD_BYTES)), b"")
        except NotFoundError:
            continue
        yield InstalledBinary(path=path, architecture=parse_elf_architecture(head))


def _run_dpkg_audit(host: Host) -> str:
    """Return the problems that `dpkg --audit` reports, or "" on a distribution without dpkg."""
    if host.stat("/var/lib/dpkg/status") is None:
        return ""
    return host.run(["dpkg", "--audit"], timeout=_DPKG_TIMEOUT).stdout.strip()


def _iter_settings(table: Mapping[str, object]) -> Iterator[tuple[str, object]]:
    for key, value in table.items():
        yield from _iter_settings(value) if isinstance(value, dict) else [(key, value)]


def _find_missing_modules(host: Host) -> Iterator[str]:
    """Yield the kernel modules in nodeup's modules-load.d file that are neither loaded nor built in."""
    release = os.uname().release
    built_in = read_text_if_exists(host, f"/lib/modules/{release}/modules.builtin")
    for line in read_text_if_exists(host, MODULES_FILE).split():
        name = line.replace("-", "_")
        if host.stat(f"/sys/module/{name}") is None and f"/{name}.ko" not in built_in.replace("-", "_"):
            yield line


def _find_mismatched_sysctls(host: Host) -> Iterator[SysctlMismatch]:
    """Yield the parameters in nodeup's sysctl file whose value in the kernel differs.

    Parameters that the kernel does not have are skipped, as sysctl does.
    """
    desired = {}
    for line in read_text_if_exists(host, SYSCTL_FILE).splitlines():
        name, equals, value = line.partition("=")
        if equals and not name.lstrip().startswith(("#", ";")):
            desired[name.strip().lstrip("-")] = " ".join(value.split())
    for name, value in desired.items():
        if "*" in name:
            continue
        path = f"/proc/sys/{name.replace('.', '/')}"
        actual = " ".join(read_text_if_exists(host, path).split())
        if name.replace("/", ".") == _RESERVED_PORTS:
            differs = host.stat(path) is not None and not _is_same_port_list(actual, value)
        else:
            differs = actual not in {"", value}
        if differs:
            yield SysctlMismatch(name=name, wanted=value, found=actual or "empty")


def _is_same_port_list(actual: str, desired: str) -> bool:
    """Return whether two lists such as "80,8000-8010" contain the same ports. The kernel sorts and merges ranges."""
    try:
        return _parse_ports(actual) == _parse_ports(desired)
    except ValueError:
        return False


def _parse_ports(text: str) -> set[int]:
    ports: set[int] = set()
    for item in filter(str.strip, text.split(",")):
        first, dash, last = item.partition("-")
        start = int(first)
        end = int(last if dash else first)
        if not start <= end <= _MAX_PORT:
            raise ValueError(f"invalid port range {item!r}")
        ports.update(range(start, end + 1))
    return ports


def _has_read_only_root(host: Host) -> bool:
    family = try_observe(lambda: parse_os_release(read_os_release(host)).family)
    return family is DistributionFamily.CONTAINEROS


def _read_filesystem_usage(host: Host, paths: Iterable[str]) -> tuple[FilesystemUsage, ...]:
    """Return the usage of each file system once.

    df's exit code is ignored. df fails if any one path fails, but its output for the other paths is still valid.
    """
    table = read_command_output(host, ["df", "-B1", "--output=target,size,avail,itotal,iavail", *paths], may_fail=True)
    rows = [line.rsplit(None, 4) for line in table.splitlines()[1:]]
    by_mount_point = {
        row[0]: FilesystemUsage(
            mount_point=row[0],
            size_bytes=_parse_df_number(row[1]),
            available_bytes=_parse_df_number(row[2]),
            inodes=_parse_df_number(row[3]),
            available_inodes=_parse_df_number(row[4]),
        )
        for row in rows
        if len(row) == 5
    }
    if not by_mount_point:
        raise ValueError("df reported no file systems")
    return tuple(by_mount_point.values())


def _parse_df_number(cell: str) -> int:
    """Parse a number from df's output. df prints "-" if the value does not apply, which is returned as 0."""
    return int(cell) if cell.isdigit() else 0


def _find_read_only_paths(host: Host, paths: Iterable[str]) -> Iterator[str]:
    mounts = read_mounts(host)
    return (path for path in paths if (mount := find_mount_above(mounts, path)) and mount.read_only)
