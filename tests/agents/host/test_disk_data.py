"""Tests for distinguishing new disks from disks with data, using image files."""

from __future__ import annotations

from pathlib import Path

import pytest

from agents.host.disk_data import find_data, find_first_data_sector
from agents.host.local import LocalHost
from tests.support.disks import atari_lookalike, noise, write

pytestmark = pytest.mark.extended

MIB = 1 << 20
SIZE = 12 * MIB
HEADER = b"a header".ljust(512, b"\0")


def write_image(directory: Path, content: bytes) -> str:
    path = directory / "disk"
    path.write_bytes(content)
    return str(path)


def test_disk_of_random_bytes_is_not_treated_as_containing_data() -> None:
    assert [seed for seed in range(200) if find_first_data_sector(noise(seed, 1 << 17)) is not None] == []
    assert find_first_data_sector(atari_lookalike()) is None


@pytest.mark.parametrize(
    "start", [b"", bytes(4096), b"\xff" * MIB], ids=["untouched", "zeroed by lvcreate", "erased flash"]
)
def test_new_encrypted_disk_has_no_data(tmp_path: Path, start: bytes) -> None:
    assert find_data(LocalHost(), write_image(tmp_path, start + noise(0, SIZE))) is None


@pytest.mark.parametrize("offset", [0, MIB - 512, 8 * MIB + 1024, SIZE // 4, SIZE - 512])
def test_one_sector_of_data_among_random_bytes_is_found(tmp_path: Path, offset: int) -> None:
    disk = write_image(tmp_path, noise(0, SIZE))
    write(disk, offset, HEADER)

    assert find_data(LocalHost(), disk) == offset


def test_disk_with_both_ends_zeroed_counts_as_wiped(tmp_path: Path) -> None:
    disk = write_image(tmp_path, HEADER * (SIZE // 512))
    write(disk, 0, bytes(MIB))
    assert find_data(LocalHost(), disk) is not None

    write(disk, SIZE - MIB, bytes(MIB))
    assert find_data(LocalHost(), disk) is None
