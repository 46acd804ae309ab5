"""A store in a local directory, safe for concurrent use by several processes.

Each write goes to a temporary file next to its target, under a name that no key can have. The file is flushed and then
moved into place atomically, with rename(2) to replace or link(2) to create. A power failure leaves either the old or
the new blob, and at worst a `.partial-…` file. Readers ignore such a file, and a later write in that directory removes
it.

`replace_if_unchanged`, and the operations that could race with it (`write`, `delete`), take flock(2) on the blob's
directory. Readers do not lock.

The file system must support hard links and flock. All native Linux file systems do, but network file systems may not.

A small, frequently rewritten blob can also be replaced on a full disk.
The blob's previous file is kept next to it as the spare. If there is no free space for a new file, the new content is
written into the spare and the two files are swapped. This allocates no blocks or inodes, and frees none that another
process could take. Without the spare, a full backup disk would block renewal of the leader lock, leaving no leader to
delete old backups.

    blob          the current content               1. the new content is written into the spare file and flushed
    spare file    the previous content              2. the blob gets a second hard link, the spare is renamed to the
                                                       blob, and the second link becomes the spare

All steps run under the directory lock. After a power failure at any point, the blob has either the old or the new
content, and the next write repairs the file names.

There are two limitations. A copy-on-write file system may still need free space. A reader that opened the blob two
writes ago may see mixed content, but only if it stalled for a whole interval between writes.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from agents.errors import AccessError, AgentError, ConflictError, NotFoundError, SpecError, TransientError
from agents.host import strict_paths
from agents.host.atomic import make_directories, sync_directory, write_all
from agents.host.locks import lock_directory
from agents.host.mount_table import find_boot_mounts_above, is_mounted
from agents.stores.keys import PARTIAL_PREFIX, check_key, check_prefix
from agents.stores.protocol import STORE_FULL, STORE_READ_ONLY, StoreEntry, VersionedBlob

#: Size of each read(2) or write(2) of a stream. Larger chunks use more memory and are not faster.
CHUNK_BYTES = 1 << 20

#: Only the owner may read a store, because keysets contain private keys and backups contain all of a cluster's Secrets.
_FILE_MODE = 0o600
_DIRECTORY_MODE = 0o700

#: Timeout for the directory lock. The lock is held only for one rename, so a longer wait means a stopped process or a
#: hung disk.
LOCK_TIMEOUT = timedelta(seconds=10)

#: A temporary file that has not been modified for this long is abandoned. A write in progress modifies its file
#: continuously.
_LEFTOVER_AGE = timedelta(days=1)

#: Errors that freeing disk space resolves. An exceeded quota is treated as a full disk, not as a permission error.
_DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})
#: Errors that may be temporary.
_TRANSIENT_ERRNOS = frozenset({errno.EIO, errno.EMFILE, errno.ENFILE, errno.EAGAIN, errno.ETIMEDOUT, errno.ESTALE})

#: Maximum size of a blob that gets a spare file. Larger blobs, such as backups, are written only once.
_MAX_SPARE_BYTES = 1 << 16
#: The unit of st_blocks, regardless of the file system's block size.
_BLOCK_BYTES = 512


class LocalStore:
    """A store that keeps blobs as files below a directory. The directory is created on the first write."""

    def __init__(self, root: Path) -> None:
        if not root.is_absolute():
            raise SpecError(
                f"store directory {str(root)!r} is relative; use an absolute path", code="store-malformed-url"
            )
        self._root = root
        #: Boot-time mount points at or above the store's directory, or None if they have not been looked up yet.
        self._disks: tuple[str, ...] | None = None

    @property
    def url(self) -> str:
        """The store's URL, without a trailing slash."""
        return f"file://{str(self._root).rstrip('/')}"

    def read(self, key: str) -> bytes:
        """Return a whole blob."""
        with self._translate_errors(key):
            return self._get_blob_path(key).read_bytes()

    def read_versioned(self, key: str) -> VersionedBlob:
        """Return a whole blob and its version. The version is a digest, so equal content has the same version."""
        content = self.read(key)
        return VersionedBlob(content=content, version=_compute_version(content))

    def stream(self, key: str) -> Iterator[bytes]:
        """Yield a blob in chunks. Replacing the blob during the iteration does not affect the chunks."""
        with self._translate_errors(key):
            descriptor = os.open(self._get_blob_path(key), os.O_RDONLY | os.O_CLOEXEC)
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                os.close(descriptor)
                raise NotFoundError(f"{self.url}/{key} is a directory, not a blob", code="store-not-found")
        return self._iter_chunks(descriptor, key)

    def write(self, key: str, content: bytes | Iterable[bytes]) -> None:
        """Atomically create or replace a blob.

        An exception from the `content` iterable propagates and leaves the blob unchanged.
        """
        path = self._get_blob_path(key)
        if not isinstance(content, bytes) and path.parent != self._root:
            # Also remove abandoned temporary files from sibling directories. A large blob often has its own directory,
            # and if its writer died, no later write would clean up that directory.
            with self._translate_errors(key):
                for directory in (entry for entry in path.parent.parent.glob("*/") if entry != path.parent):
                    _remove_leftovers(directory)
        partial = self._write_partial(key, (content,) if isinstance(content, bytes) else content)
        with self._translate_errors(key), _unlink_on_exit(partial), lock_directory(path.parent, within=LOCK_TIMEOUT):
            partial.replace(path)
            sync_directory(path.parent)

    def create(self, key: str, content: bytes) -> str:
        """Create a blob that must not exist yet. link(2) guarantees that only one of several processes succeeds."""
        path = self._get_blob_path(key)
        partial = self._write_partial(key, (content,))
        with self._translate_errors(key), _unlink_on_exit(partial):
            os.link(partial, path)
            sync_directory(path.parent)
        return _compute_version(content)

    def replace_if_unchanged(self, key: str, content: bytes, version: str) -> str:
        """Replace a blob if it is still at `version`. Raise ConflictError if it was modified or deleted.

        After the first replacement, this also works on a full disk, as the module docstring describes.
        """
        path = self._get_blob_path(key)
        if not self.exists(key):
            raise ConflictError(f"{self.url}/{key} was deleted since it was read", code="store-conflict")

        def require_unchanged() -> None:
            if not strict_paths.is_file(path) or _compute_version(path.read_bytes()) != version:
                raise ConflictError(f"{self.url}/{key} was changed since it was read", code="store-conflict")

        try:
            partial = self._write_partial(key, (content,))
        except TransientError as error:
            if error.code != STORE_FULL:
                raise
            with self._translate_errors(key), lock_directory(path.parent, within=LOCK_TIMEOUT):
                require_unchanged()
                if not replace_using_spare(path, content):
                    raise
                sync_directory(path.parent)
            return _compute_version(content)
        with self._translate_errors(key), _unlink_on_exit(partial), lock_directory(path.parent, within=LOCK_TIMEOUT):
            require_unchanged()
            _keep_as_spare(path)
            partial.replace(path)
            sync_directory(path.parent)
        return _compute_version(content)

    def exists(self, key: str) -> bool:
        """Return True if the blob exists."""
        with self._translate_errors(key):
            return strict_paths.is_file(self._get_blob_path(key))

    def list_directories(self) -> tuple[str, ...]:
        """Return the sorted names of the directories at the top of the store, including empty ones."""
        with self._translate_errors("."):
            self._require_disk_mounted()
            _, names, _ = next(os.walk(self._root, onerror=_raise_unless_missing), ("", (), ()))
        return tuple(sorted(names))

    def list(self, prefix: str = "") -> tuple[StoreEntry, ...]:
        """Return all blobs below the directory `prefix`, sorted by key. Concurrently deleted blobs may be omitted."""
        top = self._root / check_prefix(prefix)
        with self._translate_errors(prefix or "."):
            self._require_disk_mounted()
            return tuple(sorted(self._iter_entries(top), key=lambda entry: entry.key))

    def delete(self, key: str) -> None:
        """Delete a blob if it exists. Directories that become empty are not removed."""
        path = self._get_blob_path(key)
        with self._translate_errors(key):
            if not strict_paths.is_dir(path.parent):
                return
            with lock_directory(path.parent, within=LOCK_TIMEOUT), suppress(FileNotFoundError, IsADirectoryError):
                _remove_spare(path)
                path.unlink()
                sync_directory(path.parent)

    def expire(self, key: str) -> None:
        """Delete a blob. This store keeps no old versions, so expiring is the same as deleting."""
        self.delete(key)

    def child(self, prefix: str) -> LocalStore:
        """Return the store in the subdirectory `prefix`."""
        return LocalStore(self._root / check_key(prefix))

    def _get_blob_path(self, key: str) -> Path:
        path = self._root / check_key(key)
        self._require_disk_mounted()
        return path

    def _require_disk_mounted(self) -> None:
        """Raise TransientError if the disk that should hold the store is not mounted.

        The bare mount point would look like an empty store, and writes to it would fill the root disk.
        """
        if self._disks is None:
            self._disks = find_boot_mounts_above(Path(os.path.realpath(self._root)))
        if all(is_mounted(disk) for disk in self._disks):
            return
        # Look up the boot-time mounts again, because the operator may have removed this disk from them.
        self._disks = find_boot_mounts_above(Path(os.path.realpath(self._root)))
        for disk in self._disks:
            if not is_mounted(disk):
                raise TransientError(
                    f"{self.url}: the disk at {disk} is configured to mount at boot but is not mounted",
                    code="store-not-mounted",
                    hint=(
                        f"mount {disk}; or, if that disk no longer exists, remove it from /etc/fstab and run "
                        "`systemctl daemon-reload`"
                    ),
                )

    def _iter_chunks(self, descriptor: int, key: str) -> Iterator[bytes]:
        with self._translate_errors(key), os.fdopen(descriptor, "rb", buffering=0) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def _write_partial(self, key: str, chunks: Iterable[bytes]) -> Path:
        """Write the chunks to a flushed temporary file next to the blob, and return its path.

        The file is removed if the write fails.
        """
        directory = self._get_blob_path(key).parent
        partial = directory / f"{PARTIAL_PREFIX}{uuid.uuid4().hex}"
        with self._translate_errors(key):
            _make_directories(directory)
            _remove_leftovers(directory)
            descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, _FILE_MODE)
        complete = False
        try:
            with os.fdopen(descriptor, "wb", buffering=0) as file:
                for chunk in chunks:  # Errors from the caller's iterable propagate unchanged.
                    with self._translate_errors(key):
                        write_all(file.fileno(), chunk)
                with self._translate_errors(key):
                    os.fsync(file.fileno())
            complete = True
        finally:
            if not complete:
                # On a disk that has become read-only, the unlink fails too and would mask the original error.
                with suppress(OSError):
                    partial.unlink()
        return partial

    def _iter_entries(self, top: Path) -> Iterator[StoreEntry]:
        for directory, _, names in os.walk(top, onerror=_raise_unless_missing):
            for name in names:
                path = Path(directory, name)
                if name.startswith(PARTIAL_PREFIX) or not strict_paths.is_file(path):
                    continue
                with suppress(FileNotFoundError):
                    status = path.stat()
                    modified = datetime.fromtimestamp(status.st_mtime, UTC)
                    yield StoreEntry(
                        key=str(path.relative_to(self._root)), size_bytes=status.st_size, modified=modified
                    )

    @contextmanager
    def _translate_errors(self, key: str) -> Iterator[None]:
        """Convert an OSError in the block to a store error that names the blob's URL."""
        try:
            yield
        except OSError as error:
            raise _make_store_error(error, f"{self.url}/{key}") from error


