"""Download conda-forge packages once with micromamba, into a cache directory."""

from __future__ import annotations

import fcntl
import shutil
from pathlib import Path

from tests.machines.harness.shell import HarnessError
from tests.support.downloads import run_download


def conda_forge(place: Path, packages: tuple[str, ...]) -> Path:
    """Install the packages into `place` unless it exists, and return it. Raise `HarnessError` without micromamba."""
    place.parent.mkdir(parents=True, exist_ok=True)
    with (place.parent / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not place.is_dir():
            micromamba = shutil.which("micromamba")
            if not micromamba:
                raise HarnessError(f"cannot download {packages[0]}: micromamba is not on PATH")
            downloads = place.parent / "downloads"
            part = place.parent / "part"
            shutil.rmtree(part, ignore_errors=True)
            create = (
                "create",
                "--yes",
                "--root-prefix",
                downloads,
                "--prefix",
                part,
                "--override-channels",
                "--channel",
                "conda-forge",
            )
            run_download(micromamba, *create, *packages, timeout=900)
            part.rename(place)
            shutil.rmtree(downloads)
    return place
