"""Decompress files and unpack archives that come from other tools.

An archive is untrusted. Only regular files and their directories are created, always below the target directory.
Symbolic links, devices, owners and modes are ignored, and unpacking stops before the disk is full.
"""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import os
import shutil
import stat
import subprocess
import tarfile
import time
import zipfile
import zlib
from collections import deque
from collections.abc import Generator, Iterable, Iterator
from compression import zstd
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import IO, TYPE_CHECKING, Self

from agents.errors import NotFoundError, RefusedError, SpecError, VerificationError
from agents.host.archives import ZSTD_OPTIONS
from agents.host.os_errors import translate_os_errors
from etcdmanager.stored.backups.formats.encryption import KeySource, decrypt_stream
from etcdmanager.stored.backups.formats.sectors import read_chunks
from etcdmanager.stored.backups.importing import lzw
from etcdmanager.stored.backups.importing.file_formats import HEAD_BYTES, FileFormat, detect_format
from etcdmanager.stored.backups.verifying.verify import require_free_space

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

_CHUNK_BYTES = 1 << 20
#: Free disk space is checked again after this many bytes have been written.
_SPACE_CHECK_INTERVAL_BYTES = 16 << 20
#: Maximum number of nested compression and encryption layers. Real files have at most three, such as encryption around
#: gzip around gzip, but a crafted file can decompress to itself forever.
_MAX_LAYERS = 8
_MAX_ENTRIES = 200_000
#: When an archive is unpacked, each file that cannot be etcd data is truncated to this size, which is enough to
#: identify its format.
_STUB_BYTES = 512
#: External decompressors for the formats that Python has no module for.
_PROGRAMS = {
    FileFormat.LZ4: ("lz4", "-dc"),
    FileFormat.COMPRESS: ("gzip", "-dc"),
}
_CONTENTS = frozenset({FileFormat.DATABASE, FileFormat.TAR, FileFormat.ZIP, FileFormat.OTHER})


@dataclass(frozen=True, slots=True, kw_only=True)
class DetectedStream:
    """A byte stream together with its detected format."""

    format: FileFormat
    head: bytes
    #: The whole stream, including `head`. It can be read once.
    pieces: Iterator[bytes]
    #: Whether compression or encryption was removed.
    is_decoded: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveEntry:
    """A file in an archive. The caller must read its content before advancing to the next entry."""

    name: str
    modified: float
    pieces: Iterator[bytes]
    #: The name of an earlier entry, if this one is a hard link to it.
    same_as: str = ""


def sniff_format(pieces: Iterator[bytes], *, is_decoded: bool = False) -> DetectedStream:
    """Read the start of a stream to find its format."""
    start = b""
    while len(start) < HEAD_BYTES and (chunk := next(pieces, None)) is not None:
        start += chunk
    head = start[:HEAD_BYTES]
    return DetectedStream(format=detect_format(head), head=head, pieces=chain([start], pieces), is_decoded=is_decoded)


@contextmanager
def decode_layers(pieces: Iterator[bytes], *, name: str, keys: KeySource) -> Iterator[DetectedStream]:
    """Remove all layers of compression and etcd-manager encryption from a stream.

    Reading the result may raise VerificationError.
    """
    layers: list[Generator[bytes]] = []
    try:
        content = sniff_format(pieces)
        while content.format not in _CONTENTS:
            if len(layers) == _MAX_LAYERS:
                raise RefusedError(f"{name} is compressed more than {_MAX_LAYERS} times", code="archive-limit")
            layers.append(_decode_one_layer(content, name, keys))
            content = sniff_format(layers[-1], is_decoded=True)
        yield content
    finally:
        for layer in reversed(layers):
            layer.close()