def _make_store_error(error: OSError, where: str) -> AgentError:
    message = f"{where}: {error.strerror or error}"
    match error:
        case FileNotFoundError() | NotADirectoryError():
            converted: AgentError = NotFoundError(f"{where} does not exist", code="store-not-found")
        case IsADirectoryError():
            converted = NotFoundError(f"{where} is a directory, not a blob", code="store-not-found")
        case FileExistsError():
            converted = ConflictError(f"{where} already exists", code="store-conflict")
        case _ if error.errno == errno.EROFS:
            hint = (
                "the file system is mounted read-only: check findmnt, and check dmesg for errors that made the kernel "
                "remount it"
            )
            converted = AccessError(message, code=STORE_READ_ONLY, hint=hint)
        case _ if error.errno in {errno.EACCES, errno.EPERM}:
            converted = AccessError(f"{message} (running as uid {os.geteuid()})", code="store-access")
        case _ if error.errno in _DISK_FULL_ERRNOS:
            converted = TransientError(
                message, code=STORE_FULL, hint="free up disk space; df -h and df -i show which file system is full"
            )
        case _ if error.errno in _TRANSIENT_ERRNOS:
            converted = TransientError(message, code="store-transient")
        case _:
            converted = SpecError(f"{message} (errno {error.errno})", code="store-unusable")
    return converted


