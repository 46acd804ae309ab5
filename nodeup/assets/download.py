"""Download a file with a known hash from several mirrors, with hedged requests and resumption.

    mirror 0  ────────── silent or slow for `hedge_after` ──────────► (continues)
    mirror 1                                             └─────────► the first with the right hash wins

Data is written to a hidden partial file next to the target and hashed as it arrives. The file gets its final name only
if the hash matches. After a failed attempt, the next attempt resumes the partial file from any mirror, which is safe
because the final hash is checked.
"""

from __future__ import annotations

import errno
import hashlib
import os
import queue
import re
import shutil
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from agents.errors import AgentError, DeadlineError, SpecError, TransientError, VerificationError
from agents.host.atomic import sync_directory
from agents.host.os_errors import translate_os_errors
from agents.values.counts import count_of
from agents.values.sizes import format_size
from nodeup.activity import report_transfer
from nodeup.assets.transport import OFFLINE, DownloadStream, DownloadTransport

if TYPE_CHECKING:
    from _hashlib import _HashObjectWithOptionalLength as Hasher

#: Time after which the next mirror is tried in parallel with a slow one. A healthy mirror starts sending within a
#: second, so three seconds indicate a slow CDN. kops users have seen a 30 MB download take 69 s.
HEDGE_AFTER = timedelta(seconds=3)
#: A mirror below this rate counts as stalled. At this rate, a 60 MB kubelet would take 15 minutes.
SLOW_BYTES_PER_SECOND = 64 * 1024
#: A download fails if no mirror sends 1 MiB within this time. nodeup's outer retry loop then resumes it.
DOWNLOAD_TIMEOUT = timedelta(minutes=30)
#: Write-back to disk is started after this many bytes, while the download continues. Flushing 50 MB only at the end
#: took a fifth of the total transfer time.
WRITE_BACK_BYTES = 8 << 20
#: Maximum number of rounds in which all mirrors are tried. A new round starts only if the last one made progress.
MAX_ROUNDS = 3


_HINT_HASH = "fix the mirror, or regenerate the hashes (kops update cluster --yes); the downloaded data was discarded"
_HINT_UNREACHABLE = "test a mirror from this machine: curl -I URL; check DNS, routes and the proxy"
#: Error code for a download that does not fit on the disk.
DISK_FULL = "disk-full"


@dataclass(frozen=True, slots=True, kw_only=True)
class DownloadResult:
    """The location, source and statistics of a completed download."""

    path: Path
    url: str
    size_bytes: int
    #: Number of bytes that were reused from an earlier attempt.
    resumed_bytes: int


class Downloader:
    """A downloader that stores files in one directory. Several threads can use it at once for different file names."""

    def __init__(
        self,
        directory: Path,
        *,
        transport: DownloadTransport,
        hedge_after: timedelta = HEDGE_AFTER,
        slow_bytes_per_second: int = SLOW_BYTES_PER_SECOND,
    ) -> None:
        self.directory = directory
        self.transport = transport
        #: Seconds for which a mirror may be slow before the next mirror is tried in parallel.
        self.hedge_after_seconds = hedge_after.total_seconds()
        #: Number of bytes that a mirror must send within that time in order not to count as slow.
        self.min_bytes_per_window = slow_bytes_per_second * self.hedge_after_seconds

    def fetch(
        self, name: str, urls: Sequence[str], sha256: str | None, *, deadline: timedelta = DOWNLOAD_TIMEOUT
    ) -> DownloadResult:
        """Download a file from whichever mirror delivers it first, verify it, and store it as `name`.

        `sha256` may also be "sha1:<hex>" or "md5:<hex>", which kops accepts in a cluster spec. If it is None, any
        content is accepted, so use that only for files that are verified in another way.

        Raises:
            VerificationError: If every mirror sent content with the wrong hash. The message lists each mirror's error.
            TransientError: If at least one mirror failed for a reason that may be temporary. The message lists each
                mirror's error. If the disk is full, this is raised immediately with code "disk-full", because another
                mirror would not help.
        """
        if not urls:
            raise SpecError(f"cannot download {name}: it has no URL")
        with translate_os_errors("make", str(self.directory)):
            self.directory.mkdir(parents=True, exist_ok=True)
        return _HedgedDownload(self, name, sha256, deadline).run(tuple(urls))


