"""Compile and pack one part of the single-file executable.

    python3 -S -B -X no_debug_ranges packaging/pack.py TREE ARCHIVE [--x86] [--last]

The bundled interpreter runs this script, which makes the output reproducible. Each module in TREE is replaced by its
bytecode, and tracebacks show its path relative to TREE. Column information is useless without the source, so -X
no_debug_ranges omits it.

ARCHIVE is a sorted tar archive with fixed timestamps and owners. Most of it is a zstd frame, because xz takes ten times
as long to decompress, while a new node waits. Not every machine has zstd, so the files that decompress the frame come
first, in two xz streams that can be unpacked in parallel.

    --x86       use xz's x86 filter, for a tree with x86 machine code
    --last      write the end-of-archive marker; without it, another archive can be appended
"""

from __future__ import annotations

import ast
import importlib.util
import io
import lzma
import marshal
import sys
import tarfile
from collections.abc import Iterable, Iterator
from compression import zstd
from pathlib import Path
from types import CodeType

#: The .pyc header after the magic number: the flags for an unchecked hash-based .pyc, and an unused 8-byte hash.
UNCHECKED_PYC_HEADER = (1).to_bytes(4, "little") + bytes(8)
XZ_FILTERS = [{"id": lzma.FILTER_LZMA2, "preset": 6}]
#: The window is 64 MiB.
ZSTD_OPTIONS = {
    zstd.CompressionParameter.compression_level: 19,
    zstd.CompressionParameter.window_log: 26,
    zstd.CompressionParameter.checksum_flag: 1,
}
#: Patterns for the files that zstd_frames.py needs, for each of the two xz streams. Python finds its library by os.pyc
#: and lib-dynload. A library in /etc/ld.so.preload may need libdl, libpthread or librt, which must match the
#: bundled libc.
DECOMPRESSOR_FILES = (
    ("bin/python3",),
    (
        "zstd_frames.pyc",
        "lib/ld-linux.so",
        *(f"lib/lib{name}.so.*" for name in ("c", "dl", "expat", "gcc_s", "m", "pthread", "rt", "z", "zstd")),
        "lib/python3.*/os.pyc",
        "lib/python3.*/lib-dynload",
        *(f"lib/python3.*/encodings/{name}.pyc" for name in ("__init__", "aliases", "utf_8")),
    ),
)
#: Size of the zero-filled tar record that ends an archive.
TAR_RECORD_BYTES = 10240
OWN_PACKAGES = frozenset({"agents", "nodeup", "protokube", "etcdmanager"})


def compile_tree(tree: Path) -> None:
    """Replace every module in the tree, except start.py, with its bytecode."""
    for source in sorted(tree.rglob("*.py")):
        name = str(source.relative_to(tree))
        if name != "start.py":
            module = strip_function_docstrings(ast.parse(source.read_bytes(), name))
            if OWN_PACKAGES.intersection(Path(name).parts[:2]):
                module = shorten_other_docstrings(module)
            code = compile(module, name, "exec", dont_inherit=True)
            source.with_suffix(".pyc").write_bytes(
                importlib.util.MAGIC_NUMBER + UNCHECKED_PYC_HEADER + marshal_reproducibly(code)
            )
            source.unlink()


def strip_function_docstrings(module: ast.Module) -> ast.Module:
    """Remove the docstrings of all functions, which would take a megabyte of memory in each daemon.

    Unlike `-OO`, this keeps assertions.
    """
    for node in ast.walk(module):
        if (
            isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
            and ast.get_docstring(node, clean=False) is not None
        ):
            node.body[0] = ast.copy_location(ast.Pass(), node.body[0])
    return module


def shorten_other_docstrings(module: ast.Module) -> ast.Module:
    """Replace the docstrings of a module and its classes with one character, unless the module reads a docstring.

    They are not removed, because `dataclass` would then generate longer ones. Libraries keep their docstrings, because
    one module may read those of another.
    """
    nodes = list(ast.walk(module))
    if not any(getattr(node, "id", None) == "__doc__" or getattr(node, "attr", None) == "__doc__" for node in nodes):
        for node in nodes:
            if isinstance(node, ast.Module | ast.ClassDef) and ast.get_docstring(node, clean=False) is not None:
                node.body[0].value.value = "-"
    return module


def marshal_reproducibly(code: CodeType) -> bytes:
    """Serialize the code with marshal so that every run produces the same bytes.

    marshal encodes an object differently if it has only one reference, and interned names are shared with other
    imported modules. Holding a reference to every name and constant makes the encoding independent of that.
    """
    held = [*iter_names_and_constants(code)]
    written = marshal.dumps(code)
    held.clear()
    return written


def iter_names_and_constants(code: CodeType) -> Iterator[object]:
    """Yield every name and constant of the code object, recursively."""
    yield from (
        code.co_filename,
        code.co_name,
        code.co_qualname,
        *code.co_names,
        *code.co_varnames,
        *code.co_freevars,
        *code.co_cellvars,
    )
    rest = [*code.co_consts]
    while rest:
        constant = rest.pop()
        yield constant
        if isinstance(constant, CodeType):
            yield from iter_names_and_constants(constant)
        elif isinstance(constant, tuple | frozenset):
            rest += constant


def write_archive(tree: Path, archive: Path, *, x86: bool, last: bool) -> None:
    """Write the tree to a reproducible archive. A tree without `DECOMPRESSOR_FILES` gets no xz streams."""
    filters = [*([{"id": lzma.FILTER_X86}] if x86 else []), *XZ_FILTERS]
    rest = set(tree.rglob("*"))
    with archive.open("wb") as file:
        for patterns in DECOMPRESSOR_FILES:
            if paths := {path for pattern in patterns for path in tree.glob(pattern)}:
                file.write(lzma.compress(build_tar(tree, paths), filters=filters))
                rest -= paths
        tar = build_tar(tree, rest) + bytes(TAR_RECORD_BYTES if last else 0)
        file.write(zstd.compress(tar, options=ZSTD_OPTIONS))


def build_tar(tree: Path, paths: Iterable[Path]) -> bytes:
    """Return a sorted tar archive of these paths in the tree, without the end-of-archive marker."""

    def normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.mtime = 0
        member.uid = 0
        member.gid = 0
        member.uname = "root"
        member.gname = "root"
        member.mode = 0o755 if member.isdir() or member.mode & 0o100 else 0o644
        return member

    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for path in sorted(paths):
            tar.add(path, str(path.relative_to(tree)), recursive=False, filter=normalize)
        return buffer.getvalue()  # Closing the tar file writes the marker.


if __name__ == "__main__":
    compile_tree(Path(sys.argv[1]))
    write_archive(Path(sys.argv[1]), Path(sys.argv[2]), x86="--x86" in sys.argv, last="--last" in sys.argv)