def iter_tar_entries(pieces: Iterator[bytes]) -> Iterator[ArchiveEntry]:
    """Yield the regular files and hard links of a tar stream."""
    with (
        _translate_decoder_errors("tar"),
        tarfile.open(fileobj=_as_file(pieces), mode="r|", tarinfo=_StrictTarInfo, bufsize=64 << 10) as archive,
    ):
        for member in archive:
            if member.islnk():
                yield ArchiveEntry(name=member.name, modified=member.mtime, pieces=iter(()), same_as=member.linkname)
            elif member.isreg() and (file := archive.extractfile(member)) is not None:
                yield ArchiveEntry(name=member.name, modified=member.mtime, pieces=_read_decoded("tar", file))
    # Read to the end of the stream, because the checksum of the enclosing compression comes last.
    deque(pieces, maxlen=0)


def iter_zip_entries(file: IO[bytes], *, name: str) -> Iterator[ArchiveEntry]:
    """Yield the regular files of a zip archive."""
    with _translate_decoder_errors("zip"), zipfile.ZipFile(file) as archive:
        for member in archive.infolist():
            if member.filename.endswith("/") or stat.S_ISLNK(member.external_attr >> 16):
                continue
            try:
                opened = archive.open(member)
            except RuntimeError as error:
                reason = (
                    "is encrypted with a password" if member.flag_bits & 1 else "uses an unsupported compression method"
                )
                raise SpecError(
                    f"{name} {reason}", code="not-a-snapshot", hint="unpack it with unzip or 7z, and use the result"
                ) from error
            with opened:
                # Windows PowerShell writes backslashes.
                path = member.filename.replace("\\", "/")
                yield ArchiveEntry(
                    name=path, modified=time.mktime((*member.date_time, 0, 0, -1)), pieces=_read_decoded("zip", opened)
                )


def unpack_archive(entries: Iterable[ArchiveEntry], target: Path, *, name: str) -> None:
    """Write the entries of the archive `name` into the empty directory `target`.

    Files that cannot be etcd data are truncated to save space.
    """
    for number, entry in enumerate(entries):
        if number == _MAX_ENTRIES:
            raise RefusedError(
                f"{name} has more than {_MAX_ENTRIES} files", code="archive-limit", hint="unpack the snapshot with tar"
            )
        path = _safe_entry_path(target, entry.name)
        with translate_os_errors("unpack", f"{name}/{path.relative_to(target)}"):
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            if entry.same_as:
                with suppress(FileNotFoundError, FileExistsError):
                    os.link(_safe_entry_path(target, entry.same_as), path)
                continue
            path.unlink(missing_ok=True)
            content = sniff_format(entry.pieces)
            is_needed = content.format is not FileFormat.OTHER or path.suffix in {".wal", ".snap"}
            write_stream(content.pieces if is_needed else [content.head[:_STUB_BYTES]], path)
            with suppress(OverflowError, ValueError):
                os.utime(path, (entry.modified, entry.modified))


def write_stream(pieces: Iterable[bytes], path: Path) -> None:
    """Write a stream of unknown size to a new file, raising RefusedError (rule S10) before the disk fills up."""
    unchecked = 0
    with path.open("xb") as file:
        require_free_space(path.parent, 0)
        for chunk in pieces:
            unchecked += file.write(chunk)
            if unchecked >= _SPACE_CHECK_INTERVAL_BYTES:
                require_free_space(path.parent, _SPACE_CHECK_INTERVAL_BYTES)
                unchecked = 0


def _safe_entry_path(target: Path, name: str) -> Path:
    """Return the path of an entry inside `target`. As in tar, a leading slash and `..` components are dropped."""
    return target.joinpath(*[part for part in name.split("/") if part not in {"", ".", ".."}] or ["unnamed"])


def _decode_one_layer(content: DetectedStream, name: str, keys: KeySource) -> Generator[bytes]:
    match content.format:
        case FileFormat.SEALED:
            yield from decrypt_stream(content.pieces, keys(), where=name)
        case FileFormat.GZIP:
            # Unlike `compression.inflate`, gzip(1) and this reader accept the zero padding that tar adds when it writes
            # to a pipe.
            yield from _read_decoded("gzip", gzip.GzipFile(fileobj=_as_file(content.pieces)))
        case FileFormat.BZIP2:
            yield from _read_decoded("bzip2", bz2.BZ2File(_as_file(content.pieces)))
        case FileFormat.XZ:
            with lzma.LZMAFile(_as_file(content.pieces)) as file:
                yield from _read_decoded("xz", file)
        case FileFormat.ZSTD:
            with zstd.ZstdFile(_as_file(content.pieces), options=ZSTD_OPTIONS) as unpacked:
                yield from _read_decoded("zstd", unpacked)
        case FileFormat.ZLIB:
            yield from _inflate_zlib(content.pieces)
        case FileFormat.LZW:
            yield from lzw.decode(content.pieces)
        case _:
            yield from _decompress_with_program(content, name)


