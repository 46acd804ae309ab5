"""Open and inspect the buckets of the S3 tests."""

from __future__ import annotations

import re

import requests

from agents.stores.protocol import Store
from agents.stores.url import open_store
from tests.support.http import HttpServer
from tests.support.s3 import S3Server

KEYS = {"S3_ACCESS_KEY_ID": "AKIDEXAMPLE", "S3_SECRET_ACCESS_KEY": "secret"}


def open_s3_store(server: HttpServer, **more: str) -> Store:
    return open_store("s3://bucket/prefix", environment={"S3_ENDPOINT": server.url, **KEYS, **more})


def error_document(code: str, message: str = "said so") -> bytes:
    return f"<?xml version='1.0'?><Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()


def enable_versioning(server: S3Server) -> None:
    body = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    assert requests.put(f"{server.endpoint}/{server.bucket}?versioning", data=body, timeout=10).ok


def list_version_keys(server: S3Server) -> list[str]:
    listing = requests.get(f"{server.endpoint}/{server.bucket}?versions", timeout=10).text
    return sorted(re.findall("<Key>([^<]*)</Key>", listing))
