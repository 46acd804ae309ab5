"""An unreadable file must never look like a missing one."""

from __future__ import annotations

import errno
import os
import re
from pathlib import Path

import pytest

from agents.errors import TransientError
from agents.host import strict_paths
from agents.stores.url import open_store

ROOT = Path(__file__).resolve().parents[3]
TESTS = ("exists", "is_file", "is_dir", "is_fifo", "is_socket", "is_symlink")
LENIENT_TEST = re.compile(rf"\.({'|'.join(TESTS)}|is_mount|is_\w+_device)\((\)|follow_symlinks)")


def fail_stat(monkeypatch, failing):
    real_stat = os.stat

    def stat(path, **options):
        if Path(path) == failing:
            raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
        return real_stat(path, **options)

    monkeypatch.setattr(os, "stat", stat)


@pytest.mark.parametrize("test", TESTS)
def test_result_is_that_of_pathlib_unless_the_disk_fails(test, tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    os.mkfifo(tmp_path / "pipe")
    for name, target in {"link": "file", "dangling": "missing", "loop": "loop"}.items():
        (tmp_path / name).symlink_to(target)
    for path in (tmp_path, *tmp_path.iterdir(), tmp_path / "missing", tmp_path / "file/below", tmp_path / "a\0"):
        assert getattr(strict_paths, test)(path) == getattr(path, test)(), path

    fail_stat(monkeypatch, tmp_path / "file")

    with pytest.raises(OSError, match="Input/output"):
        getattr(strict_paths, test)(tmp_path / "file")


def test_store_in_a_directory_does_not_omit_an_unreadable_blob(tmp_path, monkeypatch):
    store = open_store(tmp_path.as_uri(), environment={})
    store.write("a/blob", b"")
    fail_stat(monkeypatch, tmp_path / "a/blob")

    with pytest.raises(TransientError):
        list(store.list())
    with pytest.raises(TransientError):
        store.exists("a/blob")


def test_shipped_code_does_not_use_the_lenient_methods_of_pathlib():
    files = [path for name in ("agents", "nodeup", "protokube", "etcdmanager") for path in (ROOT / name).rglob("*.py")]

    assert len(files) > 1000
    assert [str(path.relative_to(ROOT)) for path in files if LENIENT_TEST.search(path.read_text())] == []
