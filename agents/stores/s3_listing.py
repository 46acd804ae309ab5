"""List a bucket without obstore, which fails the whole listing on names such as "a//b" or "a/../b".

Google Cloud Storage uses the same response format as S3.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime
from urllib.parse import quote, unquote_plus

from agents.errors import TransientError
from agents.stores.protocol import StoreEntry
from agents.stores.s3_requests import parse_listing_xml


def list_bucket_objects(ask: Callable[[str], bytes], directory: str) -> Iterator[StoreEntry]:
    """Yield all objects below a directory ("" for the whole bucket), including those with invalid names.

    `ask` takes a query string and returns one page of the bucket's listing.
    """
    prefix = quote(f"{directory}/" if directory else "", safe="")
    continuation = ""
    seen = set[str]()
    while True:
        parts = parse_listing_xml(ask(f"list-type=2&prefix={prefix}{continuation}"))
        values = {kind: fields[""] for kind, fields in parts}
        is_encoded = values.get("EncodingType") == "url"
        for kind, fields in parts:
            if kind == "Contents":
                yield _parse_object_entry(fields, is_encoded=is_encoded)
        if values.get("IsTruncated") == "false" or not values.get("NextContinuationToken"):
            return
        if continuation in seen:
            raise TransientError(
                "cannot finish listing the bucket: the service keeps returning the same page", code="store-transient"
            )
        seen.add(continuation)
        continuation = f"&continuation-token={quote(values['NextContinuationToken'], safe='')}"


def _parse_object_entry(fields: dict[str, str], *, is_encoded: bool) -> StoreEntry:
    try:
        key = unquote_plus(fields["Key"]) if is_encoded else fields["Key"]
        return StoreEntry(
            key=key, size_bytes=int(fields["Size"]), modified=datetime.fromisoformat(fields["LastModified"])
        )
    except (KeyError, ValueError) as error:
        raise TransientError(f"the bucket listing has an invalid entry: {fields}", code="store-transient") from error
