"""Test a copy on a file system that neither clones files nor supports copy_file_range."""

from __future__ import annotations

import errno
import fcntl
import os
import random
from pathlib import Path

import pytest

from agents.host.atomic import durable_copy


def test_copy_starts_over_if_the_kernel_fails_halfway(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))

    def copy_a_part(source: int, target: int, _: int) -> None:
        os.write(target, os.read(source, 1000))
        refuse()

    monkeypatch.setattr(fcntl, "ioctl", refuse)
    monkeypatch.setattr(os, "copy_file_range", copy_a_part, raising=False)
    content = random.Random(0).randbytes((2 << 20) + 1)
    (tmp_path / "source").write_bytes(content)
    (tmp_path / "target").write_bytes(b"old")

    durable_copy(tmp_path / "source", tmp_path / "target", mode=0o600)

    assert (tmp_path / "target").read_bytes() == content
