"""State that is kept between nodeup runs: marker files for unfinished actions, and a cache of file digests.

For a multi-step action (such as writing a file and then running a command), a marker file is written durably before the
first step and removed after the last. A resource that still has a marker file counts as out of date, so the next run
completes the action.

The next run derives all remaining work from the machine:

    time of the crash                           recovery
    while writing a file                        none, because writes are atomic
    before a file's follow-up command           the marker file causes the command to run
    before a unit's restart                     the outdated inputs in units/ cause the restart
    between a key and its certificate           both are replaced
    while waiting for a unit to become ready    the wait is repeated, without a restart
    during a download, or while unpacking       the download resumes, or the archive is unpacked again
    while formatting an extra volume            the disk itself shows the unfinished format, so it is formatted again
    inside dpkg                                 `dpkg --configure -a`, then apt reinstalls or adds what is missing
"""

from __future__ import annotations

import hashlib
import json
import logging
import posixpath
import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass

from agents.codec.documents import parse_json
from agents.errors import AccessError, AgentError, NotFoundError
from agents.host.protocol import FileStat, Host
from agents.host.reading import hash_file, list_names_if_exists
from nodeup.paths import STATE_DIRECTORY

log = logging.getLogger(__name__)

JOURNAL = f"{STATE_DIRECTORY}/journal"
DIGESTS = f"{STATE_DIRECTORY}/digests.json"
#: Granularity of file timestamps, in nanoseconds. `TICK_NS` covers Linux, which uses the time of the last timer tick
#: and ticks at least 100 times per second. `SECONDS_NS` covers FAT, which has a resolution of two seconds.
TICK_NS = 20_000_000
SECONDS_NS = 2_000_000_000
#: Same as the Linux limit on symlinks followed in one path lookup.
MAX_SYMLINKS = 40


class ActionJournal:
    """On-disk markers for actions that have started but not finished."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def is_pending(self, resource: str) -> bool:
        """Return True if an action on the resource was started but not finished."""
        return self._host.stat(self._marker_path(resource)) is not None

    def begin(self, resource: str, what: str) -> None:
        """Record the start of an action in a marker file, which is on disk when this method returns."""
        content = json.dumps({"resource": resource, "what": what}).encode() + b"\n"
        self._host.write(self._marker_path(resource), content, mode=0o600)

    def end(self, resource: str) -> None:
        """Record that the action on a resource has finished, by removing its in-progress marker file."""
        self._host.remove(self._marker_path(resource))

    def discard_unplanned(self, resources: Iterable[str]) -> None:
        """Remove the in-progress marker files of all resources that are not in `resources`.

        Those resources are no longer in the plan, so no run will complete their actions.
        """
        kept = {self._marker_path(resource) for resource in resources}
        names = list_names_if_exists(self._host, JOURNAL)
        for path in sorted({f"{JOURNAL}/{name}" for name in names} - kept):
            log.info(
                "discarded the record of an interrupted action on a resource that is no longer in the plan: %s",
                self._host.read(path).decode(errors="replace").strip(),
            )
            self._host.remove(path)

    @staticmethod
    def _marker_path(resource: str) -> str:
        return f"{JOURNAL}/{hashlib.sha256(resource.encode()).hexdigest()[:24]}.json"


@dataclass(frozen=True, slots=True)
class _CachedDigest:
    """A file's digest, with the size, modification time and inode that the file had when it was hashed."""

    size_bytes: int
    mtime_ns: int
    inode: int
    sha256: str

    def matches(self, stat: FileStat) -> bool:
        return (self.size_bytes, self.mtime_ns, self.inode) == (stat.size_bytes, stat.mtime_ns, stat.inode)


class DigestCache:
    """A cache of SHA-256 file digests. With `trusting=False` (used by `verify`), files are always hashed again.

    Hashing kubelet, containerd and etcd takes half a second, which would be most of a run that changes nothing.
    """

    def __init__(self, host: Host, *, trusting: bool = True) -> None:
        self._host = host
        self._use_cache = trusting
        self._lock = threading.Lock()
        self._entries: dict[str, _CachedDigest] = _load_digest_cache(host) if trusting else {}
        self._changed = False

    def digest(self, path: str) -> str:
        """Return the SHA-256 digest of a file, following symlinks.

        Raises:
            NotFoundError: If the file does not exist.
        """
        path, stat = self._resolve_symlinks(path)
        if stat is None:
            raise NotFoundError(f"{path} does not exist")
        cached = self._entries.get(path)
        if self._use_cache and cached is not None and cached.matches(stat):
            return cached.sha256
        digest = hash_file(self._host, path)
        if is_mtime_safe_to_cache(stat.mtime_ns, now_ns=time.time_ns()):
            with self._lock:
                self._entries[path] = _CachedDigest(stat.size_bytes, stat.mtime_ns, stat.inode, digest)
                self._changed = True
        return digest

    def _resolve_symlinks(self, path: str) -> tuple[str, FileStat | None]:
        stat = self._host.stat(path)
        for _ in range(MAX_SYMLINKS):
            if stat is None or stat.target is None:
                break
            path = posixpath.normpath(posixpath.join(posixpath.dirname(path), stat.target))
            stat = self._host.stat(path)
        return path, stat

    def save(self) -> None:
        """Write the cache to disk. If the write fails, log a warning, and the next run hashes the files again."""
        if not self._changed:
            return
        try:
            existing = ((path, k) for path, k in sorted(self._entries.items()) if self._host.stat(path) is not None)
            document = {path: [k.size_bytes, k.mtime_ns, k.inode, k.sha256] for path, k in existing}
            self._host.write(DIGESTS, json.dumps(document, indent=0).encode() + b"\n", mode=0o600)
        except AgentError as error:
            log.warning("cannot save the file digest cache: %s", error)


def is_mtime_safe_to_cache(mtime_ns: int, *, now_ns: int) -> bool:
    """Return True if any later write would change the file's timestamp, so that its digest is safe to cache.

    This avoids the problem that git calls "racily clean".
    """
    has_only_seconds = mtime_ns % 1_000_000_000 == 0
    return now_ns - mtime_ns > (SECONDS_NS if has_only_seconds else TICK_NS)


def _load_digest_cache(host: Host) -> dict[str, _CachedDigest]:
    try:
        document = parse_json(host.read(DIGESTS))
        return {
            str(path): _CachedDigest(int(entry[0]), int(entry[1]), int(entry[2]), str(entry[3]))
            for path, entry in document.items()
        }
    except AccessError, NotFoundError, ValueError, AttributeError, IndexError, TypeError:
        return {}
