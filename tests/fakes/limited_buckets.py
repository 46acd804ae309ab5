"""Buckets that lack conditional writes or forbid changes, by name.

* b2: a PUT with a condition gets 501 (https://github.com/sathinduga/obsidian-s3-sync-and-backup/pull/84).
* garage: the conditions of a PUT are ignored (observed with Garage 2.2).
* hetzner: versioned, and a PUT with a condition gets 412 (a third party's summary of Hetzner's "supported actions").
* object-lock: versioned, and deleting a version gets 403 (https://github.com/versity/versitygw/issues/1565).
* gcs, gcs-retention: see `tests.support.gcs`.
* azure-immutable: see `tests.support.azure_blob`.

Hetzner lists conditional writes to versioned buckets as unsupported, but the response is not known. The mock sends 412,
which is harder to handle than the responses of the other two, because it looks like a lost race.
"""

from __future__ import annotations

import os
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial

import pytest
from werkzeug.wrappers import Request, Response

from tests.support.azure_blob import azure_server
from tests.support.garage import GARAGE, garage_server
from tests.support.gcs import gcs_server
from tests.support.s3 import Application, s3_server

WITHOUT_CONDITIONS = ("b2", "garage", "hetzner")
WITH_RETENTION = ("gcs-retention", "azure-immutable")
RETENTION = timedelta(days=1)
REAL_GARAGE = pytest.param("real-garage", marks=pytest.mark.skipif(GARAGE not in os.environ, reason=f"set {GARAGE}"))

_CONDITIONS = ("HTTP_IF_MATCH", "HTTP_IF_NONE_MATCH")
_REJECTIONS = {
    "b2": (501, "NotImplemented", "A header you provided implies functionality that is not implemented"),
    "hetzner": (412, "PreconditionFailed", ""),
}
_LOCKED = (403, "AccessDenied", "Access Denied because object protected by object lock.")


@contextmanager
def limited_bucket(kind: str) -> Iterator[tuple[str, dict[str, str]]]:
    """Run a bucket, and yield its URL and the environment variables needed to access it."""
    if kind == "real-garage":
        with garage_server() as bucket:
            yield bucket
    elif kind.startswith("gcs"):
        with gcs_server(retention=RETENTION if kind in WITH_RETENTION else timedelta(), page=1000) as gcs:
            yield gcs.url, dict(gcs.environment)
    elif kind == "azure-immutable":
        with azure_server(retention=RETENTION, page=5000) as azure:
            yield azure.url, dict(azure.environment)
    else:
        with s3_server(middleware=lambda application: partial(_handle_s3_request, kind, application)) as s3:
            if kind in {"hetzner", "object-lock"}:
                _enable_versioning(f"{s3.endpoint}/{s3.bucket}")
            yield s3.url, dict(s3.environment)


def _handle_s3_request(
    kind: str, application: Application, environ: dict[str, object], start_response: Callable[..., object]
) -> Iterable[bytes]:
    request = Request(environ)
    error = None
    if kind == "object-lock":
        error = _LOCKED if request.method == "DELETE" and "versionId" in request.args else None
    elif request.method == "PUT" and [environ.pop(name) for name in _CONDITIONS if name in environ]:
        error = _REJECTIONS.get(kind)
    if error is None:
        return application(environ, start_response)
    request.get_data()
    status, code, message = error
    respond: Application = Response(f"<Error><Code>{code}</Code><Message>{message}</Message></Error>", status)
    return respond(environ, start_response)


def _enable_versioning(bucket_url: str) -> None:
    body = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    request = urllib.request.Request(  # noqa: S310 - loopback, by construction
        f"{bucket_url}?versioning", data=body, method="PUT", headers={"Content-Type": "application/xml"}
    )
    urllib.request.urlopen(request, timeout=10).close()  # noqa: S310
