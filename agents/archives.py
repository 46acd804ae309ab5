"""Opening tar archives, and telling one that is damaged from a disk that is: each kind of compression has errors of its own."""

from __future__ import annotations

import lzma
import tarfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from agents.errors import VerificationError

_GZIP = b"\x1f\x8b"


@contextmanager
def opened_tar(path: Path) -> Iterator[tarfile.TarFile]:
    """Open a tar archive (plain, gzip, xz, bzip2) as `tarfile` does, errors included; gzip is read with isal where that is installed.

    That saves nearly half of the time of unpacking, and nearly all that a node unpacks is gzip.
    """
    with path.open("rb") as file:
        try:
            from isal import igzip, isal_zlib
        except ImportError:
            is_quick = False
        else:
            is_quick = file.peek(len(_GZIP)).startswith(_GZIP)
        if not is_quick:
            with tarfile.open(fileobj=file, mode="r:*") as tar:
                yield tar
            return
        try:
            with igzip.IGzipFile(fileobj=file) as plain, tarfile.open(fileobj=plain, mode="r:") as tar:  # type: ignore[no-untyped-call]
                yield tar
        except isal_zlib.error as error:  # type: ignore[misc]  # its stubs take the class for an instance
            raise tarfile.ReadError(str(error)) from error


@contextmanager
def sound_archive(otherwise: str, *, code: str) -> Iterator[None]:
    """Raise VerificationError, which begins with `otherwise`, where a tar archive or its compression is damaged; OSErrors come through."""
    try:
        yield
    except (tarfile.TarError, EOFError, ValueError, zlib.error, lzma.LZMAError) as error:
        raise VerificationError(f"{otherwise}: {error}", code=code) from error
    except OSError as error:
        # gzip and bzip2 raise one, too, for what no system call said.
        if error.errno is not None:
            raise
        raise VerificationError(f"{otherwise}: {error}", code=code) from error
