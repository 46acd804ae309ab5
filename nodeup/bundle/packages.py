"""Download distribution packages for a bundle, and install the missing ones on an air-gapped node."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

from agents.errors import NotFoundError, SpecError, TransientError
from agents.host.os_errors import translate_os_errors
from agents.host.protocol import Host
from nodeup.resources.package import APT_ENVIRONMENT, DPKG_CONFIGURE

_QUERY_TIMEOUT = timedelta(seconds=60)
_DOWNLOAD_TIMEOUT = timedelta(minutes=20)
_APT = (
    "apt-get",
    "-o",
    "DPkg::Lock::Timeout=300",
    "-o",
    "Dpkg::Options::=--force-confdef",
    "-o",
    "Dpkg::Options::=--force-confold",
)
#: `--no-remove` makes apt fail instead of removing an installed package.
_INSTALL = ("install", "--yes", "--no-install-recommends", "--no-remove")
#: `--no-download` cannot be used instead, because it also keeps apt from reading local files.
_NO_REPOSITORIES = ("-oDir::Etc::SourceList=/dev/null", "-oDir::Etc::SourceParts=/dev/null")


def download_packages(host: Host, names: Sequence[str], directory: Path) -> tuple[Path, ...]:
    """Download packages and all of their dependencies for this machine's distribution, and return the .deb files.

    `directory` is created if it does not exist.

    Raises:
        NotFoundError: If the machine does not have apt.
        TransientError: If the download fails.
    """
    archives = directory / "archives"
    status = directory / "status"
    with translate_os_errors("make", str(directory)):
        (archives / "partial").mkdir(parents=True, exist_ok=True)
        status.touch()
        # Delete the files of an earlier bundle. They may be other versions of the same packages, which cannot be
        # installed together.
        for old_file in archives.glob("*.deb"):
            old_file.unlink()
    # Use an empty dpkg status file, so that apt resolves dependencies for a machine with nothing installed. Following
    # every "Depends" instead would pull in all alternatives, which conflict.
    options = [
        f"-oDir::State::status={status}",
        f"-oDir::Cache::archives={archives}",
        "-oDebug::NoLocking=1",
        "-oAPT::Sandbox::User=",
    ]
    _run_package_command(host, ["apt-get", "-q", *options, *_INSTALL, "--download-only", *names], _DOWNLOAD_TIMEOUT)
    return tuple(sorted(archives.glob("*.deb")))


def install_packages(host: Host, missing: Sequence[str], files: Sequence[str]) -> None:
    """Install missing packages from a bundle's files, in one transaction and without contacting a repository.

    A file is used only if its package is missing or half-installed, so a bundle never replaces a working version.

    Raises:
        SpecError: If packages are missing and the bundle has none. The message lists the missing packages.
    """
    if not missing:
        return
    if not files:
        raise SpecError(
            f"packages {', '.join(missing)} are not installed on this machine, and the bundle contains no packages",
            code="bundle-packages",
            hint="install them, or create the bundle with --with-packages on a machine that runs the same distribution",
        )
    names = {
        file: _run_package_command(host, ["dpkg-deb", "--field", file, "Package"], _QUERY_TIMEOUT).strip()
        for file in files
    }
    # Finish an interrupted run. The packages that dpkg cannot configure are then installed again from the bundle.
    host.run(DPKG_CONFIGURE, timeout=_DOWNLOAD_TIMEOUT, environment=APT_ENVIRONMENT)
    query = host.run(["dpkg-query", "--show", "--showformat=${Package}\t${db:Status-Abbrev}\n"], timeout=_QUERY_TIMEOUT)
    # The second letter is the status: installed (i), absent (n), only configuration files (c), or a state in between.
    statuses = {name: state[1:2] for name, state in (line.split("\t") for line in query.stdout.splitlines())}
    to_install = [file for file in files if statuses.get(names[file]) != "i"]
    if unfinished := [file for file in to_install if statuses.get(names[file], "n") not in "nc"]:
        _run_package_command(host, ["dpkg", "--unpack", *unfinished], _DOWNLOAD_TIMEOUT)
    _run_package_command(host, [*_APT, *_NO_REPOSITORIES, *_INSTALL, "--fix-broken", *to_install], _DOWNLOAD_TIMEOUT)


def _run_package_command(host: Host, argv: Sequence[str], timeout: timedelta) -> str:
    try:
        result = host.run(argv, timeout=timeout, environment=APT_ENVIRONMENT)
    except NotFoundError as error:
        raise NotFoundError(
            f"{argv[0]} not found on this machine; packages can be bundled only on Debian and Ubuntu"
        ) from error
    if not result.ok:
        raise TransientError(result.failure_message, code="packages")
    return result.stdout
