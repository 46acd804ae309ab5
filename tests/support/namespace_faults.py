"""Inject network partitions and full disks inside private namespaces (`unshare --net --mount`), for `make soak`.

All members share the loopback device. A member's outgoing traffic is identified by its user ID, and its incoming
traffic by its address and ports.
"""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.managers import ManagerGroup

#: Members run as unused user IDs, but keep root's capabilities for files.
_FIRST_USER = 60001
_CAPABILITIES = "+dac_override,+fowner,+chown,+kill"


def has_own_namespaces() -> bool:
    """Return whether this process is root in a private network namespace, where rules affect nothing else.

    Only a newly created namespace has no interface other than loopback.
    """
    return os.geteuid() == 0 and [name for _, name in socket.if_nameindex()] == ["lo"]


def assign_member_users(group: ManagerGroup) -> None:
    """Give each member its own user ID. Call this before starting any member."""
    _ip("link", "set", "lo", "up")
    if "1:" not in {row.split()[0] for row in _ip("rule", "show").splitlines()}:
        # Move the lookup of local addresses from priority 0 to 1, so that blackhole rules can precede it.
        _ip("rule", "add", "pref", "1", "lookup", "local")
        _ip("rule", "del", "pref", "0")
    for name in group.names:
        user = str(_user(group, name))
        group.through[name] = (
            "setpriv",
            f"--reuid={user}",
            f"--inh-caps={_CAPABILITIES}",
            f"--ambient-caps={_CAPABILITIES}",
        )


@contextmanager
def partition_member_traffic(group: ManagerGroup, name: str) -> Iterator[None]:
    """Drop all etcd peer and manager traffic between a member and the others. Clients can still reach the member."""
    user = _user(group, name)
    rules = []
    for port in (group.peer_port, group.grpc_port):
        rules += [
            ["to", group.address(name), "ipproto", "tcp", "dport", str(port)],
            ["from", group.address(name), "ipproto", "tcp", "sport", str(port)],
            ["uidrange", f"{user}-{user}", "ipproto", "tcp", "dport", str(port)],
        ]
    for rule in rules:
        _ip("rule", "add", "pref", "0", *rule, "blackhole")
    try:
        yield
    finally:
        for rule in rules:
            _ip("rule", "del", "pref", "0", *rule, "blackhole")


@contextmanager
def full_disk(directory: Path) -> Iterator[None]:
    """Fill the file system of a directory until the block exits."""
    filler = directory / "filler"
    with filler.open("wb", buffering=0) as file:
        block = bytes(1 << 20)
        while block:
            try:
                file.write(block)
            except OSError:
                block = block[: len(block) // 2]
    try:
        yield
    finally:
        filler.unlink()


def small_disk(directory: Path, *, megabytes: int) -> None:
    """Mount a small tmpfs at a directory. The mount disappears with the namespace."""
    directory.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={megabytes}m,mode=755", "tmpfs", str(directory)], check=True)


def _user(group: ManagerGroup, name: str) -> int:
    return _FIRST_USER + group.names.index(name)


def _ip(*words: str) -> str:
    return subprocess.run(["ip", *words], check=True, capture_output=True, text=True).stdout
