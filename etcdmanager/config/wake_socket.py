"""Wake the leader after a command on a control-plane node has written a request to the control store.

    command ──datagram──▶ local manager ──LookNow──▶ leader, which reconciles now instead of in a few seconds

This is only an optimization, and only root can use the socket. Without a wake-up, the leader finds the request in its
next reconcile pass.
"""

from __future__ import annotations

from contextlib import suppress
from socket import AF_UNIX, SOCK_DGRAM, socket


def wake_socket_path(agent: str, status_file: str) -> str:
    """Return the path of a manager's wake-up socket, next to `status_file` if that is set, or else in /run."""
    return f"{status_file.removesuffix('.json')}.sock" if status_file else f"/run/node-agents/{agent}.sock"


def send_wakeup(path: str) -> None:
    """Send a wake-up datagram to a manager's socket. Errors, such as no listener or no permission, are ignored."""
    with suppress(OSError), socket(AF_UNIX, SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(b"look", path)
