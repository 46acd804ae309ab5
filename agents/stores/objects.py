"""The Store implementation for object storage, based on obstore.

`agents.stores.s3`, `agents.stores.gcs` and `agents.stores.azure` configure it for each service.

Conditional writes use the service's native preconditions. They are retried, with the same precondition, only if the
response asks for that. If the response to a successful write were lost, a retry would wrongly report a conflict.

RFC 9110 requires quoted ETags in `If-Match`. Older Ceph versions, used by DigitalOcean and many private clouds, compare
the header with the unquoted ETag and therefore always return 412. If a replacement is rejected although the blob's
version is unchanged, this module tests unquoted ETags on a temporary blob. It switches to them only if the service also
rejects an outdated unquoted ETag.

A missing bucket raises SpecError, never NotFoundError. Otherwise, a mistyped bucket name would look like a store
without the marker file that records that the etcd cluster has been created.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import datetime
from enum import Enum
from typing import TYPE_CHECKING, Literal

from agents.errors import AccessError, AgentError, ConflictError, NotFoundError, SpecError, TransientError
from agents.net.ca_bundle import get_certificate_hint
from agents.stores.buckets import (
    CHUNK_BYTES,
    MAX_CONCURRENT_PARTS,
    PART_BYTES,
    BucketClients,
    ChunkIterator,
    limit_size,
    spool_to_temporary_file,
)
from agents.stores.http_request import retry_if_requested, retry_if_throttled
from agents.stores.keys import check_key, check_prefix, join_key
from agents.stores.listing import deduplicate_pages, skip_directory_markers
from agents.stores.obstore_errors import STORE_INVALID_NAME, convert_obstore_error, may_be_ceph_write_conflict
from agents.stores.old_versions import VersionPruner
from agents.stores.protocol import (
    STORE_ARCHIVED,
    STORE_KEY_UNAVAILABLE,
    ImmutableObjectError,
    Store,
    StoreEntry,
    VersionedBlob,
    generate_probe_name,
    unwrap_store,
)

if TYPE_CHECKING:
    from obstore import ObjectMeta, PutResult, UpdateVersion

    from agents.stores.history import StoreHistory
    from agents.stores.old_versions import VersionSweep

log = logging.getLogger(__name__)


#: Matches obstore's error for a denied AbortMultipartUpload request.
_DENIED_ABORT = re.compile(r"Error performing DELETE \S+\?uploadId=.*status code: 403")


class VersionTokenKind(Enum):
    """The kind of object version that a service uses for conditional writes."""

    #: The ETag header, which holds a digest or a counter. Used by S3 and Azure.
    ETAG = "e_tag"
    #: The object generation. Used by Google Cloud Storage.
    GENERATION = "version"


class ObjectStore:
    """A store of the blobs below a key prefix in a bucket. It makes no request until it is first used."""

    def __init__(
        self, root: str, clients: BucketClients, *, prefix: str = "", token: VersionTokenKind = VersionTokenKind.ETAG
    ) -> None:
        self._root = root
        self._clients = clients
        self._prefix = check_prefix(prefix)
        self._token = token

    @property
    def url(self) -> str:
        """The store's URL, without a trailing slash."""
        return join_key(self._root, self._prefix)

    def read(self, key: str) -> bytes:
        """Return a whole blob."""
        return self.read_versioned(key).content

    def read_versioned(self, key: str) -> VersionedBlob:
        """Return a whole blob and its version."""
        import obstore

        response = self._send(key, lambda: obstore.get(self._clients.get_retrying_client(), self._get_full_key(key)))
        with self._translate_errors(key):
            return VersionedBlob(content=bytes(response.bytes()), version=self._extract_version(response.meta))

    def stream(self, key: str) -> Iterator[bytes]:
        """Yield a blob in chunks. Replacing the blob during the iteration does not affect the chunks."""
        import obstore

        response = self._send(key, lambda: obstore.get(self._clients.get_transfer_client(), self._get_full_key(key)))
        return self._iter_chunks(key, response.stream(min_chunk_size=CHUNK_BYTES))

    def peek(self, key: str) -> None:
        """Read only the first byte of a non-empty blob."""
        self.read_start(key, 1)

    def read_start(self, key: str, size_bytes: int) -> bytes | None:
        """Return the first bytes of a non-empty blob, or None if the service does not support ranges."""
        import obstore

        name = self._get_full_key(key)
        client = self._clients.get_retrying_client
        try:
            return bytes(self._send(key, lambda: obstore.get_range(client(), name, start=0, length=size_bytes)))
        except TransientError as error:
            # A server or proxy may ignore the Range header and respond with 200 (RFC 9110, section 14.2). That response
            # also shows that the blob is readable.
            if "non-partial response" not in str(error):
                raise
            return None

    def write(self, key: str, content: bytes | Iterable[bytes]) -> None:
        """Create or replace a blob.

        An iterable of chunks is sent as a multipart upload, which is aborted if the iterable raises an exception.
        """
        import obstore

        name = self._get_full_key(key)
        if isinstance(content, bytes):
            put_result = self._put(
                key, lambda clients: obstore.put(clients.get_retrying_client(), name, content, use_multipart=False)
            )
        elif not self._clients.multipart:
            buffer = spool_to_temporary_file(limit_size(content, self._clients.max_put_bytes, f"{self.url}/{key}"))
            put_result = self._put(
                key, lambda clients: obstore.put(clients.get_transfer_client(), name, buffer, use_multipart=False)
            )
        else:
            pieces = ChunkIterator(content)
            put_result = self._put(
                key,
                lambda clients: obstore.put(
                    clients.get_retrying_client(),
                    name,
                    pieces,
                    chunk_size=PART_BYTES,
                    max_concurrency=MAX_CONCURRENT_PARTS,
                ),
                pieces,
            )
        self._detect_versioning(put_result)

    def create(self, key: str, content: bytes) -> str:
        """Create a blob that must not exist yet. The service guarantees that only one concurrent caller succeeds."""
        try:
            return self._put_conditionally(key, content, "create")
        except ImmutableObjectError as error:  # A service may apply its retention policy before the precondition.
            raise ConflictError(f"{self.url}/{key} already exists", code="store-conflict") from error

    def replace_if_unchanged(self, key: str, content: bytes, version: str) -> str:
        """Replace a blob if it is still at `version`. Raise ConflictError if it was modified or deleted."""
        if self._clients.quoted_tags is False:
            return self._replace_with_precondition(key, content, version.strip('"'))
        try:
            changed = self._replace_with_precondition(key, content, version)
        except ConflictError:
            if (
                self._clients.quoted_tags is None
                and version.startswith('"')
                and self._needs_unquoted_etags(key, version)
            ):
                log.info("%s requires unquoted ETags in If-Match", self.url)
                self._clients.quoted_tags = False
                return self._replace_with_precondition(key, content, version.strip('"'))
            raise
        self._clients.quoted_tags = True
        return changed

    def exists(self, key: str) -> bool:
        """Return True if the blob exists. Raise SpecError if the bucket does not exist."""
        return self._read_version(key) is not None or not self._confirm_missing(key)

    def list_directories(self) -> tuple[str, ...]:
        """Return the sorted names of the directories at the top of the store."""
        import obstore

        client = self._clients.get_retrying_client
        listing = self._send("", lambda: obstore.list_with_delimiter(client(), self._prefix or None))
        return tuple(sorted(path.rpartition("/")[2] for path in listing["common_prefixes"]))

    def list(self, prefix: str = "", *, skip_until: str = "") -> tuple[StoreEntry, ...]:
        """Return all blobs below the directory `prefix`, sorted by key. Those up to `skip_until` may be left out."""
        import obstore

        directory = join_key(self._prefix, check_prefix(prefix))
        prefix_length = len(self._prefix) + 1 if self._prefix else 0

        def list_pages() -> Iterable[ObjectMeta]:
            offset = self._get_full_key(skip_until) if skip_until else None
            pages = obstore.list(self._clients.get_retrying_client(), directory or None, offset=offset)
            return deduplicate_pages(pages, self.url)

        try:
            entries = [
                StoreEntry(key=meta["path"][prefix_length:], size_bytes=meta["size"], modified=meta["last_modified"])
                for meta in self._send(prefix, list_pages)
            ]
        except TransientError as error:
            if error.code != STORE_INVALID_NAME or self._clients.list_all is None:
                raise
            try:
                listed = tuple(self._clients.list_all(directory))
            # If listing without obstore also fails, raise obstore's original error about an invalid object name. Its
            # hint fixes the listing regardless of why the second attempt failed.
            except AgentError as fallback_error:
                raise error from fallback_error
            entries = [
                replace(entry, key=entry.key[prefix_length:])
                for entry in self._clients.odd_names.skip_invalid(listed, self._root)
            ]
        return tuple(sorted(skip_directory_markers(entries, prefix), key=lambda entry: entry.key))

    def delete(self, key: str) -> None:
        """Delete a blob. In a versioned bucket this writes a delete marker and keeps the old versions."""
        import obstore

        name = self._get_full_key(key)

        def send() -> None:
            self._send(key, lambda: obstore.delete(self._clients.get_retrying_client(), name))

        with suppress(NotFoundError):  # Google and Azure report deleting a missing object as an error, unlike S3.
            retry_if_throttled(send, within=self._clients.patience)

    def expire(self, key: str) -> None:
        """Delete a blob and all of its old versions."""
        self.delete(key)
        self.expire_deleted([key])

    def find_undoable_deletion(self, directory: str) -> datetime | None:
        """See `agents.stores.old_versions.find_undoable_deletion`."""
        if self._clients.open_bucket is None or self._clients.lacks_versions:
            return None
        from agents.stores.s3_versions import find_last_marker_time

        try:
            return find_last_marker_time(self._clients.open_bucket(), f"{self._get_full_key(directory)}/")
        except AccessError, SpecError:
            return None

    def prune_on_overwrite(self, select: Callable[[str], bool]) -> None:
        """See `agents.stores.old_versions.prune_on_overwrite`."""
        if self._clients.open_bucket is not None:
            self._clients.pruner = VersionPruner(self._clients.open_bucket, self._select_full_names(select))

    def create_version_sweep(self, select: Callable[[str], bool]) -> VersionSweep | None:
        """See `agents.stores.old_versions.create_version_sweep`."""
        if self._clients.open_bucket is None:
            return None
        from agents.stores.s3_versions import S3VersionSweep

        return S3VersionSweep(self._clients.open_bucket, self._directory, self._select_full_names(select))

    def open_history(self) -> StoreHistory | None:
        """See `agents.stores.history.open_history`."""
        return None if self._clients.open_history is None else self._clients.open_history(self._directory)

    @property
    def _directory(self) -> str:
        return f"{self._prefix}/" if self._prefix else ""

    def _select_full_names(self, select: Callable[[str], bool]) -> Callable[[str], bool]:
        return lambda name: name.startswith(self._directory) and select(name.removeprefix(self._directory))

    def expire_deleted(self, keys: Collection[str]) -> None:
        """Delete all versions of blobs that were just deleted."""
        if self._clients.open_bucket is None or self._clients.lacks_versions:
            self._warn_about_retained_versions("")
            return
        from agents.stores.s3_versions import delete_all_versions

        try:
            delete_all_versions(self._clients.open_bucket(), [self._get_full_key(key) for key in keys])
        # Do not disable version deletion for other objects, because the denial may come from a temporary lock on only
        # this object.
        except AccessError as error:
            self._warn_about_retained_versions(f" ({error})")
        except SpecError:
            self._clients.lacks_versions = True
            self._warn_about_retained_versions("")

    def child(self, prefix: str) -> ObjectStore:
        """Return the store below `prefix`, which shares this store's connections."""
        return ObjectStore(
            self._root, self._clients, prefix=join_key(self._prefix, check_key(prefix)), token=self._token
        )

    def _send[Result](self, key: str, request: Callable[[], Result], pieces: ChunkIterator | None = None) -> Result:
        """Send a request with obstore, and repeat it if the response asks for that."""

        def attempt() -> Result:
            with self._translate_errors(key, pieces):
                return request()

        # Chunks that were already consumed cannot be sent again.
        return retry_if_requested(
            attempt, within=self._clients.patience, is_final=lambda _: pieces is not None and pieces.is_started
        )

    def _put(
        self,
        key: str,
        send: Callable[[BucketClients], PutResult],
        pieces: ChunkIterator | None = None,
        *,
        is_new: bool = False,
        if_match: str | None = None,
    ) -> PutResult:
        """Send a write, and report it to the pruner. A new blob replaces nothing: any earlier version was deleted."""
        pruner = self._clients.pruner
        name = self._get_full_key(key)
        previous = None if pruner is None or is_new else pruner.get_last_version(name, if_match=if_match)
        put_result = self._put_with_fallback(key, send, pieces)
        if pruner is not None:
            pruner.record_write(name, put_result["version"], previous=previous, etag=put_result["e_tag"] or "")
        return put_result

    def _put_with_fallback(
        self, key: str, send: Callable[[BucketClients], PutResult], pieces: ChunkIterator | None = None
    ) -> PutResult:
        """Send a write. If it is denied, retry once with the fallback clients, and keep using them on success.

        A denied write has no effect, so even a conditional write can safely be retried.
        """
        clients = self._clients
        fallback = clients.fallback_writers

        def attempt() -> PutResult:
            return self._send(key, lambda: send(clients.writers or clients), pieces)

        try:
            return retry_if_throttled(attempt, within=clients.patience) if pieces is None else attempt()
        except AccessError as denied:
            can_repeat = "AccessDenied" in str(denied) and (pieces is None or not pieces.is_started)
            if not can_repeat or fallback is None or (writers := fallback()) is None:
                raise
            put_result = self._send(key, lambda: send(writers), pieces)
        log.info("%s requires the server-side encryption header; sending AES256 from now on", self._root)
        clients.writers = writers
        clients.fallback_writers = None
        return put_result

    def _replace_with_precondition(self, key: str, content: bytes, version: str) -> str:
        """Replace a blob if it is still at `version`. The version is sent exactly as given."""
        unchanged: UpdateVersion = {"e_tag": version} if self._token is VersionTokenKind.ETAG else {"version": version}
        try:
            return self._put_conditionally(key, content, unchanged, if_match=version)
        except TransientError as error:
            if may_be_ceph_write_conflict(error) and self._has_different_content(key, content):
                raise ConflictError(
                    f"{self.url}/{key} was changed concurrently by another writer", code="store-conflict"
                ) from error
            raise

    def _put_conditionally(
        self, key: str, content: bytes, mode: Literal["create"] | UpdateVersion, *, if_match: str | None = None
    ) -> str:
        """Send a conditional write and return the new version. Raise ConflictError only if another write came first."""
        import obstore

        name = self._get_full_key(key)
        statuses: list[str] = []

        def send(clients: BucketClients) -> PutResult:
            try:
                return obstore.put(clients.get_single_attempt_client(), name, content, mode=mode, use_multipart=False)
            except Exception as error:
                statuses.extend(re.findall(r"status code: (\d+)", str(error))[:1])
                raise

        try:
            return self._extract_version(self._put(key, send, is_new=if_match is None, if_match=if_match))
        except ConflictError as error:
            # A 503 does not prove that the write had no effect, so the retry may have lost against the first attempt.
            may_be_own = "503" in statuses and not self._has_different_content(key, content)
            # Services also use 409 for a race that no write has won.
            if may_be_own or (if_match is None and statuses[-1:] == ["409"] and self._read_version(key) is None):
                message = f"cannot confirm the write of {self.url}/{key}: the service returned {', '.join(statuses)}"
                raise TransientError(message, code="store-transient") from error
            raise

    def _has_different_content(self, key: str, content: bytes) -> bool:
        """Return True if the blob is missing or differs from `content`, and False if it matches or is unreadable."""
        try:
            return self.read(key) != content
        except NotFoundError:
            return True
        except AgentError:
            return False

    def _read_version(self, key: str) -> str | None:
        """Return a blob's version without downloading the blob, or None if it or the bucket does not exist."""
        import obstore

        try:
            with self._translate_errors(key):
                return self._extract_version(obstore.head(self._clients.get_retrying_client(), self._get_full_key(key)))
        except NotFoundError:
            return None

    def _needs_unquoted_etags(self, key: str, version: str) -> bool:
        """Return True if a replacement was rejected only because the ETag `version` is quoted.

        This is tested on a temporary probe blob, because a service that ignores an unquoted ETag would overwrite the
        real blob unconditionally.
        """
        if self._read_version(key) != version:
            return False
        probe = join_key(key.rpartition("/")[0], generate_probe_name())
        is_accepted = False
        try:
            first = self.create(probe, b"first").strip('"')
            self._replace_with_precondition(probe, b"second", first)
            is_accepted = True
            self._replace_with_precondition(probe, b"third", first)
        except AgentError as error:
            # After any other failure, the caller reports the original conflict.
            return is_accepted and isinstance(error, ConflictError)
        finally:
            with suppress(AgentError):
                self.delete(probe)
        return False

    def _warn_about_retained_versions(self, reason: str) -> None:
        """Log once that deleting frees no space, if a write has shown that the bucket is versioned."""
        if self._clients.keeps_versions:
            self._clients.keeps_versions = False
            log.warning(
                "%s keeps object versions that cannot be deleted%s: deleted backups keep using space until a "
                "lifecycle rule expires noncurrent versions",
                self._root,
                reason,
            )

    def _warn_about_denied_abort(self) -> None:
        if not self._clients.has_logged_denied_abort:
            self._clients.has_logged_denied_abort = True
            log.warning(
                "cannot abort a failed upload to %s, so its parts keep using space: grant s3:AbortMultipartUpload, "
                "which kops' policy omits, or add the lifecycle rule AbortIncompleteMultipartUpload to the bucket",
                self._root,
            )

    def _detect_versioning(self, put_result: PutResult) -> None:
        """Detect whether the bucket is versioned from the response to the first write.

        This does not work for GCS, which returns a generation number whether or not the bucket is versioned.
        """
        if not self._clients.has_written:
            self._clients.has_written = True
            has_version = put_result["version"] not in {None, "", "null"}
            self._clients.keeps_versions = has_version and self._token is VersionTokenKind.ETAG

    def _extract_version(self, response: ObjectMeta | PutResult) -> str:
        return str(response[self._token.value] or "")

    def _get_full_key(self, key: str) -> str:
        return join_key(self._prefix, check_key(key))

    def _confirm_missing(self, key: str) -> bool:
        """Confirm with a GET request that a blob is missing.

        A HEAD response has no body, so it cannot distinguish a missing blob from a missing bucket.
        """
        import obstore

        try:
            self._send(key, lambda: obstore.get(self._clients.get_retrying_client(), self._get_full_key(key)))
        except NotFoundError:
            return True
        return False

    def _iter_chunks(self, key: str, stream: Iterable[object]) -> Iterator[bytes]:
        with self._translate_errors(key):
            for chunk in stream:
                yield bytes(chunk)  # type: ignore[call-overload] # obstore.Bytes implements the buffer protocol

    @contextmanager
    def _translate_errors(self, key: str, pieces: ChunkIterator | None = None) -> Iterator[None]:
        """Convert obstore's errors to store errors. An error from the caller's chunk iterator propagates unchanged."""
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            if pieces is not None and _DENIED_ABORT.search(str(error)):
                self._warn_about_denied_abort()
                # obstore reports only the failure of the abort, which would be mistaken for a denied write.
                raise pieces.failure or TransientError(
                    f"{self.url}/{key}: failed to upload a part, and the upload cannot be aborted",
                    code="store-transient",
                ) from None
            if pieces is not None and pieces.failure is not None:
                raise pieces.failure from None
            converted = convert_obstore_error(error, f"{self.url}/{key}" if key else self.url)
            is_about_object = converted.code in {STORE_ARCHIVED, STORE_KEY_UNAVAILABLE} or isinstance(
                converted, ImmutableObjectError
            )
            if (isinstance(converted, AccessError | SpecError) and not is_about_object) or get_certificate_hint(
                str(error)
            ):
                self._clients.reset()
            raise converted from error


def stream_start(store: Store, key: str, size_bytes: int) -> Iterable[bytes]:
    """Like `Store.stream` for a non-empty blob, but possibly only up to `size_bytes`. A first chunk is a megabyte."""
    bucket = unwrap_store(store)
    start = bucket.read_start(key, size_bytes) if isinstance(bucket, ObjectStore) else None
    return store.stream(key) if start is None else [start]
