#!/usr/bin/env python3
"""Report pinned packages that have a newer version, and bundled software whose support ends soon.

The exit code is 0 if everything is up to date, 2 if something is outdated, and otherwise 1 if something cannot be
checked.
"""

from __future__ import annotations

import argparse
import enum
import json
import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

from packaging.utils import canonicalize_name
from packaging.version import Version

sys.path.insert(0, str(Path(__file__).resolve().parent))
from parts import ARCHITECTURES, LOCK, PYTHON_MINOR, ROOT, SUITE, SUITE_DEBS, LockedFile, download_wheels, parse_lock
from private_apt import UnavailableError, find_newest_versions
from wheel_contents import UnknownContentsError, list_embedded_libraries

_PYTHON_SOURCE = "https://peps.python.org/api/release-cycle.json"
_OPENSSL_SOURCE = "https://openssl-library.org/policies/releasestrat/"
#: The end of upstream's security fixes for each series, and its source. Python announces only the month. OpenSSL's
#: policy gives an LTS series five years from its first release, and any other series 13 months.
END_OF_SUPPORT = {
    "Debian trixie": (date(2028, 8, 9), "debian.csv in Debian's package distro-info-data"),
    "OpenSSL 3.0": (date(2026, 9, 7), _OPENSSL_SOURCE),
    "OpenSSL 3.5": (date(2030, 4, 8), _OPENSSL_SOURCE),
    "OpenSSL 4.0": (date(2027, 5, 14), _OPENSSL_SOURCE),
    "OpenSSL 4.1": (date(2027, 11, 23), _OPENSSL_SOURCE),
    "Python 3.15": (date(2031, 10, 1), _PYTHON_SOURCE),
}
#: Time to move to another series, release it and upgrade the nodes.
NOTICE_PERIOD = timedelta(days=90)


class Status(enum.StrEnum):
    """The result of one check."""

    CURRENT = "up to date"
    OUTDATED = "outdated"
    UNKNOWN = "cannot check"


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of the report."""

    status: Status
    subject: str
    detail: str


def judge_support(series: str, user: str, today: date) -> Finding:
    """Decide whether a series, such as "OpenSSL 3.5", is supported for long enough. `user` is the bundled package."""
    subject = f"{series} in {user}"
    if series not in END_OF_SUPPORT:
        return Finding(Status.UNKNOWN, subject, "add its end of support to packaging/outdated.py")
    end, source = END_OF_SUPPORT[series]
    status = Status.CURRENT if today + NOTICE_PERIOD < end else Status.OUTDATED
    return Finding(status, subject, f"support {'ended' if end < today else 'ends'} on {end} ({source})")


def judge_versions(
    origin: str, pinned: Mapping[str, str], newest: Mapping[str, str], is_older: Callable[[str, str], bool]
) -> list[Finding]:
    """Compare pinned versions with a registry's newest. A registry that lacks the pinned version proves nothing."""
    findings = []
    for name, version in pinned.items():
        subject = f"{name} {version} in {origin}"
        offered = newest.get(name)
        if offered is None or is_older(offered, version):
            findings.append(Finding(Status.UNKNOWN, subject, f"the registry offers {offered or 'no version'}"))
        elif is_older(version, offered):
            findings.append(Finding(Status.OUTDATED, subject, f"{offered} is available"))
        else:
            findings.append(Finding(Status.CURRENT, subject, ""))
    return findings


def choose_exit_code(findings: Sequence[Finding]) -> int:
    """Return 0 only if every check succeeded and found nothing outdated."""
    statuses = {finding.status for finding in findings}
    return 2 if Status.OUTDATED in statuses else 1 if Status.UNKNOWN in statuses else 0