class _HedgedDownload:
    """The set of attempts to download one file.

    The thread that called `fetch` coordinates the attempts, and each running attempt transfers data in its own thread.
    """

    def __init__(self, downloader: Downloader, name: str, sha256: str | None, timeout: timedelta) -> None:
        self._downloader = downloader
        self._name = name
        self._sha256 = sha256
        self._timeout = timeout
        self._deadline = time.monotonic() + timeout.total_seconds()
        #: The bytes that each attempt had received when the deadline was last extended.
        self._counted: dict[_DownloadAttempt, int] = {}
        self._finished: queue.Queue[_DownloadAttempt] = queue.Queue()
        self._running: list[_DownloadAttempt] = []
        self._errors: list[AgentError] = []
        self._count = 0

    def run(self, urls: Sequence[str]) -> DownloadResult:
        try:
            winner = self._run_until_success(urls)
        finally:
            self._stop_all()
        target = self._downloader.directory / self._name
        _rename_durably(winner.partial, target)
        for leftover in _list_partial_files(self._downloader.directory, self._name):
            leftover.unlink(missing_ok=True)
        return DownloadResult(path=target, url=winner.url, size_bytes=winner.size, resumed_bytes=winner.resumed)

    def _run_until_success(self, urls: Sequence[str]) -> _DownloadAttempt:
        for _ in range(MAX_ROUNDS):
            progress = 0
            untried = list(urls)
            while untried or self._running:
                if not self._running:
                    self._start_attempt(untried.pop(0))
                attempt = self._wait_for_attempt(bool(untried))
                if attempt is None:
                    self._start_attempt(untried.pop(0))
                    continue
                if attempt.error is None:
                    return attempt
                if attempt.error.code in {DISK_FULL, OFFLINE}:
                    raise attempt.error
                self._errors.append(attempt.error)
                progress += attempt.progress_bytes
            if not progress:
                break
        raise self._build_error()

    def _start_attempt(self, url: str) -> None:
        busy = {attempt.partial for attempt in self._running}
        idle = [path for path in _list_partial_files(self._downloader.directory, self._name) if path not in busy]
        self._count += 1
        fresh = (
            self._downloader.directory / f".{self._name}.{os.getpid()}-{threading.get_ident()}-{self._count}.partial"
        )
        partial = max(idle, key=lambda path: path.stat().st_size) if idle and self._sha256 is not None else fresh
        attempt = _DownloadAttempt(self._downloader.transport, url, partial, self._sha256, self._finished)
        self._running.append(attempt)
        attempt.thread.start()

    # A positional boolean argument is acceptable in a private method.
    def _wait_for_attempt(self, may_hedge: bool) -> _DownloadAttempt | None:  # noqa: FBT001
        """Wait for a download attempt to finish, and return it.

        Return None if all running attempts are too slow and another mirror should be tried in parallel.
        """
        before = {attempt: attempt.received for attempt in self._running}
        window_end = time.monotonic() + self._downloader.hedge_after_seconds
        while True:
            until = min(window_end, self._deadline) if may_hedge else self._deadline
            try:
                attempt = self._finished.get(timeout=max(0.0, until - time.monotonic()))
            except queue.Empty:
                if time.monotonic() >= self._deadline and not self._extend_deadline():
                    raise DeadlineError(
                        f"timed out downloading {self._name}; "
                        f"{count_of(len(self._running), 'mirror is', 'mirrors are')} too slow"
                    ) from None
                fastest = max(attempt.received - before[attempt] for attempt in self._running)
                if may_hedge and fastest < self._downloader.min_bytes_per_window:
                    return None
                before = {attempt: attempt.received for attempt in self._running}
                window_end = time.monotonic() + self._downloader.hedge_after_seconds
                continue
            self._running.remove(attempt)
            return attempt

    def _extend_deadline(self) -> bool:
        """Extend the deadline and return True if an attempt has received 1 MiB since the last extension."""
        if all(attempt.received - self._counted.get(attempt, 0) < 1 << 20 for attempt in self._running):
            return False
        self._counted = {attempt: attempt.received for attempt in self._running}
        self._deadline = time.monotonic() + self._timeout.total_seconds()
        return True

    def _stop_all(self) -> None:
        """Signal the remaining attempts to stop, without waiting for them.

        An attempt may be blocked on an idle socket until its timeout, but it writes nothing after it has been signaled.
        """
        for attempt in self._running:
            attempt.stop()

    def _build_error(self) -> AgentError:
        reasons = "; ".join(dict.fromkeys(str(error) for error in self._errors))
        if all(isinstance(error, VerificationError) for error in self._errors):
            return VerificationError(
                f"hash mismatch for {self._name} on every mirror: {reasons}", code="asset-hash", hint=_HINT_HASH
            )
        return TransientError(
            f"failed to download {self._name} from any mirror: {reasons}",
            code="asset-unreachable",
            hint=_HINT_UNREACHABLE,
        )


