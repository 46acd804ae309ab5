"""Serve files and their checksums."""

from __future__ import annotations

import hashlib
from http.server import SimpleHTTPRequestHandler
from pathlib import Path


class QuietFileHandler(SimpleHTTPRequestHandler):
    """An HTTP handler that serves files without logging."""

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class uses this parameter name
        pass


def write_with_checksum(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    path.with_name(path.name + ".sha256").write_text(hashlib.sha256(content).hexdigest() + "\n")