def _compute_version(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def _make_directories(directory: Path) -> None:
    try:
        make_directories(directory, mode=_DIRECTORY_MODE)
    except FileExistsError as error:
        raise SpecError(
            f"{error.filename} is a blob and cannot be used as a directory", code="store-malformed-key"
        ) from error


def _remove_leftovers(directory: Path) -> None:
    """Remove abandoned temporary files from a directory, ignoring errors."""
    oldest = time.time() - _LEFTOVER_AGE.total_seconds()
    for path in directory.glob(f"{PARTIAL_PREFIX}*"):
        with suppress(OSError):
            if path.stat().st_mtime < oldest:
                path.unlink()


@contextmanager
def _unlink_on_exit(partial: Path) -> Iterator[None]:
    """Remove a temporary file when the block exits, unless it has already been renamed."""
    try:
        yield
    finally:
        partial.unlink(missing_ok=True)


def _raise_unless_missing(error: OSError) -> None:
    """Error handler for os.walk that ignores only missing directories, as in a store that was never written."""
    if not isinstance(error, (FileNotFoundError, NotADirectoryError)):
        raise error


def _keep_as_spare(path: Path) -> None:
    """Hard-link the blob's current file as a spare, which can be reused for a write if the disk is full.

    Call this just before replacing the blob. Errors are ignored.
    """
    with suppress(OSError):
        spare = _get_spare_path(path)
        spare.unlink(missing_ok=True)
        if path.stat().st_size <= _MAX_SPARE_BYTES:
            os.link(path, spare)


def replace_using_spare(path: Path, content: bytes) -> bool:
    """Replace the blob without allocating disk space.

    Return False and leave the blob unchanged if the spare file is missing or too small.
    """
    spare = _get_spare_path(path)
    swap = _get_swap_path(path)
    if strict_paths.exists(swap):  # A power failure interrupted the last swap of the blob and its spare file.
        if strict_paths.exists(spare):
            swap.unlink()
        else:
            swap.rename(spare)
    try:
        descriptor = os.open(spare, os.O_WRONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        status = os.fstat(descriptor)
        if status.st_nlink != 1 or status.st_blocks * _BLOCK_BYTES < len(content):
            return False
        write_all(descriptor, content)
        os.ftruncate(descriptor, len(content))
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    os.link(path, swap)
    spare.rename(path)
    swap.rename(spare)
    return True


def _remove_spare(path: Path) -> None:
    """Remove the spare file of a blob that is being deleted."""
    _get_spare_path(path).unlink(missing_ok=True)
    _get_swap_path(path).unlink(missing_ok=True)


def _get_spare_path(path: Path) -> Path:
    return _get_sibling_path(path, "former")


def _get_swap_path(path: Path) -> Path:
    return _get_sibling_path(path, "second")


def _get_sibling_path(path: Path, label: str) -> Path:
    # Common file systems limit names to 255 bytes.
    stem = os.fsdecode(os.fsencode(path.name)[:200])
    return path.with_name(f"{PARTIAL_PREFIX}{label}-{stem}")
