"""Test that the requests that bypass obstore use the store's request timeout."""

from __future__ import annotations

import threading
import time
from datetime import timedelta

import pytest

from agents.errors import TransientError
from agents.stores.url import open_store
from tests.support.http import FakeResponse, Request, http_server

#: Listings with a name that obstore rejects, which makes the store repeat the listing itself.
S3_LISTING = (
    b"<ListBucketResult><Contents><Key>a//b</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
    b"</Contents></ListBucketResult>"
)
AZURE_LISTING = (
    b"<EnumerationResults><Blobs><Blob><Name>a//b</Name><Properties><Content-Length>1</Content-Length>"
    b"<Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified><Content-Type>text/plain</Content-Type>"
    b"</Properties></Blob></Blobs></EnumerationResults>"
)


@pytest.mark.parametrize("url", ["s3://bucket", "gs://bucket", "azureblob://account/container", ""])
def test_request_to_server_that_stops_responding_ends_after_patience(url: str) -> None:
    released = threading.Event()
    stalled = []

    def answer(request: Request) -> FakeResponse:
        if request.headers["user-agent"] != "node-agents":
            stalled.append(time.monotonic())
            released.wait(10)
        return FakeResponse(body=AZURE_LISTING if url.startswith("azure") else S3_LISTING)

    with http_server(answer) as server:
        environment = {
            **dict.fromkeys(("S3_ENDPOINT", "STORAGE_EMULATOR_HOST", "AZURE_STORAGE_ENDPOINT"), server.url),
            **dict.fromkeys(("S3_ACCESS_KEY_ID", "S3_SECRET_ACCESS_KEY", "AZURE_STORAGE_ACCOUNT_KEY"), "YWJj"),
        }
        store = open_store(url or server.url, environment=environment, patience=timedelta(seconds=0.5))
        with pytest.raises(TransientError):
            store.list() if url else store.read("key")
        released.set()

    assert time.monotonic() - stalled[0] < 5
