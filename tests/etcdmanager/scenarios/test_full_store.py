"""Test that a leader is elected and deletes expired backups even if the store's disk is full."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from tests.support.etcd_binaries import etcd_binaries
from tests.support.small_disk import on_small_disk


# In a user namespace, the host's directories appear to belong to another user, so the manager would not trust an etcd
# below /tmp.
@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to mount a small file system")
def test_retention_frees_space_on_full_backup_disk(tmp_path: Path) -> None:
    etcd_binaries()
    small = tmp_path / "small"
    large = tmp_path / "large"
    small.mkdir()
    large.mkdir()

    output = on_small_disk(
        small, [sys.executable, "-m", "tests.support.full_store", str(small), str(large)], size="1m", within=120
    )

    assert output.splitlines() == [
        "renewed on a full disk: True",
        "taken on a full disk",
        "retention made room: True",
        "the newest backup stays: True",
    ]