def check_support(locked: Sequence[LockedFile], today: date) -> list[Finding]:
    """Check the series of Debian, Python and both copies of OpenSSL."""
    libssl = next(part for part in locked if part.file.startswith("libssl"))
    wheel = next(part for part in locked if part.file.startswith("cryptography-"))
    findings = [
        judge_support(f"Debian {SUITE}", LOCK.name, today),
        judge_support(f"Python {PYTHON_MINOR}", LOCK.name, today),
        judge_support(_name_openssl_series(libssl.specification.partition("=")[2]), libssl.specification, today),
    ]
    try:
        with tempfile.TemporaryDirectory() as directory:
            download_wheels([wheel.specification], wheel.architecture, Path(directory), resolve=False)
            libraries = list_embedded_libraries(next(Path(directory).iterdir()))
    except (subprocess.CalledProcessError, UnknownContentsError) as error:
        cause = str(error) if isinstance(error, UnknownContentsError) else "pip cannot download the wheel"
        return [*findings, Finding(Status.UNKNOWN, f"OpenSSL in {wheel.specification}", cause)]
    # The Rust crate of the same name is only a binding.
    version = next(library.version for library in libraries if library.package_url.startswith("pkg:generic/openssl"))
    return [*findings, judge_support(_name_openssl_series(version), wheel.specification, today)]


def check_debian_packages(locked: Sequence[LockedFile], architecture: str) -> list[Finding]:
    """Compare the locked Debian packages of one architecture with this machine's mirrors."""
    debs = (part for part in locked if part.architecture == architecture and part.file.endswith(".deb"))
    pinned = dict(part.specification.split("=") for part in debs)
    origin = f"{LOCK.name} ({architecture})"
    newest: dict[str, str] = {}
    try:
        for suite, packages in SUITE_DEBS.items():
            newest |= find_newest_versions(list(packages), suite=suite, architecture=architecture)
    except (UnavailableError, subprocess.TimeoutExpired) as error:
        return [Finding(Status.UNKNOWN, f"{len(pinned)} Debian packages in {origin}", " ".join(str(error).split()))]
    return judge_versions(origin, pinned, newest, _is_older_in_debian)


def check_python_packages(origin: str, requirements: Sequence[str]) -> list[Finding]:
    """Compare requirements of the form NAME==VERSION with the newest versions that pip would install."""
    pinned = {canonicalize_name(name): version for name, version in (line.split("==") for line in requirements)}
    options = ("--dry-run", "--ignore-installed", "--no-deps", "--no-build-isolation", "--disable-pip-version-check")
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--report=-", *options, *pinned]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    # If one of several indexes is unreachable, pip only logs its retries and selects from the others.
    errors = re.findall(r"^(?:ERROR|WARNING: Retrying).*", done.stderr, re.MULTILINE)
    if done.returncode or errors:
        cause = errors[0] if errors else done.stderr.strip()[-400:]
        return [Finding(Status.UNKNOWN, f"{len(pinned)} Python packages in {origin}", cause)]
    selected = (entry["metadata"] for entry in json.loads(done.stdout)["install"])
    newest = {canonicalize_name(metadata["name"]): metadata["version"] for metadata in selected}
    return judge_versions(origin, pinned, newest, lambda first, second: Version(first) < Version(second))


def main() -> int:
    """Run all checks and print the report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--machine-code-only",
        action="store_true",
        help="skip development tools and pure Python packages, some of which have a release every day",
    )
    options = parser.parse_args()
    locked = parse_lock(LOCK.read_text())
    findings = check_support(locked, datetime.now(UTC).date())
    for architecture in ARCHITECTURES:
        findings += check_debian_packages(locked, architecture)
    wheels = [part for part in locked if not part.file.endswith(".deb")]
    if options.machine_code_only:
        wheels = [part for part in wheels if "manylinux" in part.file]
    findings += check_python_packages(LOCK.name, sorted({part.specification for part in wheels}))
    if not options.machine_code_only:
        for path in sorted(ROOT.glob("packaging/*requirements.txt")):
            findings += check_python_packages(path.name, re.findall(r"^[\w.-]+==\S+", path.read_text(), re.MULTILINE))
    for finding in findings:
        if finding.detail:
            print(f"{finding.status:<13} {finding.subject}: {finding.detail}")
    counts = Counter(finding.status for finding in findings)
    print(", ".join(f"{status}: {counts[status]}" for status in Status))
    if counts[Status.OUTDATED]:
        print("To update, upgrade the packages in .venv, then run `make lock lock-parts`.")
    return choose_exit_code(findings)


def _name_openssl_series(version: str) -> str:
    return f"OpenSSL {'.'.join(version.split('.')[:2])}"


def _is_older_in_debian(first: str, second: str) -> bool:
    return subprocess.run(["dpkg", "--compare-versions", first, "lt", second], check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())
