"""Read and delete object versions in a versioned S3 bucket, which obstore does not support.

kops recommends versioning for state stores. Listing versions requires s3:ListBucketVersions, and deleting them requires
s3:DeleteObjectVersion. kops grants both to control-plane nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import quote

from agents.errors import AccessError, NotFoundError, SpecError, TransientError
from agents.stores.protocol import PROBE_PREFIX
from agents.stores.s3_requests import S3BucketClient, parse_listing_xml
from agents.values.prefixes import find_common_prefix

_DELETE_PERMISSIONS = "s3:ListBucketVersions and s3:DeleteObjectVersion"
#: Maximum number of listing requests when deleting versions. Each response lists up to 1,000 versions.
_MAX_LISTINGS = 100
#: Maximum number of versions to read. kops writes a new version only if the content changes, so this covers many
#: cluster updates.
_MAX_PREVIOUS_VERSIONS = 100
#: Up to this many versions are deleted one by one, which is free. A bulk deletion is billed as a write.
_MAX_SINGLE_DELETIONS = 20
#: The limit of S3's DeleteObjects request.
_MAX_BULK_DELETIONS = 1000
#: `html.escape` would do the same, but its module keeps a table of all HTML entities in memory.
_XML_ESCAPES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedVersion:
    """A version or delete marker in a listing."""

    name: str
    id: str
    is_marker: bool
    is_current: bool
    #: The listing's LastModified field, unparsed.
    modified: str
    size_bytes: int = 0
    storage_class: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionPage:
    """One response to a request for a listing of versions."""

    #: Sorted by name, and newest first for each name.
    versions: tuple[ListedVersion, ...]
    #: The query parameters that request the next page, or "" if this page is the last.
    continuation: str


def read_previous_versions(bucket: S3BucketClient, name: str) -> Iterator[bytes]:
    """Yield the content of an object's noncurrent versions, newest first, with one request for each."""
    needs = "s3:ListBucketVersions and s3:GetObjectVersion"
    listing = bucket.send_signed_request(
        "GET", f"?max-keys={_MAX_PREVIOUS_VERSIONS}&prefix={quote(name, safe='')}&versions=", needs=needs
    )
    for kind, fields in parse_listing_xml(listing.content):
        if kind == "Version" and fields.get("Key") == name and fields.get("IsLatest") != "true":
            yield bucket.send_signed_request(
                "GET", format_version_path(name, fields.get("VersionId", "")), needs=needs
            ).content


def delete_all_versions(bucket: S3BucketClient, names: Collection[str]) -> None:
    """Delete all versions of some objects, and then their delete markers. The common prefix is listed once.

    An object is left alone if it has been written again since its deletion.

    Raises:
        AccessError: If a policy or an object lock forbids the deletion.
        SpecError: If the service does not support versioning.
    """
    prefix = find_common_prefix(names or [""])
    wanted = frozenset(names)
    continuation = ""
    found: list[ListedVersion] = []
    for _ in range(_MAX_LISTINGS):
        page = list_version_page(bucket, prefix, continuation)
        found += (version for version in page.versions if version.name in wanted)
        if not (continuation := page.continuation):
            break
    rewritten = {version.name for version in found if version.is_current and not version.is_marker}
    found = [version for version in found if version.name not in rewritten]
    _delete_versions(bucket, [version for version in found if not version.is_marker])
    # Deleting a marker while a version remains would make the object reappear.
    if not continuation:
        _delete_versions(bucket, [version for version in found if version.is_marker])


def find_last_marker_time(bucket: S3BucketClient, prefix: str) -> datetime | None:
    """Return the time of the newest delete marker that hides a version below `prefix`, or None if there is none.

    If the listing is too long or has no valid times, return the current time, so that the caller keeps the versions.
    """
    page = list_version_page(bucket, prefix, "")
    if page.continuation:
        return datetime.now(UTC)
    # After a lifecycle rule has expired the versions, their marker remains and hides nothing.
    hidden = _find_hidden_names(page) & {version.name for version in page.versions if not version.is_marker}
    markers = (version for version in page.versions if version.is_current and version.name in hidden)
    try:
        return max((datetime.fromisoformat(marker.modified).astimezone(UTC) for marker in markers), default=None)
    except ValueError:
        return datetime.now(UTC)


def require_version(bucket: S3BucketClient, name: str, version: str) -> None:
    """Raise NotFoundError if a version of an object is gone, and SpecError if the service ignores version IDs."""
    try:
        response = bucket.send_signed_request("HEAD", format_version_path(name, version), needs="s3:GetObjectVersion")
    except SpecError as error:
        if ": 404 " not in str(error):
            raise
        raise NotFoundError(f"version {version} of {name} does not exist", code="store-not-found") from error
    if response.headers.get("x-amz-version-id") != version:
        raise SpecError("the service ignores version IDs in requests", code="store-unusable")


def delete_version(bucket: S3BucketClient, name: str, version: str) -> None:
    """Permanently delete one version of an object."""
    bucket.send_signed_request("DELETE", format_version_path(name, version), needs=_DELETE_PERMISSIONS)


