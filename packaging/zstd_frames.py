"""Compress and decompress zstd frames with libzstd, because Python 3.13 has no module for it.

    python3 zstd_frames.py FILE SIZE        decompress the last SIZE bytes of FILE to standard output

The executable's stub runs that command before most of the standard library is unpacked. Every module that this file
imports must therefore be built into Python, or be listed in `DECOMPRESSOR_FILES` in pack.py.
"""

import ctypes
import io
import sys

#: Values of ZSTD_cParameter in zstd.h, and their settings: level 19, a window of 64 MiB, and a checksum.
_PARAMETERS = {100: 19, 101: 26, 201: 1}
_CHUNK_BYTES = 1 << 17

_library = ctypes.CDLL("libzstd.so.1")
_library.ZSTD_createCCtx.restype = _library.ZSTD_createDCtx.restype = ctypes.c_void_p
_library.ZSTD_compressBound.restype = _library.ZSTD_compress2.restype = ctypes.c_size_t
_library.ZSTD_decompressStream.restype = _library.ZSTD_CCtx_setParameter.restype = ctypes.c_size_t
_library.ZSTD_getErrorName.restype = ctypes.c_char_p


class _Buffer(ctypes.Structure):
    """ZSTD_inBuffer or ZSTD_outBuffer."""

    _fields_ = (("data", ctypes.c_char_p), ("size", ctypes.c_size_t), ("position", ctypes.c_size_t))


def compress(content: bytes) -> bytes:
    """Return one frame. The same version of libzstd always returns the same bytes."""
    size = ctypes.c_size_t(len(content))
    frame = ctypes.create_string_buffer(_library.ZSTD_compressBound(size))
    context = ctypes.c_void_p(_library.ZSTD_createCCtx())
    try:
        for parameter, value in _PARAMETERS.items():
            _check(_library.ZSTD_CCtx_setParameter(context, parameter, value))
        return frame[: _check(_library.ZSTD_compress2(context, frame, ctypes.c_size_t(len(frame)), content, size))]
    finally:
        _library.ZSTD_freeCCtx(context)


def decompress(frames: bytes, out: io.BufferedIOBase) -> None:
    """Write the content of one or more frames to a binary file, or raise ValueError if they are damaged."""
    source = _Buffer(frames, len(frames), 0)
    chunk = ctypes.create_string_buffer(_CHUNK_BYTES)
    context = ctypes.c_void_p(_library.ZSTD_createDCtx())
    try:
        is_within_frame = True
        while is_within_frame or source.position < source.size:
            target = _Buffer(ctypes.cast(chunk, ctypes.c_char_p), len(chunk), 0)
            result = _library.ZSTD_decompressStream(context, ctypes.byref(target), ctypes.byref(source))
            is_within_frame = _check(result) != 0
            out.write(memoryview(chunk)[: target.position])
            if is_within_frame and source.position == source.size and target.position < target.size:
                raise ValueError("zstd: the data is truncated")
    finally:
        _library.ZSTD_freeDCtx(context)


def _check(result: int) -> int:
    if _library.ZSTD_isError(ctypes.c_size_t(result)):
        raise ValueError(f"zstd: {_library.ZSTD_getErrorName(ctypes.c_size_t(result)).decode()}")
    return result


if __name__ == "__main__":
    try:
        with open(sys.argv[1], "rb") as file, open(1, "wb") as output:  # noqa: PTH123 - pathlib is not unpacked yet
            file.seek(-int(sys.argv[2]), 2)
            decompress(file.read(), output)
    except (OSError, ValueError) as error:
        sys.exit(f"cannot unpack {sys.argv[1]}: {error}")
