"""Sign a bundle, verify its signature, and take its executables from a signed release.

The signature is a separate file and covers the whole bundle. A new machine can therefore check it with openssl before
it runs the nodeup from the bundle. The release's signature could not replace it, because that covers only the
executable, and not the kubelet, images and configuration next to it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

from agents.errors import VerificationError
from agents.host.atomic import durable_write
from agents.host.os_errors import translate_os_errors
from agents.pki.signatures import MAX_SIGNATURE_BYTES, SIGNATURE_SUFFIX, PublicKey, SigningKey
from nodeup.assets.signed_release import fetch_signed_checksums
from nodeup.assets.transport import DownloadTransport

#: The limit for a download, whose digest is known only at its end. An executable is far smaller.
_MAX_EXECUTABLE_BYTES = 256 << 20


def get_signature_path(bundle: Path) -> Path:
    """Return the path of a bundle's signature."""
    return Path(f"{bundle}{SIGNATURE_SUFFIX}")


def replace_signature(bundle: Path, sha256: str, key: SigningKey | None) -> None:
    """Sign a new bundle whose digest is `sha256`. Without a key, remove the previous bundle's signature."""
    path = get_signature_path(bundle)
    with translate_os_errors("write", str(path)):
        if key is None:
            path.unlink(missing_ok=True)
        else:
            durable_write(path, [key.sign(sha256)], mode=0o644)


def verify_signature(bundle: Path, key: PublicKey) -> str:
    """Verify a bundle's signature and return the signed SHA-256, which the caller must require when reading the bundle.

    Raises:
        VerificationError: If the signature is missing or invalid.
    """
    path = get_signature_path(bundle)
    with translate_os_errors("read", str(bundle)), bundle.open("rb") as file:
        if not path.exists():
            raise VerificationError(
                f"cannot verify the signature of {bundle}: {path} does not exist",
                code="signature-missing",
                hint="copy the signature together with the bundle; only a bundle created with --signing-key has one",
            )
        sha256 = hashlib.file_digest(file, "sha256").hexdigest()
    with translate_os_errors("read", str(path)), path.open("rb") as file:
        signature = file.read(MAX_SIGNATURE_BYTES)
    hint = "use the public half of the --signing-key that created the bundle, or copy the bundle and signature again"
    key.verify(sha256, signature, where=str(bundle), hint=hint)
    return sha256


def download_signed_executables(
    url: str, key: PublicKey, architectures: Sequence[str], transport: DownloadTransport, directory: Path
) -> dict[str, Path]:
    """Download the executables of the signed release at `url` into `directory`, and return them by architecture.

    Raises:
        VerificationError: If the signature is missing or invalid, or does not cover an executable.
    """
    checksums = fetch_signed_checksums(url, key, transport)

    def iter_verified_chunks(path: str) -> Iterator[bytes]:
        checksums.get_digest(path)
        hasher = hashlib.sha256()
        size_bytes = 0
        with closing(transport.open(f"{checksums.url}/{path}")) as stream:
            for piece in stream.pieces:
                hasher.update(piece)
                if (size_bytes := size_bytes + len(piece)) > _MAX_EXECUTABLE_BYTES:
                    break
                yield piece
        checksums.verify_digest(path, hasher.hexdigest())

    executables = {architecture: directory / f"nodeup-{architecture}" for architecture in architectures}
    for architecture, target in executables.items():
        with translate_os_errors("write", str(target)):
            durable_write(target, iter_verified_chunks(f"linux/{architecture}/nodeup"), mode=0o755)
    return executables
