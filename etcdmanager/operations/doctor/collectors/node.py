"""Collect the state of this control-plane node for the doctor.

This covers the volume, disk, state file, certificates, etcd binaries, systemd service, clock and disk latency.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection, Mapping
from datetime import datetime, timedelta

from agents.codec.decode import decode
from agents.diagnostics.diagnosis import NOT_CHECKED, Observed, Problem, Severity, Unknown, try_observe
from agents.errors import AgentError, NotFoundError, TransientError
from agents.host.assignments import parse_properties
from agents.host.mount_table import find_mount_above, read_mounts
from agents.host.protocol import FileKind, Host
from agents.service.status import AgentStatus, get_status_path, read_status
from agents.values.addresses import try_parse_ip
from etcdmanager.config.flags import describe_ignored_variables
from etcdmanager.config.identity import ManagerIdentity, read_identity
from etcdmanager.config.spec import ManagerConfig, manager_unit_name, member_host_name
from etcdmanager.daemon.member.storage.layout import MemberLayout
from etcdmanager.daemon.member.storage.state import CorruptState, ParsedMemberState, StateFile
from etcdmanager.daemon.member.tls.inventory import inspect_certificates, iter_expected_certificates
from etcdmanager.daemon.status.model import ManagerStatus
from etcdmanager.etcd.binaries import EtcdBinaryFinder
from etcdmanager.etcd.latency import WINDOW
from etcdmanager.operations.doctor.view import DataFilesystem, DoctorNodeView, LocalManagerStatus, ManagerUnitState

_COMMAND_TIMEOUT = timedelta(seconds=5)
_STARTED = "ExecMainStartTimestampMonotonic"
_UNIT_PROPERTIES = f"LoadState,ActiveState,SubState,NRestarts,{_STARTED}"


def collect_node_view(host: Host, config: ManagerConfig, etcd: str, *, now: Callable[[], datetime]) -> DoctorNodeView:
    """Collect the state of the machine that `config` describes, without writing anything."""
    found = try_observe(lambda: _read_identity(config, host))
    # If the volume is unavailable, skip the other data checks, because they would all report the same problem.
    identity = found if isinstance(found, ManagerIdentity) else None
    data_dir = identity.data_dir if identity else Unknown("")
    stored = _map_observed(data_dir, lambda path: StateFile(host, MemberLayout(path)).read())
    # The certificates of earlier clusters are irrelevant.
    cluster = stored.state.cluster if isinstance(stored, ParsedMemberState) else None
    tokens = (cluster.token,) if cluster else ()
    inventory = try_observe(lambda: inspect_certificates(host, iter_expected_certificates(config, identity, tokens)))
    return DoctorNodeView(
        volume=None if isinstance(found, ManagerIdentity) else found,
        filesystem=_map_observed(data_dir, lambda path: _read_filesystem_usage(host, path)),
        data_dir=data_dir,
        data_mode=_map_observed(data_dir, lambda path: _read_directory_mode(host, path)),
        state=_map_observed(stored, lambda value: value.reason if isinstance(value, CorruptState) else ""),
        certificates=_map_observed(inventory, lambda value: value.certificates),
        damaged_certificates=_map_observed(inventory, lambda value: value.damaged),
        etcds=try_observe(
            lambda: tuple(str(found.version) for found in EtcdBinaryFinder(host, config.binaries).find_all())
        ),
        unit=try_observe(lambda: _read_unit_state(host, etcd)),
        status=try_observe(lambda: _summarize_local_status(host, config)),
        stale_hosts=try_observe(lambda: _find_stale_hosts_entries(host, config)) if config.dns_suffix else NOT_CHECKED,
        is_synchronized=try_observe(lambda: _is_clock_synchronized(host)),
        speed=try_observe(lambda: _read_slow_latencies(host, config, now())),
        unread_variables=describe_ignored_variables(config),
        setting_warnings=config.warnings,
        log_file=config.etcd_log_file or (MemberLayout(identity.data_dir).log if identity else ""),
    )


def _map_observed[Value, Mapped](observed: Observed[Value], function: Callable[[Value], Mapped]) -> Observed[Mapped]:
    """Apply a function to an observed value.

    An `Unknown` input gives an `Unknown` without a reason, so that each failure is reported only once.
    """
    return Unknown("") if isinstance(observed, Unknown) else try_observe(lambda: function(observed))


def _read_identity(config: ManagerConfig, host: Host) -> ManagerIdentity | Problem:
    """Return this manager's identity, or the problem with the volume that the identity is read from."""
    try:
        return read_identity(config, host)
    except AgentError as error:
        hint = error.hint or (
            "protokube status; protokube doctor"
            if config.volume_file and isinstance(error, NotFoundError | TransientError)
            else "check that the data directory exists and is mounted (with kops: protokube status; protokube doctor)"
        )
        summary = "the etcd volume is not ready on this node"
        return Problem(code=error.code, severity=Severity.CRITICAL, summary=summary, evidence=str(error), fix=hint)


