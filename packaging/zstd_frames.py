"""Decompress the zstd frames at the end of the single-file executable.

    python3 zstd_frames.py FILE SIZE        decompress the last SIZE bytes of FILE to standard output

The executable's stub runs that command before most of the standard library is unpacked. This file therefore imports
only modules that are built into the bundled Python, such as `_zstd` in place of `compression.zstd`.
"""

import io
import sys
from _zstd import ZstdDecompressor, ZstdError

_CHUNK_BYTES = 1 << 17


def decompress(frames: bytes, out: io.BufferedIOBase) -> None:
    """Write the content of one or more frames to a binary file, or raise ZstdError if they are damaged."""
    while frames:
        frame = ZstdDecompressor()
        out.write(frame.decompress(frames, _CHUNK_BYTES))
        while not frame.eof:
            if frame.needs_input:
                raise ZstdError("the data is truncated")
            out.write(frame.decompress(b"", _CHUNK_BYTES))
        frames = frame.unused_data


if __name__ == "__main__":
    try:
        with open(sys.argv[1], "rb") as file, open(1, "wb") as output:  # noqa: PTH123 - pathlib is not unpacked yet
            file.seek(-int(sys.argv[2]), 2)
            decompress(file.read(), output)
    except (OSError, ZstdError) as error:
        sys.exit(f"cannot unpack {sys.argv[1]}: {error}")
