"""Sources of peer addresses: command-line flags, protokube's cloud discovery, and a shared directory.

Discovery only provides candidate addresses. TLS and the Ping RPC verify which peer actually responds at an address
(`etcdmanager.peering.gossip`).
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Protocol

from agents.codec.documents import as_int, as_list, as_mapping, as_str, dump_json, load_json
from agents.errors import ConflictError, NotFoundError, SpecError
from agents.host.protocol import Host
from agents.host.reading import read_bytes_if_exists
from etcdmanager.config.spec import SeedPeer, format_endpoint

log = logging.getLogger(__name__)


class Discovery(Protocol):
    """A source of peer addresses. `poll` blocks, so call it in a thread."""

    def poll(self) -> tuple[SeedPeer, ...]:
        """Return the peers known to this source, which may include the local manager."""


class StaticDiscovery:
    """The peers configured with `--static-config` and `--peers`."""

    def __init__(self, seeds: Sequence[SeedPeer]) -> None:
        self._seeds = tuple(seeds)

    def poll(self) -> tuple[SeedPeer, ...]:
        """Return the configured peers."""
        return self._seeds


class ProtokubeDiscovery:
    """Discovery from the file in which protokube publishes the members and their addresses.

    docs/reference/contracts.md describes the file. All peers are assumed to use the same port as the local manager.
    """

    def __init__(self, host: Host, path: str, port: int) -> None:
        self._host = host
        self._path = path
        self._port = port

    def poll(self) -> tuple[SeedPeer, ...]:
        """Return the peers in the file, or () if the file does not exist.

        Raises:
            SpecError: If the file is invalid.
        """
        content = read_bytes_if_exists(self._host, self._path)
        return () if content is None else parse_published_peers(content, self._port, where=self._path)


class FileDiscovery:
    """Discovery from a shared directory with one JSON file per peer, as used by upstream's tests.

    Each file has the form `{"id": …, "endpoints": [{"ip": …, "port": …}]}`.
    """

    def __init__(self, host: Host, directory: str, own: SeedPeer) -> None:
        self._host = host
        self._directory = directory.rstrip("/")
        self._own = own

    def poll(self) -> tuple[SeedPeer, ...]:
        """Write the local manager's file if needed, and return the peers of all files.

        Invalid files are logged and skipped.
        """
        self._write_own_file()
        peers = []
        for name in self._host.list(self._directory):
            path = f"{self._directory}/{name}"
            if name.startswith("."):
                continue
            try:
                peers.append(parse_peer_file(self._host.read(path), where=path))
            except SpecError as error:
                log.warning("skipping invalid peer discovery file: %s", error)
            except NotFoundError, ConflictError:
                continue  # The file was deleted after the listing, or it is a directory such as lost+found.
        return tuple(peers)

    def _write_own_file(self) -> None:
        path = f"{self._directory}/{self._own.id}"
        content = render_peer_file(self._own)
        if read_bytes_if_exists(self._host, path) != content:
            self._host.write(path, content)


def parse_published_peers(content: bytes, port: int, *, where: str) -> tuple[SeedPeer, ...]:
    """Parse protokube's peer file, adding `port` to each address. Raise `SpecError` if the file is invalid."""
    document = as_mapping(load_json(content, where=where), where=where)
    if (document.get("apiVersion"), document.get("kind")) != ("node-agents/v1", "EtcdPeers"):
        raise SpecError(
            f"{where}: expected kind EtcdPeers with apiVersion node-agents/v1, "
            f"found {document.get('kind')!r} with {document.get('apiVersion')!r}",
            hint="this file is written by protokube; check that both programs have the same version",
        )
    peers = []
    for item in as_list(document.get("peers"), where=f"{where}: peers"):
        entry = as_mapping(item, where=f"{where}: peers")
        addresses = [
            as_str(address_value, where=f"{where}: addresses")
            for address_value in as_list(entry.get("addresses"), where=f"{where}: addresses")
        ]
        member = as_str(entry.get("member"), where=f"{where}: member")
        peers.append(SeedPeer(id=member, endpoints=tuple(format_endpoint(address, port) for address in addresses)))
    return tuple(peers)


def parse_peer_file(content: bytes, *, where: str) -> SeedPeer:
    """Parse one peer's discovery file. Raise `SpecError` if the file is invalid."""
    document = as_mapping(load_json(content, where=where), where=where)
    endpoints = []
    for item in as_list(document.get("endpoints"), where=f"{where}: endpoints"):
        entry = as_mapping(item, where=f"{where}: endpoints")
        endpoints.append(
            format_endpoint(
                as_str(entry.get("ip"), where=f"{where}: ip"), as_int(entry.get("port"), where=f"{where}: port")
            )
        )
    return SeedPeer(id=as_str(document.get("id"), where=f"{where}: id"), endpoints=tuple(endpoints))


def render_peer_file(peer: SeedPeer) -> bytes:
    """Return the contents of a peer's discovery file."""
    split = [item.rpartition(":") for item in peer.endpoints]
    endpoints: list[dict[str, object]] = [{"ip": host.strip("[]"), "port": int(port)} for host, _, port in split]
    return (dump_json({"id": peer.id, "endpoints": endpoints}) + "\n").encode()
