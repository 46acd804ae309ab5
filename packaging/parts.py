#!/usr/bin/env python3
"""Download the Debian packages and wheels for the single-file executable, in the versions pinned in parts.lock.

    packaging/parts.py        regenerate parts.lock from the newest packages and requirements.txt

A release uses only the locked files. Other builds fall back to newer versions if a repository has dropped a locked
file.
"""

from __future__ import annotations

import functools
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))
from private_apt import UnavailableError, download, download_verified, list_deb_urls

ROOT = Path(__file__).resolve().parent.parent
CACHE = Path(os.environ.get("NODE_AGENTS_CACHE", ROOT / ".cache")) / "bundle"
LOCK = ROOT / "packaging/parts.lock"

#: Maps the architecture names of Debian and kops to those of `uname -m` and wheels.
ARCHITECTURES = {"amd64": "x86_64", "arm64": "aarch64"}
PYTHON_MINOR = "3.15"
#: Minor version of the bundled glibc (2.43). Wheels may require this version or an older one.
GLIBC_MINOR = 43
#: Debian's stable release, and its number, by which vulnerability scanners select Debian's advisories.
SUITE = "trixie"
DEBIAN_VERSION = "13"
#: Debian's testing release, which has this Python. Take only what is needed from it, because it gets fixes later.
PYTHON_SUITE = "forky"
PYTHON_DEBIAN_VERSION = "14"
#: The packages of each suite. Each maps to its source package, which names its directory in Debian's archive.
SUITE_DEBS = {
    # The interpreter, and the libc that it was built for.
    PYTHON_SUITE: {
        f"python{PYTHON_MINOR}-minimal": f"python{PYTHON_MINOR}",
        f"libpython{PYTHON_MINOR}-minimal": f"python{PYTHON_MINOR}",
        f"libpython{PYTHON_MINOR}-stdlib": f"python{PYTHON_MINOR}",
        "python3-systemd": "python-systemd", "libc6": "glibc",
    },
    # The libraries that extension modules link against, and the license texts that their notices refer to.
    SUITE: {
        "libssl3t64": "openssl", "libexpat1": "expat", "zlib1g": "zlib", "libbz2-1.0": "bzip2", "liblzma5": "xz-utils",
        "libffi8": "libffi", "libuuid1": "util-linux", "libgcc-s1": "gcc-14", "libstdc++6": "gcc-14",
        "libsystemd0": "systemd", "libzstd1": "libzstd", "libcap2": "libcap2", "base-files": "base-files",
        "gcc-14-base": "gcc-14",
    },
}  # fmt: skip
DEBS = SUITE_DEBS[PYTHON_SUITE] | SUITE_DEBS[SUITE]
#: The line of parts.lock with the time at which Debian's archive had the locked files.
_SNAPSHOT_PREFIX = "# Snapshot: "
#: This package has no wheel, but its source is pure Python.
SOURCE_ONLY = "etcd3"
#: Dependencies of the source-only package, which pip does not resolve together with the wheels.
NEEDED_BY_SOURCE_ONLY = ("grpcio", "protobuf", "six", "tenacity")


@dataclass(frozen=True, slots=True, kw_only=True)
class LockedFile:
    """A third-party package file for one architecture, as listed in parts.lock."""

    architecture: str
    file: str
    sha256: str

    @property
    def specification(self) -> str:
        """The apt or pip requirement that selects exactly this version."""
        if self.file.endswith(".deb"):
            name, version, _ = self.file.split("_")
            return f"{name}={version.replace('%3a', ':')}"
        name, version = re.match(r"([^-]+)-(.+?)(?:-|\.tar\.gz$)", self.file).groups()  # type: ignore[union-attr]
        return f"{name}=={version}"


class LockedFileUnavailableError(Exception):
    """A release needs a locked file that is no longer available. Regenerating the lock changes the release."""


def parse_lock(text: str) -> tuple[LockedFile, ...]:
    """Parse the lock file, whose lines have the form `ARCHITECTURE SHA256 FILE`."""
    lines = (line.split() for line in text.splitlines() if line and not line.startswith("#"))
    return tuple(
        LockedFile(architecture=architecture, sha256=sha256, file=file) for architecture, sha256, file in lines
    )