class _DownloadAttempt:
    """A single request to one mirror, which writes to one partial file."""

    def __init__(
        self,
        transport: DownloadTransport,
        url: str,
        partial: Path,
        sha256: str | None,
        finished: queue.Queue[_DownloadAttempt],
    ) -> None:
        self.url = url
        self.partial = partial
        self.error: AgentError | None = None
        self.received = 0
        self.resumed = 0
        self.size = 0
        #: Total size of the file, or None until the mirror reports it.
        self._total_bytes: int | None = None
        #: Whether a later attempt may resume the partial file.
        self.is_resumable = True
        self._transport = transport
        self._sha256 = sha256
        self._finished = finished
        self._stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, name=f"download {url}", daemon=True)

    @property
    def progress_bytes(self) -> int:
        """The number of bytes of progress that this attempt made. If it is nonzero, the mirrors are worth retrying.

        Two things count as progress: downloading bytes that a later attempt can resume from, and discarding a partial
        file that turned out to be unusable.
        """
        return self.received if self.is_resumable else self.resumed

    def stop(self) -> None:
        """Make the thread exit at the next chunk or when its socket times out."""
        self._stopping.set()

    def _run(self) -> None:
        # If a bug ends this thread, its unverified file must not count as downloaded.
        self.error = TransientError(f"{self.url}: the download ended unexpectedly")
        try:
            self._download()
            self.error = None
        except AgentError as error:
            self.error = error
        except OSError as error:
            if error.errno in {errno.ENOSPC, errno.EDQUOT}:
                # The disk is full. Discard the partial file, so that other processes can write again.
                self.is_resumable = False
                self.error = self._disk_full_error(self._total_bytes)
            else:
                self.error = TransientError(
                    f"cannot write {self.partial}: {error.strerror} (downloading {self.url})", code="disk"
                )
        finally:
            if self.error is not None and not self.is_resumable:
                self.partial.unlink(missing_ok=True)
            self._finished.put(self)

    def _download(self) -> None:
        hasher = create_hasher(self._sha256)
        self.partial.touch()
        with self.partial.open("r+b") as file:
            while chunk := file.read(1 << 20):
                hasher.update(chunk)
            stream = self._open(file.tell())
            try:
                if stream.offset != file.tell():
                    hasher = create_hasher(self._sha256)
                    file.seek(0)
                    file.truncate()
                self.resumed = stream.offset
                self._total_bytes = stream.total_bytes
                self._check_free_space(stream)
                self._receive(stream, file, hasher)
            finally:
                stream.close()
            self.size = file.tell()
            file.flush()
            os.fsync(file.fileno())
        self._verify_download(format_digest(hasher), stream.total_bytes)

    def _receive(self, stream: DownloadStream, file: BinaryIO, hasher: Hasher) -> None:
        written = flushed = file.tell()
        for chunk in stream.pieces:
            if self._stopping.is_set():
                raise TransientError(f"{self.url}: canceled because another mirror was faster")
            file.write(chunk)
            hasher.update(chunk)
            self.received += len(chunk)
            written += len(chunk)
            report_transfer(self._sha256 or self.url, written)
            if written - flushed >= WRITE_BACK_BYTES:
                # On Linux, DONTNEED starts write-back of dirty pages without dropping them (see generic_fadvise).
                os.posix_fadvise(file.fileno(), flushed, written - flushed, os.POSIX_FADV_DONTNEED)
                flushed = written

    def _check_free_space(self, stream: DownloadStream) -> None:
        """Raise a `DISK_FULL` error before anything is written if the rest of the file will not fit."""
        if stream.total_bytes is not None and stream.total_bytes - stream.offset > _free_bytes(self.partial):
            raise self._disk_full_error(stream.total_bytes)

    def _disk_full_error(self, needed_bytes: int | None) -> TransientError:
        directory = self.partial.parent
        size_note = "(size unknown)" if needed_bytes is None else f"({format_size(needed_bytes)})"
        return TransientError(
            f"not enough disk space: {directory} has {format_size(_free_bytes(self.partial))} free, "
            f"too little for {self.url} {size_note}",
            code=DISK_FULL,
            hint=f"free up disk space: check `df -h {directory}`",
        )

    def _open(self, offset: int) -> DownloadStream:
        try:
            return self._transport.open(self.url, offset=offset)
        except TransientError as error:
            if error.code == "range":
                # The mirror rejected the range, so the partial file is not a prefix of the mirror's file.
                self.is_resumable = False
                self.resumed = offset
            raise

    def _verify_download(self, digest: str, total_bytes: int | None) -> None:
        if digest == self._sha256:
            return
        if total_bytes is not None and self.size < total_bytes:
            raise TransientError(f"{self.url}: connection closed after {self.size} of {total_bytes} bytes")
        if self._sha256 is None:
            return
        self.is_resumable = False
        algorithm = "" if ":" in digest else "SHA-256 "
        size = "is empty" if self.size == 0 else f"has {self.size} bytes with {algorithm}{digest}"
        if self.resumed:
            raise TransientError(
                f"{self.url}: hash mismatch after resuming a partial download; restarting the download"
            )
        raise VerificationError(f"{self.url}: {size}, expected {self._sha256}", code="asset-hash")