def _read_directory_mode(host: Host, path: str) -> int:
    info = host.stat(path)
    if info is None or info.kind is not FileKind.DIRECTORY:
        raise NotFoundError(f"{path} is not a directory")
    return info.mode


def _read_filesystem_usage(host: Host, path: str) -> DataFilesystem:
    local = host.local_path(path)
    stats = os.statvfs(local)
    mount = find_mount_above(read_mounts(host), os.path.realpath(local))
    return DataFilesystem(
        mount_point=mount.path if mount else "/",
        device=mount.source if mount else "",
        read_only=bool(stats.f_flag & os.ST_RDONLY),
        size_bytes=stats.f_blocks * stats.f_frsize,
        free_bytes=stats.f_bavail * stats.f_frsize,
        inodes=stats.f_files,
        free_inodes=stats.f_favail,
    )


def _read_unit_state(host: Host, etcd: str) -> ManagerUnitState:
    argv = ["systemctl", "show", f"etcd-manager@{etcd}.service", f"--property={_UNIT_PROPERTIES}"]
    result = host.run(argv, timeout=_COMMAND_TIMEOUT)
    properties = parse_properties(result.stdout)
    if not result.ok or properties.get("LoadState") != "loaded":
        raise NotFoundError(
            f"systemd unit etcd-manager@{etcd}.service not found: "
            f"{(result.stderr or properties.get('LoadState', '')).strip()}"
        )
    started = properties.get(_STARTED, "")
    return ManagerUnitState(
        active=properties.get("ActiveState", ""),
        sub=properties.get("SubState", ""),
        restarts=int(properties.get("NRestarts", "0") or 0),
        started_ago=timedelta(seconds=time.monotonic() - int(started) / 1e6) if started.isdigit() else None,
    )


def _read_local_status(host: Host, config: ManagerConfig) -> tuple[AgentStatus, ManagerStatus]:
    """Read the status file of this node's manager.

    Raises:
        NotFoundError: If the manager has not written a status file since boot.
    """
    path = config.status_file or get_status_path(manager_unit_name(config.cluster_name))
    status = read_status(host, path)
    return status, decode(ManagerStatus, status.details, where=path).value


def _summarize_local_status(host: Host, config: ManagerConfig) -> LocalManagerStatus | None:
    try:
        status, details = _read_local_status(host, config)
    except NotFoundError:
        return None
    return LocalManagerStatus(
        updated=status.updated,
        state=status.state,
        message="; ".join([status.message, *(waiting.reason for waiting in status.waiting)]),
        restarts=details.member.restarts if details.member is not None else 0,
        last_exit=details.member.last_exit if details.member is not None else "",
    )


def _read_slow_latencies(host: Host, config: ManagerConfig, now: datetime) -> dict[str, float]:
    """Return the latencies that the local manager finds too slow. etcd's own metrics do not show what is recent."""
    status, details = _read_local_status(host, config)
    if details.member is None or status.updated is None or now - status.updated > WINDOW:
        raise NotFoundError("this node's manager has not measured the disk latency recently")
    return {latency.operation: latency.p99_seconds for latency in details.member.disk_latency if latency.is_slow}


def _find_stale_hosts_entries(host: Host, config: ManagerConfig) -> tuple[str, ...]:
    """Describe the members whose /etc/hosts entries do not match the addresses known to the local manager."""
    expected = {}
    for peer in _read_local_status(host, config)[1].peers:
        if peer.healthy:
            addresses = {endpoint.rpartition(":")[0].strip("[]") for endpoint in peer.endpoints}
            expected[member_host_name(peer.id, config.dns_suffix)] = {
                address for address in addresses if try_parse_ip(address)
            }
    return describe_stale_names(host.read("/etc/hosts").decode(errors="replace"), expected)


def describe_stale_names(hosts: str, expected: Mapping[str, Collection[str]]) -> tuple[str, ...]:
    """Return a message for each name that the hosts file does not resolve to an expected address.

    Names without any expected address are skipped.
    """
    resolved: dict[str, set[str]] = {}
    for line in hosts.splitlines():
        address, *names = line.partition("#")[0].split() or [""]
        for name in names:
            resolved.setdefault(name, set()).add(address)
    return tuple(
        (
            f"{name}: resolves to {', '.join(sorted(resolved.get(name, ()))) or 'nothing'}, "
            f"but responds at {', '.join(sorted(addresses))}"
        )
        for name, addresses in sorted(expected.items())
        if addresses and not resolved.get(name, set()) & set(addresses)
    )


def _is_clock_synchronized(host: Host) -> bool:
    result = host.run(["timedatectl", "show", "--property=NTPSynchronized", "--value"], timeout=_COMMAND_TIMEOUT)
    if not result.ok:
        raise TransientError(f"timedatectl exited with {result.exit_code}: {result.stderr.strip()[:160]}")
    return result.stdout.strip() != "no"
