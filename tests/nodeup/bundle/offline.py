"""Run nodeup, and exit with 99 as soon as it uses the network."""

from __future__ import annotations

import os
import sys

from nodeup import cli

_NETWORK_EVENTS = frozenset({"socket.connect", "socket.getaddrinfo", "socket.sendto", "socket.gethostbyname"})


def _watch(event: str, arguments: tuple[object, ...]) -> None:
    if event in _NETWORK_EVENTS:
        os.write(2, f"NETWORK: {event} {arguments}\n".encode())
        os._exit(99)


def main() -> int:
    sys.addaudithook(_watch)
    return cli.main()


if __name__ == "__main__":
    sys.exit(main())