def _inflate_zlib(pieces: Iterable[bytes]) -> Iterator[bytes]:
    inflater = zlib.decompressobj()
    with _translate_decoder_errors("zlib"):
        for chunk in pieces:
            rest = chunk
            while rest and not inflater.eof:
                yield inflater.decompress(rest, _CHUNK_BYTES)
                rest = inflater.unconsumed_tail
        if not inflater.eof:
            raise EOFError


def _decompress_with_program(content: DetectedStream, name: str) -> Iterator[bytes]:
    """Yield the output of the program that decompresses `content`."""
    command = _PROGRAMS[content.format]
    if shutil.which(command[0]) is None:
        raise NotFoundError(
            f"{name} is compressed with {content.format.value}, and {command[0]} is not installed",
            code="program-missing",
            hint=f"install the package {command[0]}, or decompress the file on another machine",
        )
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdin and process.stdout and process.stderr  # noqa: S101, PT018 - all three streams are pipes
        with ThreadPoolExecutor(1) as pool:
            feeding = pool.submit(_write_to_pipe, content.pieces, process.stdin)
            try:
                yield from read_chunks(process.stdout)
                message = process.stderr.read().decode(errors="replace").strip()
                process.wait()
            finally:
                process.kill()
        feeding.result()
    if process.returncode:
        raise VerificationError(f"the {content.format.value} data is corrupt: {message}", code="archive-damaged")


def _write_to_pipe(pieces: Iterable[bytes], pipe: IO[bytes]) -> None:
    with suppress(BrokenPipeError), pipe:
        pipe.writelines(pieces)


def _read_decoded(kind: str, file: IO[bytes] | io.BufferedIOBase) -> Iterator[bytes]:
    with _translate_decoder_errors(kind):
        yield from read_chunks(file)


@contextmanager
def _translate_decoder_errors(kind: str) -> Iterator[None]:
    """Turn a decoder's errors into VerificationError."""
    try:
        yield
    except EOFError as error:
        raise VerificationError(f"the {kind} data is truncated", code="archive-damaged") from error
    except (OSError, zlib.error, lzma.LZMAError, zstd.ZstdError, tarfile.TarError, zipfile.BadZipFile) as error:
        # gzip and bz2 report corrupt data as an OSError without an errno. An OSError with an errno is a disk error.
        if isinstance(error, OSError) and error.errno:
            raise
        raise VerificationError(f"the {kind} data is corrupt or truncated: {error}", code="archive-damaged") from error


class _StrictTarInfo(tarfile.TarInfo):
    """A TarInfo that raises an error for a corrupt or missing header.

    By default tarfile treats such a header as the end of the archive, which could silently drop the newest log segment.
    """

    @classmethod
    def fromtarfile(cls, archive: tarfile.TarFile) -> Self:
        # Newer patch releases of Python no longer call `frombuf`.
        try:
            return super().fromtarfile(archive)
        except tarfile.EOFHeaderError:  # type: ignore[attr-defined]  # A block of zeros ends the archive.
            raise
        except tarfile.HeaderError as error:
            raise tarfile.ReadError(str(error)) from error


class _ChunkReader(io.RawIOBase):
    """A readable file object backed by an iterator of byte chunks."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view = memoryview(buffer)
        self._rest = self._rest or memoryview(next(self._pieces, b""))
        size = min(len(view), len(self._rest))
        view[:size], self._rest = self._rest[:size], self._rest[size:]
        return size


def _as_file(pieces: Iterator[bytes]) -> IO[bytes]:
    return io.BufferedReader(_ChunkReader(pieces))
