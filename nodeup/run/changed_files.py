"""Find the files that were changed after nodeup wrote them, without building a plan or reading the state store."""

from __future__ import annotations

from agents.clock import Clock
from agents.errors import BusyError, NotFoundError, none_on_error
from agents.host.protocol import FileKind, Host
from nodeup.engine.journal import DigestCache
from nodeup.engine.ownership import OWNERSHIP_MANIFEST_PATH, read_manifest
from nodeup.resources.revert import link_signature
from nodeup.status.latest import read_status_view
from nodeup.status.lock import is_locked


def find_changed_files(host: Host, clock: Clock) -> tuple[str, ...]:
    """Return the managed files and symlinks that are missing, or whose content is not what nodeup left there.

    Raises:
        AccessError: If this user cannot read nodeup's state.
        BusyError: If nodeup is changing the machine.
    """
    # `read_manifest` treats an unreadable manifest as empty, which would look like an unchanged machine.
    host.stat(OWNERSHIP_MANIFEST_PATH)
    _raise_if_applying(host, clock)
    paths = _list_changed_paths(host)
    if not paths:
        return ()
    # An apply may have started, or even finished, after the manifest was read.
    _raise_if_applying(host, clock)
    return tuple(sorted(paths & _list_changed_paths(host)))


def _list_changed_paths(host: Host) -> set[str]:
    digests = DigestCache(host)

    def read_signature(path: str) -> str | None:
        stat = host.stat(path)
        if stat is not None and stat.kind is FileKind.SYMLINK:
            return link_signature(stat.target or "")
        return digests.digest(path) if stat is not None and stat.kind is FileKind.FILE else None

    items = read_manifest(host).things.values()
    return {item.path for item in items if item.signatures and read_signature(item.path) not in item.signatures}


def _raise_if_applying(host: Host, clock: Clock) -> None:
    """Raise BusyError if nodeup holds its lock, unless it only waits to retry, which can last indefinitely."""
    status = none_on_error(NotFoundError, lambda: read_status_view(host, clock))
    if is_locked(host) and (status is None or status.state != "waiting"):
        raise BusyError("nodeup is changing this machine", hint="wait until `nodeup status` shows that it has finished")
