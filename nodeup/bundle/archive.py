"""Read a bundle file, and sign it or verify its digests and signature.

The whole file is verified before any of it is used, and no member can be extracted outside the target directory.

The signature is a separate file and covers the whole bundle. A new machine can therefore check it with openssl before
it runs the nodeup from the bundle. The release's signature could not replace it, because that covers only the
executable, and not the kubelet, images and configuration next to it.
"""

from __future__ import annotations

import hashlib
import io
import tarfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import BinaryIO

from agents.errors import NotFoundError, VerificationError
from agents.host import strict_paths
from agents.host.atomic import durable_write
from agents.host.os_errors import translate_os_errors
from agents.pki.signatures import MAX_SIGNATURE_BYTES, SIGNATURE_SUFFIX, PublicKey, SigningKey
from agents.values.counts import count_of
from nodeup.assets.signed_release import fetch_signed_checksums
from nodeup.assets.transport import DownloadTransport
from nodeup.bundle.manifest import MANIFEST, BundleEntry, BundleManifest, decode_manifest

#: Size limit for the manifest, which normally has a few hundred lines.
MAX_MANIFEST_BYTES = 16 << 20
_CHUNK_BYTES = 1 << 20

#: A callback that receives a bundle entry and its content.
EntryConsumer = Callable[[BundleEntry, Iterator[bytes]], None]

#: The limit for a download, whose digest is known only at its end. An executable is far smaller.
_MAX_EXECUTABLE_BYTES = 256 << 20


def verify_bundle(path: Path, *, sha256: str = "") -> BundleManifest:
    """Verify a bundle by reading all of it, and return its manifest. Nothing is written.

    `sha256` is the expected hash of the whole file. Only this hash, or a signature of it, proves who created
    the bundle.

    Raises:
        VerificationError: If the file is not a bundle, is truncated, or does not match `sha256`, or if a member is
            missing, unlisted or corrupt.
    """
    if not sha256:
        return read_bundle(path, _discard_content)
    with _open_bundle(path) as file:
        head = file.read(MAX_MANIFEST_BYTES + tarfile.RECORDSIZE)
        hasher = hashlib.sha256(head)
        while chunk := file.read(_CHUNK_BYTES):
            hasher.update(chunk)
    if hasher.hexdigest() != sha256.lower():
        raise VerificationError(f"{path} has SHA-256 {hasher.hexdigest()}, expected {sha256}", code="bundle")
    # Take the manifest from the bytes that were hashed, because the file may change before it is read again.
    with _open_tar(path, io.BytesIO(head)) as tar:
        manifest = _read_manifest(path, tar)
    return read_bundle(path, _discard_content, expected=manifest)


def read_bundle(path: Path, consume: EntryConsumer, *, expected: BundleManifest | None = None) -> BundleManifest:
    """Pass every entry to `consume` in file order, and return the manifest.

    If an entry is corrupt, its iterator raises an error after the last chunk. A caller that keeps the data must call
    `verify_bundle` first and pass the result as `expected`. The errors are the same as for `verify_bundle`.
    """
    with _open_bundle(path) as file, _open_tar(path, file) as tar:
        manifest = _read_manifest(path, tar)
        if expected is not None and manifest != expected:
            raise VerificationError(f"{path} changed after it was verified", code="bundle")
        _read_entries(path, tar, manifest, consume)
    return manifest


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
        if not strict_paths.exists(path):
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


@contextmanager
def _open_tar(path: Path, file: BinaryIO) -> Iterator[tarfile.TarFile]:
    try:
        with tarfile.open(fileobj=file, mode="r:") as tar:
            yield tar
    except (tarfile.TarError, EOFError, ValueError) as error:
        raise VerificationError(f"{path} is not a valid bundle or is truncated: {error}", code="bundle") from error


def _read_manifest(path: Path, tar: tarfile.TarFile) -> BundleManifest:
    first = tar.next()
    if first is None or first.name != MANIFEST or not first.isreg() or first.size > MAX_MANIFEST_BYTES:
        raise VerificationError(f"{path} is not a valid bundle: its first member is not {MANIFEST}", code="bundle")
    return decode_manifest(b"".join(_iter_chunks(tar, first)), where=f"{path}: {MANIFEST}")


def _read_entries(path: Path, tar: tarfile.TarFile, manifest: BundleManifest, consume: EntryConsumer) -> None:
    remaining = {entry.path: entry for entry in manifest.entries}
    while (member := tar.next()) is not None:
        entry = remaining.pop(member.name, None)
        if entry is None or not member.isreg() or member.issparse():
            raise VerificationError(
                f"{path} has a member {member.name!r} that its manifest does not list as a file", code="bundle"
            )
        if member.size != entry.size_bytes:
            raise VerificationError(
                f"{path}: {entry.path} has {member.size} bytes, expected {entry.size_bytes}", code="bundle"
            )
        chunks = _verify_chunks(_iter_chunks(tar, member), entry, path)
        consume(entry, chunks)
        _discard_content(entry, chunks)
    if remaining:
        raise VerificationError(
            f"{path} is truncated: {count_of(len(remaining), 'file is', 'files are')} missing, "
            f"starting with {min(remaining)}",
            code="bundle",
        )


def _discard_content(_entry: BundleEntry, chunks: Iterator[bytes]) -> None:
    for _ in chunks:
        pass


@contextmanager
def _open_bundle(path: Path) -> Iterator[BinaryIO]:
    with translate_os_errors("read", str(path)):
        if not strict_paths.exists(path):
            raise NotFoundError(f"bundle {path} does not exist")
        file = path.open("rb")
    with file:
        yield file


def _iter_chunks(tar: tarfile.TarFile, member: tarfile.TarInfo) -> Iterator[bytes]:
    source = tar.extractfile(member)
    if source is None:
        return
    with source:
        while chunk := source.read(_CHUNK_BYTES):
            yield chunk


def _verify_chunks(chunks: Iterator[bytes], entry: BundleEntry, path: Path) -> Iterator[bytes]:
    hasher = hashlib.sha256()
    for chunk in chunks:
        hasher.update(chunk)
        yield chunk
    if hasher.hexdigest() != entry.sha256:
        raise VerificationError(
            f"{path}: {entry.path} has SHA-256 {hasher.hexdigest()}, expected {entry.sha256}", code="bundle"
        )
