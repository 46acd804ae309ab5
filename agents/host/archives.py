"""Open tar archives and distinguish a corrupt archive from a disk error.

Each compression format raises its own exception types, which this module converts to a single error.
"""

from __future__ import annotations

import lzma
import tarfile
import zlib
from collections.abc import Iterator
from compression import zstd
from contextlib import contextmanager
from pathlib import Path

from agents.errors import VerificationError

#: The default rejects the files of `zstd --long=28` and above.
ZSTD_OPTIONS: dict[int, int] = {zstd.DecompressionParameter.window_log_max: 31}
_GZIP_MAGIC = b"\x1f\x8b"


@contextmanager
def open_tar(path: Path) -> Iterator[tarfile.TarFile]:
    """Open a tar archive (plain, gzip, xz or bzip2), raising the same errors as `tarfile`.

    isal decompresses gzip. This nearly halves the unpacking time, and almost all archives on a node are gzip.
    """
    from isal import igzip, isal_zlib

    with path.open("rb") as file:
        if not file.peek(len(_GZIP_MAGIC)).startswith(_GZIP_MAGIC):
            with tarfile.open(fileobj=file, mode="r:*") as tar:
                yield tar
            return
        try:
            with igzip.IGzipFile(fileobj=file) as decompressed, tarfile.open(fileobj=decompressed, mode="r:") as tar:  # type: ignore[no-untyped-call]
                yield tar
        except isal_zlib.error as error:  # type: ignore[misc] # the isal stubs declare this class as an instance
            raise tarfile.ReadError(str(error)) from error


@contextmanager
def translate_archive_errors(otherwise: str, *, code: str) -> Iterator[None]:
    """Convert errors from a corrupt tar archive or compressed stream to VerificationError.

    The `otherwise` argument is the text that the error message starts with. An OSError from a system call propagates
    unchanged.
    """
    try:
        yield
    except (tarfile.TarError, EOFError, ValueError, zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
        raise VerificationError(f"{otherwise}: {error}", code=code) from error
    except OSError as error:
        # gzip and bzip2 report corrupt data as an OSError without an errno.
        if error.errno is not None:
            raise
        raise VerificationError(f"{otherwise}: {error}", code=code) from error
