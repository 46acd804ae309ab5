"""Shared fixture that builds a release directory for both architectures once per session."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest
from kops_files import list_release_files
from parts import ARCHITECTURES

from tests.packaging.file_server import write_with_checksum
from tests.support.signing import KeyFiles, write_keys

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="session")
def kops_files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A kops release with stubs for its images and binaries."""
    kops = tmp_path_factory.mktemp("kops")
    for architecture in ARCHITECTURES:
        for name, _ in list_release_files(architecture):
            write_with_checksum(kops / name, name.encode())
    return kops


@pytest.fixture(scope="session")
def release_keys(tmp_path_factory: pytest.TempPathFactory) -> KeyFiles:
    return write_keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="session")
def release(tmp_path_factory: pytest.TempPathFactory, kops_files: Path, release_keys: KeyFiles) -> Path:
    """Build a signed release for both architectures with the documented command."""
    out = tmp_path_factory.mktemp("release")
    (line,) = re.findall(
        r"^    (make release RELEASE=out KOPS=\S+)$",
        (ROOT / "docs/getting-started/installing.md").read_text(),
        re.MULTILINE,
    )
    variables = (f"RELEASE={out}", f"KOPS={kops_files}", f"SIGNING_KEY={release_keys.private}")
    subprocess.run([*line.split()[:2], "-o", ".venv/.complete", *variables], check=True, cwd=ROOT)
    return out
