"""Check that packing is reproducible, regardless of imported modules and the hash seed."""

from __future__ import annotations

import ast
import io
import subprocess
import sys
from compression import zstd
from pathlib import Path
from typing import Any

import pytest
import zstd_frames
from bundle import _prepend_stub, open_payload
from pack import shorten_other_docstrings, strip_function_docstrings

ROOT = Path(__file__).resolve().parents[2]
MODULE = """\
import os
def path(self, name, value={"left", "right"}):
    def inner(): return self, name, "left", ("right", frozenset(("a", "b", "c")))
    return inner if name in {"encoding", "left", "right"} else os.path
"""


def pack_sample_tree(directory: Path, name: str, seed: str, prelude: str) -> Path:
    """Pack a sample tree in a subprocess that first imports the modules in `prelude`, and return the archive."""
    tree = directory / name
    (tree / "package").mkdir(parents=True)
    (tree / "package/__init__.py").write_text(MODULE)
    (tree / "package/data.txt").write_text("data")
    (tree / "bin").mkdir()
    for file in ("bin/python3", "zstd_frames.py"):
        (tree / file).touch()
    archive = directory / f"{name}.packed"
    script = ROOT / "packaging/pack.py"
    code = f"import runpy, sys, {prelude}; sys.argv.pop(0); runpy.run_path(sys.argv[0], run_name='__main__')"
    subprocess.run(
        [sys.executable, "-c", code, script, tree, archive, "--last"],
        check=True,
        env={"PYTHONHASHSEED": seed},
    )
    return archive


@pytest.mark.extended
def test_packing_is_reproducible_across_hash_seeds_and_imports(tmp_path: Path) -> None:
    one = pack_sample_tree(tmp_path, "one", "1", "os")
    two = pack_sample_tree(tmp_path, "two", "2", "asyncio, email, http.client")
    assert one.read_bytes() == two.read_bytes()


@pytest.mark.extended
def test_archive_contains_bytecode_without_source(tmp_path: Path) -> None:
    (tmp_path / "nodeup").write_bytes(_prepend_stub(pack_sample_tree(tmp_path, "one", "1", "os").read_bytes()))

    with open_payload(tmp_path / "nodeup") as archive:
        files = [member.name for member in archive if member.isfile()]

    assert files == ["bin/python3", "zstd_frames.pyc", "package/__init__.pyc", "package/data.txt"]


@pytest.mark.parametrize("size", [0, 1, 1 << 17, (1 << 18) + 1])
def test_zstd_frames_are_decompressed_in_order_unless_truncated(size: int) -> None:
    frames = zstd.compress(bytes(size)) + zstd.compress(b"end")
    out = io.BytesIO()

    zstd_frames.decompress(frames, out)

    assert out.getvalue() == bytes(size) + b"end"
    with pytest.raises(zstd.ZstdError, match="truncated"):
        zstd_frames.decompress(frames[:-1], out)


def test_docstring_stripping_affects_only_functions_and_keeps_assertions() -> None:
    source = (
        '"Help."\nclass Kind:\n  "A kind."\n  def only(self): "Nothing else."\ndef check(value):\n  "Check."\n'
        '  "text"\n  assert value\n'
    )
    namespace: dict[str, Any] = {}
    exec(compile(strip_function_docstrings(ast.parse(source)), "module", "exec"), namespace)  # noqa: S102

    assert (
        namespace["__doc__"],
        namespace["Kind"].__doc__,
        namespace["Kind"].only.__doc__,
        namespace["check"].__doc__,
    ) == (
        "Help.",
        "A kind.",
        None,
        None,
    )
    with pytest.raises(AssertionError):
        namespace["check"](0)


def test_module_and_class_docstrings_are_shortened_unless_the_module_reads_one() -> None:
    source = '"""Module."""\nclass Thing:\n    """Class."""\n'

    for addition, expected in (("", ("-", "-")), ("usage = __doc__", ("Module.", "Class."))):
        namespace = {}
        exec(compile(shorten_other_docstrings(ast.parse(source + addition)), "module", "exec"), namespace)  # noqa: S102
        assert (namespace["__doc__"], namespace["Thing"].__doc__) == expected
