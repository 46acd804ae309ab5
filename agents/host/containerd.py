"""Find the socket on which this machine's containerd listens."""

from __future__ import annotations

import re
import tomllib

from agents.host.protocol import Host
from agents.host.reading import read_text_if_exists
from agents.paths import CONTAINERD_CONFIG, CONTAINERD_SOCKET

_FLAGS = "/etc/sysconfig/containerd"


def read_containerd_socket(host: Host) -> str:
    """Return the socket that containerd's flags or configuration name, or otherwise the default."""
    if flag := re.search(r"--address[= ](/\S+)", read_text_if_exists(host, _FLAGS)):
        return flag[1].strip("\"'")
    try:
        address = tomllib.loads(read_text_if_exists(host, CONTAINERD_CONFIG)).get("grpc", {}).get("address")
    except tomllib.TOMLDecodeError, AttributeError:
        address = None
    return address if isinstance(address, str) and address else CONTAINERD_SOCKET
