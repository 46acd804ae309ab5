"""Download Debian's containerd."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.machines.harness.rootfs import CACHE

ROOT = Path(__file__).resolve().parents[2]


def download_containerd_packages() -> list[Path]:
    """Return Debian's containerd and runc packages, downloading them on first use."""
    sys.path.insert(0, str(ROOT / "packaging"))
    try:
        from private_apt import UnavailableError, download
    finally:
        sys.path.remove(str(ROOT / "packaging"))
    directory = CACHE / "containerd-bookworm"
    if len(list(directory.glob("*.deb"))) < 2:
        try:
            download(["containerd", "runc"], suite="bookworm", into=directory)
        except UnavailableError as error:
            pytest.skip(f"cannot download containerd: {error}")
    return sorted(directory.glob("*.deb"))
