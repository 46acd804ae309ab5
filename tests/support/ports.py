"""Allocate ports for subprocesses, so that a port is still free when the process binds it.

The kernel assigns ephemeral ports from 32768 upward, so another test's client could take one at any moment. Lower ports
are never assigned by chance. Each pytest-xdist worker cycles through its own range of them.
"""

from __future__ import annotations

import itertools
import os
import random
import socket

_FIRST = 20_000
_EACH = 1_000
_WORKERS = 12
#: CI runs the suites of root beside those of another user.
_FIRST_WORKER = _WORKERS // 2 if os.geteuid() == 0 else 0
_WORKER = (_FIRST_WORKER + int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))) % _WORKERS
#: Start at a random offset, because another test run on this machine uses the same range.
_NEXT = itertools.count(random.randrange(_EACH))


def free_port() -> int:
    """Return a port that is not bound on any address of this machine."""
    for number in itertools.islice(_NEXT, _EACH):
        port = _FIRST + _EACH * _WORKER + number % _EACH
        with socket.socket() as probe:
            try:
                probe.bind(("", port))
            except OSError:
                continue
            return port
    raise AssertionError("all ports in this worker's range are in use")


def free_ports(count: int) -> tuple[int, ...]:
    """Return `count` free ports."""
    return tuple(free_port() for _ in range(count))
