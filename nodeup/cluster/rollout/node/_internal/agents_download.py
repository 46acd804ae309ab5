"""Download a release of the agents' executable, and check that it runs on this machine."""

from __future__ import annotations

import hashlib
import logging
import lzma
from datetime import timedelta
from pathlib import Path

from agents.errors import RefusedError, TransientError, VerificationError
from agents.host.protocol import Host
from agents.host.reading import hash_file
from nodeup.assets.download import DISK_FULL, Downloader
from nodeup.assets.transport import DownloadTransport

log = logging.getLogger(__name__)

#: The first bytes of the single-file executable (packaging/bundle.py).
HEADER = b"#!/bin/sh\n# nodeup, protokube, "
#: The limit for an unpacked .xz file, whose hash is known only after unpacking. A release is far smaller.
_MAX_EXECUTABLE_BYTES = 256 << 20
#: The first start unpacks Python and its libraries.
_FIRST_START_TIMEOUT = timedelta(minutes=2)


def is_single_file(host: Host, path: str) -> bool:
    """Return True if the file at `path` is the agents' single-file executable."""
    return host.stat(path) is not None and next(host.read_chunks(path, size=len(HEADER)), b"") == HEADER


def compute_file_digest(host: Host, path: str) -> str:
    """Return the hexadecimal SHA-256 of a file, or "" if the file does not exist."""
    return hash_file(host, path) if host.stat(path) else ""


def fetch_executable(host: Host, path: str, *, url: str, digest: str, transport: DownloadTransport) -> None:
    """Download the executable with the SHA-256 `digest` to `path`, from `url` or else from `url`.xz.

    The plain file is tried first, because only a download with a known hash can be resumed, and the .xz file is no
    smaller. A mirror that serves only kops' user data may have just the .xz file.
    """
    target = Path(host.local_path(path))
    downloader = Downloader(target.parent, transport=transport)
    try:
        downloader.fetch(target.name, (url,), digest)
    except TransientError as error:
        if error.code == DISK_FULL:
            raise
        log.info("%s; trying %s.xz", error, url)
        try:
            packed = downloader.fetch(f"{target.name}.xz", (f"{url}.xz",), None).path
        except TransientError as second:
            raise TransientError(f"{error}; {second}", code=second.code, hint=second.hint) from second
        try:
            host.write(path, _unpack_verified(packed, digest, where=f"{url}.xz"), mode=0o600)
        finally:
            host.remove(f"{path}.xz")


def check_executable(host: Host, path: str, *, url: str) -> None:
    """Make a downloaded file executable and start it once, which also unpacks it.

    Raises:
        RefusedError: If the file is another program, cannot run on this machine, or cannot take part in a rollout.
    """
    if not is_single_file(host, path):
        raise RefusedError(
            f"{url} is not the single-file executable of these agents",
            code="agents-unusable",
            hint="use a directory that `make release` wrote; a release of upstream kops cannot be installed in place",
        )
    host.set_attributes(path, mode=0o755)
    if not (result := host.run([path, "--version"], timeout=_FIRST_START_TIMEOUT)).ok:
        raise RefusedError(
            f"{url} does not start on this machine: {result.output_tail}",
            code="agents-unusable",
            hint="check that the file was built for this machine's architecture, and that the disk has free space",
        )
    if not host.run([path, "rollout", "execute", "--help"], timeout=_FIRST_START_TIMEOUT).ok:
        raise RefusedError(
            f"{url} ({result.stdout.strip()}) has no rollout command, so it could not finish its own rollout",
            code="agents-unusable",
            hint="on one machine at a time, control plane first, replace nodeup's executable with this release and "
            "run systemctl restart kops-configuration",
        )


def _unpack_verified(packed: Path, digest: str, *, where: str) -> bytes:
    try:
        with lzma.open(packed) as file:
            content = file.read(_MAX_EXECUTABLE_BYTES)
    except (lzma.LZMAError, EOFError) as error:
        raise VerificationError(f"{where} is not a valid xz file: {error}", code="asset-hash") from error
    if (actual := hashlib.sha256(content).hexdigest()) != digest:
        raise VerificationError(
            f"{where} unpacks to a file with SHA-256 {actual}, but {digest} was approved",
            code="asset-hash",
            hint="publish the release again, then start a new rollout",
        )
    return content
