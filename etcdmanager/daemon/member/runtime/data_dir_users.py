"""Detect other processes that use this member's data or ports, such as another manager or its etcd.

On a node set up by upstream nodeup, upstream etcd-manager runs in a pod and runs its etcd on the same volume. kubelet
takes up to a minute to stop them. Until then, the data directory must not be modified and etcd must not be started.
This module only detects such processes. `etcdmanager.daemon.member.step` and
`etcdmanager.daemon.member.upstream_handover` decide what to do.

The evidence, most reliable first:

    a file lock     etcd locks member/snap/db and its logs while it runs; /proc/locks has the file and the process
    ETCD_DATA_DIR   a newly started etcd has no lock yet; the directory is compared as that process sees it
    a command line  upstream etcd-manager opens no file there, but would restart its etcd

Processes that only read the data, such as an operator's cp or a backup tool, hold no lock and are ignored.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from agents.host.local import LocalHost
from agents.host.locks import FileLock, read_locks
from agents.values.addresses import try_parse_ip
from etcdmanager.config.identity import LOCK_NAME
from etcdmanager.daemon.member.runtime import procfs
from etcdmanager.daemon.member.runtime.procfs import EtcdProcessInfo

_PROGRAM = "etcd-manager"
_MAX_COMMAND_LENGTH = 120


@dataclass(frozen=True, slots=True, kw_only=True)
class ConflictingProcess:
    """A process that uses this member's data or ports.

    The `does` field is a message fragment that describes the conflict, such as "has FILE locked".
    """

    pid: int
    command: str
    does: str

    def __str__(self) -> str:
        """Describe the conflict, for example "/opt/etcd/etcd (process 4711) has /mnt/…/member/snap/db locked"."""
        who = f"{self.command} (process {self.pid})" if self.pid else "an unidentified process"
        return f"{who} {self.does}"


def is_upstream_manager_command(arguments: Sequence[str], cluster_name: str) -> bool:
    """Return whether a command line runs upstream etcd-manager for this etcd cluster, directly or through a wrapper.

    This project's manager does not match, because its name is followed by a subcommand (`etcd-manager run --config=…`).
    It need not be detected here, because the data directory lock already prevents a second instance.
    """
    for index, argument in enumerate(arguments):
        flags = arguments[index + 1 :]
        if argument.rpartition("/")[2] == _PROGRAM and flags and flags[0].startswith("-"):
            return parse_go_flag(flags, "cluster-name") == cluster_name
    return False


def parse_go_flag(arguments: Sequence[str], name: str) -> str:
    """Return the value of a Go-style flag, or "" if it is absent.

    The flag may have one or two dashes, and its value follows "=" or is the next argument.
    """
    for index, argument in enumerate(arguments):
        given, equals, value = argument.lstrip("-").partition("=")
        if argument.startswith("-") and given == name:
            return value if equals else next(iter(arguments[index + 1 : index + 2]), "")
    return ""


def find_upstream_managers(cluster_name: str, data_dir: str) -> tuple[ConflictingProcess, ...]:
    """Find the upstream managers of this etcd cluster on this machine, excluding this process and its ancestors.

    A manager with a different data directory is ignored. This occurs in tests that run several managers on one machine.
    """
    own_pids = frozenset(_iter_self_and_ancestors(os.getpid()))
    managers = []
    for pid in procfs.list_pids():
        arguments = procfs.read_command_line(pid)
        if pid in own_pids or not is_upstream_manager_command(arguments, cluster_name):
            continue
        if their_data_dir := parse_go_flag(arguments, "data-dir"):
            theirs = procfs.read_file_identity(procfs.path_as_seen_by(pid, their_data_dir))
            if theirs != procfs.read_file_identity(data_dir):
                continue
        if not _is_manager_of_this_project(pid):
            managers.append(_describe_process(pid, f"manages etcd cluster {cluster_name}"))
    return tuple(managers)


def find_data_users(data_root: str, *, but: Collection[int] = ()) -> tuple[ConflictingProcess, ...]:
    """Find the processes that use the data directories in `data_root`.

    The PIDs in the argument `but` are excluded, and so are etcd processes that this manager may adopt.
    """
    etcds = procfs.find_etcds(data_root)
    excluded = {*but, *(etcd.pid for etcd in etcds if not is_foreign_etcd(etcd))}
    users = {
        etcd.pid: ConflictingProcess(pid=etcd.pid, command=etcd.executable, does=f"runs on {data_root}")
        for etcd in etcds
    }
    users |= {holder.pid: holder for holder in _iter_database_lock_holders(data_root, excluded)}
    return tuple(holder for pid, holder in sorted(users.items()) if pid not in excluded)


def find_port_listeners(urls: Collection[str]) -> tuple[ConflictingProcess, ...]:
    """Find the processes that already listen on the addresses and ports of `urls`."""
    endpoints = [(parts.hostname or "", parts.port) for parts in map(urlsplit, urls)]
    if all(_is_port_free(host, port or 0) for host, port in endpoints):
        return ()
    import psutil

    try:
        sockets = psutil.net_connections(kind="tcp")
    except psutil.Error, OSError:
        return ()
    listeners = ((one.pid or 0, one.laddr) for one in sockets if one.status == psutil.CONN_LISTEN and one.laddr)
    return tuple(
        _describe_process(pid, f"listens on {taken.ip} port {taken.port}")
        for pid, taken in listeners
        if any(port == taken.port and _do_addresses_conflict(taken.ip, host) for host, port in endpoints)
    )


def _is_port_free(host: str, port: int) -> bool:
    """Return True if a test bind succeeds, which avoids scanning the sockets and open files of all processes.

    The test socket uses SO_REUSEADDR and does not listen. It therefore blocks no other process, and the bind fails only
    if there is a listener.
    """
    address = try_parse_ip(host)
    if address is None:
        return False
    is_ipv6 = address.version == 6 or (address.is_unspecified and socket.has_dualstack_ipv6())
    try:
        with socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if is_ipv6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            probe.bind(("" if address.is_unspecified else host, port))
    except OSError:
        return False
    return True


def is_foreign_etcd(etcd: EtcdProcessInfo) -> bool:
    """Return whether an etcd runs in a container or is the child of a running upstream manager.

    An etcd left behind by an earlier run of this manager is neither, and is adopted.
    """
    parent_pid = procfs.read_parent_pid(etcd.pid)
    if (
        parent_pid is not None
        and parent_pid not in _iter_self_and_ancestors(os.getpid())
        and _is_manager_command(procfs.read_command_line(parent_pid))
        and not _is_manager_of_this_project(parent_pid)
    ):
        return True
    root = procfs.read_file_identity(procfs.path_as_seen_by(etcd.pid, "/"))
    return root is not None and root != procfs.read_file_identity("/")


def _is_manager_command(arguments: Sequence[str]) -> bool:
    return any(argument.rpartition("/")[2] == _PROGRAM for argument in arguments[:2])


def _is_manager_of_this_project(pid: int) -> bool:
    """Return whether a manager belongs to this project, recognized by its open data directory lock file."""
    return any(path.name == LOCK_NAME for path in procfs.list_descriptors(pid))


def _iter_self_and_ancestors(pid: int) -> Iterator[int]:
    parent_pid: int | None = pid
    while parent_pid:
        yield parent_pid
        parent_pid = procfs.read_parent_pid(parent_pid)


def _iter_database_lock_holders(data_root: str, excluded: Collection[int]) -> Iterator[ConflictingProcess]:
    """Yield the processes that have locked a database in `data_root`. Even a reader's shared lock blocks etcd.

    A child inherits its parent's lock, but /proc/locks names only the parent. Children that have the file open are
    therefore included.

    Directories whose names start with a dot are this manager's own restore preparations, and are skipped. On overlay
    file systems and btrfs, /proc/locks shows a different device than stat does, so the process's open files are checked
    instead.
    """
    locks = read_locks(LocalHost())
    for path in Path(data_root).glob("[!.]*/member/snap/db"):
        owners = [pid for pid in _iter_lock_owner_pids(str(path), locks) if pid not in excluded]
        file_id = procfs.read_file_identity(str(path))
        children = [pid for pid in procfs.list_pids() if procfs.read_parent_pid(pid) in owners] if owners else []
        for pid in (*owners, *(child for child in children if file_id in procfs.list_open_files(child))):
            yield _describe_process(pid, f"has {path} locked")


def is_locked(path: str) -> bool:
    """Return whether any process holds a write lock on this exact file or directory."""
    if procfs.read_file_identity(path) is None:
        return False
    return any(_iter_lock_owner_pids(path, [lock for lock in read_locks(LocalHost()) if lock.is_exclusive]))


def _iter_lock_owner_pids(path: str, locks: Collection[FileLock]) -> Iterator[int]:
    """Yield the PIDs of the processes that have one of these locks on a file.

    The locks on etcd's logs name no process, but the lock on its database does.
    """
    file_id = procfs.read_file_identity(path)
    for lock in locks:
        if file_id is None or lock.inode != file_id[1] or lock.pid <= 0:
            continue
        if lock.device == (os.major(file_id[0]), os.minor(file_id[0])) or file_id in procfs.list_open_files(lock.pid):
            yield lock.pid


def _do_addresses_conflict(taken: str, desired: str) -> bool:
    """Return whether an existing listener prevents etcd from listening on the same port.

    `taken` is the listener's address, and `desired` is etcd's address. Given 0.0.0.0, Go listens on all addresses of
    both families (favoriteAddrFamily in net/ipsock_posix.go). Uncertain cases return False and are left for etcd to
    detect, because a listener on "::" may leave IPv4 free. A host name never conflicts, because etcd does not accept
    names as listen addresses.
    """
    taken_ip = try_parse_ip(taken)
    desired_ip = try_parse_ip(desired)
    if taken_ip is None or desired_ip is None:
        return False
    return desired_ip.is_unspecified or (
        taken_ip.version == desired_ip.version and (taken_ip == desired_ip or taken_ip.is_unspecified)
    )


def _describe_process(pid: int, does: str) -> ConflictingProcess:
    command = " ".join(procfs.read_command_line(pid))[:_MAX_COMMAND_LENGTH]
    return ConflictingProcess(pid=pid, command=command or "a process that has since exited", does=does)