class S3VersionSweep:
    """A repeatable pass that deletes the noncurrent versions of the objects whose full names `select` accepts.

    An object behind a delete marker keeps its versions, because a user may want it back. Only probes are exempt.
    """

    def __init__(self, open_bucket: Callable[[], S3BucketClient], prefix: str, select: Callable[[str], bool]) -> None:
        self._open_bucket = open_bucket
        self._prefix = prefix
        self._select = select
        self._continuation = ""
        #: The hidden objects that this pass has found. Their versions may continue on later pages.
        self._hidden: set[str] = set()

    def sweep_page(self) -> bool:
        """Delete the old versions in one page of the listing. Return True if the pass has more pages.

        Raises the same errors as `delete_all_versions`. The next call then starts a new pass.
        """
        bucket = self._open_bucket()
        start = self._continuation
        self._continuation = ""
        page = list_version_page(bucket, self._prefix, start)
        self._hidden = _find_hidden_names(page) | (self._hidden if start else set())
        kept = {name for name in self._hidden if not name.rpartition("/")[2].startswith(PROBE_PREFIX)}
        noncurrent, markers = _plan_sweep(page, lambda name: self._select(name) and name not in kept)
        _delete_versions(bucket, noncurrent)
        _delete_versions(bucket, markers)
        if page.continuation:
            # After a deletion, list from the same position, because the next position may name a deleted version.
            self._continuation = start if noncurrent or markers else page.continuation
        return bool(page.continuation)


def _find_hidden_names(page: VersionPage) -> set[str]:
    return {version.name for version in page.versions if version.is_current and version.is_marker}


def _plan_sweep(page: VersionPage, select: Callable[[str], bool]) -> tuple[list[ListedVersion], list[ListedVersion]]:
    """Return a page's noncurrent versions, and the delete markers that hide nothing once those are deleted."""
    selected = [version for version in page.versions if select(version.name)]
    # While versioning is suspended, a write reuses the ID "null", so that version could become current at any time.
    incomplete = {version.name for version in selected if version.id == "null"}
    if page.continuation and page.versions:
        incomplete.add(max(version.name for version in page.versions))
    return (
        [version for version in selected if not version.is_current and version.id != "null"],
        [
            version
            for version in selected
            if version.is_current and version.is_marker and version.name not in incomplete
        ],
    )


def list_version_page(
    bucket: S3BucketClient, prefix: str, continuation: str, *, needs: str = _DELETE_PERMISSIONS
) -> VersionPage:
    """Return one page of the versions of the objects whose names start with `prefix`."""
    query = f"?{continuation}prefix={quote(prefix, safe='')}&versions="
    parts = parse_listing_xml(bucket.send_signed_request("GET", query, needs=needs).content)
    values = {kind: quote(fields[""], safe="") for kind, fields in parts}
    versions = tuple(
        ListedVersion(
            name=fields["Key"],
            id=fields["VersionId"],
            is_marker=kind == "DeleteMarker",
            is_current=fields.get("IsLatest") != "false",
            modified=fields.get("LastModified", ""),
            size_bytes=int(fields.get("Size") or 0),
            storage_class=fields.get("StorageClass", ""),
        )
        for kind, fields in parts
        if kind in {"Version", "DeleteMarker"} and fields.get("Key") and fields.get("VersionId")
    )
    if values.get("IsTruncated") != "true":
        return VersionPage(versions=versions, continuation="")
    following = f"key-marker={values.get('NextKeyMarker', '')}&"
    if marker := values.get("NextVersionIdMarker"):
        following += f"version-id-marker={marker}&"
    if following == continuation:
        raise TransientError(
            "cannot finish listing object versions: the service keeps returning the same page", code="store-transient"
        )
    return VersionPage(versions=versions, continuation=following)


def _delete_versions(bucket: S3BucketClient, versions: Sequence[ListedVersion]) -> None:
    """Delete all the given versions, or raise an error."""
    for start in range(0, len(versions), _MAX_BULK_DELETIONS):
        batch = versions[start : start + _MAX_BULK_DELETIONS]
        if len(batch) <= _MAX_SINGLE_DELETIONS or not _try_bulk_deletion(bucket, batch):
            for version in batch:
                delete_version(bucket, version.name, version.id)


def _try_bulk_deletion(bucket: S3BucketClient, versions: Sequence[ListedVersion]) -> bool:
    """Delete versions with one request. Return False if the service does not support that."""
    objects = "".join(
        f"<Object><Key>{version.name.translate(_XML_ESCAPES)}</Key>"
        f"<VersionId>{version.id.translate(_XML_ESCAPES)}</VersionId></Object>"
        for version in versions
    )
    body = f"<Delete><Quiet>true</Quiet>{objects}</Delete>".encode()
    try:
        response = bucket.send_signed_request("POST", "?delete=", needs=_DELETE_PERMISSIONS, body=body)
    except SpecError:
        return False
    # The status is 200 even if every deletion was denied.
    for kind, fields in parse_listing_xml(response.content):
        if kind == "Error":
            message = f"cannot delete a version of {fields.get('Key')}: {fields.get('Code')}: {fields.get('Message')}"
            if fields.get("Code") == "InternalError":
                raise TransientError(message, code="store-transient")
            raise AccessError(message, code="store-access")
    return True


def format_version_path(name: str, version: str) -> str:
    """Return the path and query of an object version, relative to its bucket."""
    return f"/{quote(name)}?versionId={quote(version, safe='')}"