@functools.cache
def fetch_locked_files(architecture: str, *, exact: bool) -> tuple[Path, ...]:
    """Download the locked files for `architecture` and return their paths, sorted by name.

    If a locked file is unavailable and `exact` is false, the newest versions are used instead.

    Raises:
        LockedFileUnavailableError: If a locked file is unavailable and `exact` is true.
    """
    directory = CACHE / "parts" / architecture
    directory.mkdir(parents=True, exist_ok=True)
    locked = [part for part in parse_lock(LOCK.read_text()) if part.architecture == architecture]
    missing = [part for part in locked if not has_checksum(directory / part.file, part.sha256)]
    moment = LOCK.read_text().partition(_SNAPSHOT_PREFIX)[2].split()[0]
    try:
        for part in (part for part in missing if part.file.endswith(".deb")):
            urls = list_deb_urls(part.file, source=DEBS[part.file.partition("_")[0]], moment=moment)
            download_verified(urls, directory / part.file, part.sha256)
        download_wheels(
            [part.specification for part in missing if not part.file.endswith(".deb")],
            architecture,
            directory,
            resolve=False,
        )
        failures = [part.file for part in missing if not has_checksum(directory / part.file, part.sha256)]
    except (UnavailableError, subprocess.CalledProcessError) as error:
        failures = [str(error)]
    if not failures:
        return tuple(sorted(directory / part.file for part in locked))
    if exact:
        raise LockedFileUnavailableError(
            "cannot download a file that parts.lock pins; if it is gone, regenerate the lock with `make lock-parts`\n"
            f"  {failures[0]}"
        )
    print(
        f"a file pinned in parts.lock is no longer available; using the newest versions for {architecture}",
        file=sys.stderr,
    )
    return fetch_newest(architecture)


def fetch_newest(architecture: str) -> tuple[Path, ...]:
    """Download the newest Debian packages, and the wheels from requirements.txt with their dependencies."""
    directory = CACHE / "newest" / architecture
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    for suite, packages in SUITE_DEBS.items():
        download(tuple(packages), suite=suite, into=directory, architecture=architecture)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    names = {re.split(r"[<>=;]", requirement)[0] for requirement in project["dependencies"]}
    download_wheels([SOURCE_ONLY], architecture, directory, resolve=False)
    download_wheels(sorted(names - {SOURCE_ONLY} | set(NEEDED_BY_SOURCE_ONLY)), architecture, directory, resolve=True)
    return tuple(sorted(directory.iterdir()))


def download_wheels(specifications: Sequence[str], architecture: str, directory: Path, *, resolve: bool) -> None:
    """Download wheels into `directory`, including dependencies if `resolve` is set.

    A package that has no wheel is downloaded as source.
    """
    machine = ARCHITECTURES[architecture]
    pip = [
        str(ROOT / ".venv/bin/python"),
        "-m",
        "pip",
        "download",
        "-q",
        "--disable-pip-version-check",
        "-d",
        str(directory),
    ]
    pip += ["-c", str(ROOT / "packaging/requirements.txt")]
    source = [specification for specification in specifications if specification.startswith(SOURCE_ONLY)]
    wheels = [specification for specification in specifications if specification not in source]
    if source:
        subprocess.run([*pip, "--no-deps", "--no-build-isolation", "--no-binary", ":all:", *source], check=True)
    if wheels:
        platforms = [f"--platform=manylinux_2_{minor}_{machine}" for minor in range(GLIBC_MINOR, 16, -1)]
        platforms.append(f"--platform=manylinux2014_{machine}")
        exactly = ["--only-binary=:all:", "--implementation=cp", f"--python-version={PYTHON_MINOR}", *platforms]
        subprocess.run([*pip, *exactly, *([] if resolve else ["--no-deps"]), *wheels], check=True)


def has_checksum(path: Path, sha256: str) -> bool:
    """Return whether the file exists and has the given SHA-256."""
    return path.is_file() and hashlib.sha256(path.read_bytes()).hexdigest() == sha256


def main() -> int:
    """Regenerate parts.lock."""
    lines = ["# Third-party files in the single-file executable. Regenerate with `make lock-parts`."]
    # Debian takes several snapshots a day. The next one is the first that is sure to have a new file.
    lines.append(f"{_SNAPSHOT_PREFIX}{datetime.now(UTC) + timedelta(hours=12):%Y%m%dT%H%M%SZ}")
    for architecture in ARCHITECTURES:
        files = fetch_newest(architecture)
        lines += [f"{architecture} {hashlib.sha256(path.read_bytes()).hexdigest()} {path.name}" for path in files]
    LOCK.write_text("\n".join(lines) + "\n")
    print(f"{LOCK.relative_to(ROOT)}: {len(lines) - 2} files")
    return 0


if __name__ == "__main__":
    sys.exit(main())
