"""The user's cache of downloaded programs: `~/.cache/node-agents/<platform>/<program>-v<version>/<binary>`.

A binary gets its name only when it is verified, complete and on disk. Commands that download the same release at the
same time replace each other's files with identical ones, so they need no lock.
"""

from __future__ import annotations

import argparse
import logging
import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from agents.errors import AccessError, SpecError, TransientError
from agents.host import strict_paths
from agents.host.local import LocalHost
from agents.host.os_errors import convert_os_error
from etcdmanager.etcd.binaries import PLATFORM, find_trust_problem, get_current_user
from etcdmanager.programs.releases import ETCD, Release, make_missing_error, parse_release_version
from etcdmanager.stored.backups.scratch_directory import blocking_scratch_directory

log = logging.getLogger(__name__)


def add_download_option(parser: argparse.ArgumentParser) -> None:
    """Add --download."""
    parser.add_argument(
        "--download",
        action="store_true",
        help="download and verify missing programs, and keep them in ~/.cache/node-agents for later commands",
    )


@dataclass(frozen=True, slots=True)
class ProgramCache:
    """The downloaded programs of one platform."""

    #: Selects the cache directory, the proxy and the mirror.
    environment: Mapping[str, str]
    platform: str = PLATFORM

    @property
    def directory(self) -> Path:
        """The directory that has one subdirectory for each release. It exists only after a download."""
        # The XDG specification says to ignore a relative path.
        base = Path(self.environment.get("XDG_CACHE_HOME", ""))
        if not base.is_absolute():
            # Unlike Path.home, os.path.expanduser does not raise an error if the home directory is unknown.
            base = Path(self.environment.get("HOME") or os.path.expanduser("~"), ".cache").absolute()  # noqa: PTH111
        return base / "node-agents" / self.platform

    @property
    def etcd_directories(self) -> tuple[str, ...]:
        """The directories in which `EtcdBinaryFinder` finds the downloaded versions of etcd."""
        return (str(self.directory),) if os.access(self.directory, os.R_OK | os.X_OK) else ()

    def list_binaries(self, program: str) -> dict[str, Path]:
        """Return the binary of each version of a program. Binaries that another user could have written are skipped."""
        found = {}
        for path in self.directory.glob(f"{program}-v*/{program}") if self.etcd_directories else ():
            if problem := find_trust_problem(LocalHost(), str(path), user=get_current_user()):
                log.warning("ignoring %s, because %s", path, problem)
            elif version := parse_release_version(path.parent.name.removeprefix(f"{program}-")):
                found[version] = path
        return found

    def find_etcd_tool(self, tool: str, version: str) -> str | None:
        """Return the command that runs etcdutl or etcdctl from the cache or PATH, or None if neither has it."""
        etcd = self.list_binaries(ETCD).get(version)
        if etcd is not None and strict_paths.exists(etcd.with_name(tool)):
            return str(etcd.with_name(tool))
        return tool if shutil.which(tool, path=self.environment.get("PATH")) else None

    def provide(self, missing: Sequence[Release], *, may_download: bool, purpose: str) -> dict[str, Path]:
        """Download the missing releases, and return the binary of each program.

        Raises:
            NotFoundError: If `may_download` is false or a release is not published. Nothing is downloaded then.
        """
        if not all(may_download and release.is_published for release in missing):
            raise make_missing_error(missing, purpose=purpose)
        return {release.program: self._install(release) for release in missing}

    def _install(self, release: Release) -> Path:
        from etcdmanager.programs.download import download_release

        target = self.directory / f"{release.program}-v{release.version}"
        with _translate_cache_errors(release, self.directory):
            # The mode of `mkdir` applies only to the last directory, and a umask such as 002 would make one untrusted.
            for directory in (self.directory.parent.parent, self.directory.parent):
                directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            with blocking_scratch_directory(self.directory) as work_dir:
                # The program itself comes last, so its tools are in place whenever it is found.
                for binary in download_release(release, work_dir, self.environment):
                    binary.chmod(0o755)
                    with binary.open("rb") as file:
                        os.fsync(file.fileno())
                    target.mkdir(mode=0o700, exist_ok=True)
                    binary.replace(target / binary.name)
        return target / release.program


@contextmanager
def _translate_cache_errors(release: Release, directory: Path) -> Iterator[None]:
    """Convert an OSError to an error that explains how to choose another cache directory."""
    try:
        yield
    except OSError as error:
        cause = convert_os_error(error, wanted=f"download {release} into", path=str(directory))
        # Any other error, such as a file in the place of a directory, does not go away on a retry.
        kind = type(cause) if isinstance(cause, AccessError | TransientError) else SpecError
        hint = "for --download, set XDG_CACHE_HOME to the absolute path of a writable directory with free space"
        raise kind(str(cause), code="download-cache", hint=hint) from error