def create_hasher(expected: str | None) -> Hasher:
    """Return a hasher for an expected hash, which is a bare SHA-256 or "<algorithm>:<hex>"."""
    return hashlib.new((expected or "").rpartition(":")[0] or "sha256")


def format_digest(hasher: Hasher) -> str:
    """Return a hasher's digest in the format that `create_hasher` accepts."""
    return f"{hasher.name}:{hasher.hexdigest()}".removeprefix("sha256:")


def build_cache_file_name(urls: Sequence[str], sha256: str | None) -> str:
    """Return a file's name in the cache, in kops' format "sha256:<hex>_<base name of the first URL>".

    In the base name, characters other than A-Z, a-z, 0-9, "_" and "-" become "_", and only the last 200 characters are
    kept.
    """
    base = re.sub(r"[^A-Za-z0-9_-]", "_", urls[0].rsplit("/", 1)[-1])[-200:]
    if not sha256:
        return f"url:{hashlib.sha256(urls[0].encode()).hexdigest()}_{base}"
    return f"{sha256}_{base}" if ":" in sha256 else f"sha256:{sha256}_{base}"


def _free_bytes(path: Path) -> int:
    return shutil.disk_usage(path.parent).free


def _list_partial_files(directory: Path, name: str) -> list[Path]:
    return [
        path for path in directory.iterdir() if path.name.startswith(f".{name}.") and path.name.endswith(".partial")
    ]


def _rename_durably(partial: Path, target: Path) -> None:
    """Rename a completed partial file to its final name, and sync the directory."""
    partial.chmod(0o644)
    partial.replace(target)
    sync_directory(target.parent)
