"""Find the etcd binaries that are installed on this machine and safe to execute, and select one for a version.

Directory names are not trusted, because kops mounts the newest patch of a minor release under the names of all earlier
patches. The version therefore comes from `etcd --version`.

That executes the binary, so binaries that another user could have planted or can modify are skipped. Upstream
etcd-manager searches /tmp for etcd, and subcommands run as root. Without this check, any user who created
`/tmp/etcd-v3.5.9/etcd` first could run code as root. The check covers only ownership and permissions, not the content.
"""

from __future__ import annotations

import os
import posixpath
import pwd
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from agents.errors import AccessError, NotFoundError, SpecError
from agents.host.protocol import FileKind, FileStat, Host
from agents.host.reading import list_names_if_exists
from agents.values.versions import Version
from etcdmanager.etcd.features import satisfies_version

#: Maps machine architectures to the GOARCH names used in etcd's release archives.
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
#: This machine's operating system and architecture as Go names them, such as "linux-amd64" or "darwin-arm64".
PLATFORM = f"{os.uname().sysname.lower()}-{_ARCHITECTURES.get(os.uname().machine, os.uname().machine)}"
_RELEASE_SUFFIX = f"-{PLATFORM}"
_UPSTREAM_BASE_DIRS = ("/opt", "/tmp")  # noqa: S108 - upstream etcd-manager searches these directories
#: Directory templates that upstream etcd-manager searches for a given version. The `usr/local/bin` variant is the
#: location of etcd in the image that kops mounts. The variant with an architecture suffix is the directory that a
#: release archive unpacks to.
UPSTREAM_SEARCH_PATHS = tuple(
    place
    for base in _UPSTREAM_BASE_DIRS
    for place in (
        f"{base}/etcd-v{{version}}",
        f"{base}/etcd-v{{version}}/usr/local/bin",
        f"{base}/etcd-v{{version}}{_RELEASE_SUFFIX}",
    )
)
_CONFIGURED_SEARCH_PATHS = (
    "{directory}/etcd-v{version}",
    f"{{directory}}/etcd-v{{version}}{_RELEASE_SUFFIX}",
    "{directory}/{version}",
    "{directory}",
)
_VERSION_QUERY_TIMEOUT = timedelta(seconds=15)

#: World-writable directories, in which any user can create files. On macOS, the first two are links to the last two.
_WORLD_WRITABLE_DIRECTORIES = ("/tmp/", "/var/tmp/", "/dev/shm/", "/private/tmp/", "/private/var/tmp/")  # noqa: S108
_ROOT = "root"
_WRITABLE_BY_OTHERS = 0o022
_STICKY = 0o1000
#: Maximum number of symlinks to follow in one path, the same limit as in Linux.
_MAX_SYMLINKS = 40


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdBinaries:
    """An etcd binary and its tools. `version` is the version that the binary reports. A missing tool is None."""

    version: Version
    directory: str
    etcd: str
    etcdctl: str | None
    etcdutl: str | None


class EtcdBinaryFinder:
    """Finds etcd binaries on a machine and caches their versions. A binary is queried again if its file changes."""

    def __init__(self, host: Host, directories: Sequence[str]) -> None:
        self._host = host
        self._user = get_current_user()
        self._directories = tuple(directories)
        self._version_cache: dict[tuple[str, int, int], Version | None] = {}

    def find(self, wanted: str) -> EtcdBinaries:
        """Return the etcd binaries to run for the desired version.

        An exact match is preferred and ends the search. Otherwise the newest installed patch of the same minor release
        is used, because that is what kops mounts. A different minor release is never used.

        Raises:
            NotFoundError: If no suitable binary exists. The message lists the versions found and their directories.
        """
        version = Version.parse(wanted)
        candidates: list[EtcdBinaries] = []
        for place in self._list_search_directories(version):
            binaries = self._inspect_directory(place, {})
            if binaries is not None and binaries.version == version:
                return binaries
            candidates += [] if binaries is None else [binaries]
        # The leader chooses versions from the list that the `find_all` method returns, so this method must be able to
        # locate every binary in that list.
        newer = [binaries for binaries in candidates if satisfies_version(binaries.version, version)]
        newer = newer or [binaries for binaries in self.find_all() if satisfies_version(binaries.version, version)]
        if newer:
            return max(newer, key=lambda binaries: binaries.version)
        available = ", ".join(f"{binaries.version} in {binaries.directory}" for binaries in candidates) or "none"
        problems = {
            self._find_binary_trust_problem(f"{place}/etcd") for place in self._list_search_directories(version)
        }
        skipped = "; ".join(sorted(filter(None, problems)))
        raise NotFoundError(
            f"etcd binary for version {version} not found: found {available}"
            + (f"; skipped untrusted binaries because {skipped}" if skipped else ""),
            code="etcd-binary-missing",
            hint=f"install etcd, etcdctl and etcdutl in /opt/etcd-v{version}, or pass their directory with --binaries",
        )

    def find_all(self) -> tuple[EtcdBinaries, ...]:
        """Return every etcd in the default and configured directories, newest first, one entry per directory."""
        places = [*self._list_configured_directories(), *self._list_version_directories("/opt")]
        seen: dict[str, FileStat] = {}
        found = {item.directory: item for place in places if (item := self._inspect_directory(place, seen))}
        return tuple(sorted(found.values(), key=lambda item: (item.version, item.directory), reverse=True))

    def _list_search_directories(self, version: Version) -> Iterable[str]:
        for directory in self._directories:
            for place in _CONFIGURED_SEARCH_PATHS:
                yield place.format(directory=directory.rstrip("/"), version=version)
        for place in UPSTREAM_SEARCH_PATHS:
            yield place.format(version=version)

    def _list_configured_directories(self) -> Iterable[str]:
        for directory in self._directories:
            yield directory.rstrip("/")
            yield from self._list_version_directories(directory.rstrip("/"))

    def _list_version_directories(self, directory: str) -> Iterable[str]:
        for name in list_names_if_exists(self._host, directory):
            if re.fullmatch(rf"(etcd-v)?\d+\.\d+\.\d+({re.escape(_RELEASE_SUFFIX)})?", name):
                yield f"{directory}/{name}"
                yield f"{directory}/{name}/usr/local/bin"

    def _inspect_directory(self, directory: str, seen: dict[str, FileStat]) -> EtcdBinaries | None:
        etcd = f"{directory}/etcd"
        version = self._get_cached_version(etcd) if self._find_trusted_file(etcd, seen) else None
        if version is None:
            return None
        return EtcdBinaries(
            version=version,
            directory=directory,
            etcd=etcd,
            etcdctl=self._find_trusted_file(f"{directory}/etcdctl", seen),
            etcdutl=self._find_trusted_file(f"{directory}/etcdutl", seen),
        )

    def _find_trusted_file(self, path: str, seen: dict[str, FileStat]) -> str | None:
        stat = self._host.stat(path)
        is_file = stat is not None and stat.kind in {FileKind.FILE, FileKind.SYMLINK}
        return path if is_file and not find_trust_problem(self._host, path, user=self._user, seen=seen) else None

    def _find_binary_trust_problem(self, path: str) -> str:
        return find_trust_problem(self._host, path, user=self._user) if self._host.stat(path) is not None else ""

    def _get_cached_version(self, etcd: str) -> Version | None:
        stat = self._host.stat(etcd)
        if stat is None:
            return None
        key = (etcd, stat.inode, stat.mtime_ns)
        if key not in self._version_cache:
            self._version_cache[key] = self._query_version(etcd)
        return self._version_cache[key]

    def _query_version(self, etcd: str) -> Version | None:
        try:
            result = self._host.run([etcd, "--version"], timeout=_VERSION_QUERY_TIMEOUT)
            match = re.search(r"etcd Version:\s*(\S+)", result.stdout)
            return Version.parse(match[1]) if match and result.ok else None
        except AccessError, NotFoundError, SpecError:
            # An AccessError is expected for a binary in a noexec /tmp. It must not end the search.
            return None


def get_current_user() -> str:
    """Return the effective user in the format of `FileStat.owner`: the user name, or the UID as a string."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def find_trust_problem(host: Host, path: str, *, user: str, seen: dict[str, FileStat] | None = None) -> str:
    """Return the reason why `user` must not execute `path`, or "" if the file is trusted or does not exist.

    Root executes only files that root owns. Two more rules apply to a path inside a world-writable directory such as
    /tmp. Every path component from that directory down, including symlinks, must be owned by root or by `user`. Each of
    those directories must either not be writable by others or have the sticky bit, which stops other users from
    replacing its entries.

    Calls that share the dictionary `seen` read each path component only once.
    """
    resolved = "/"
    remaining = _split_path(path)
    links = 0
    stat: FileStat | None = None
    seen = {} if seen is None else seen
    while remaining:
        name = remaining.pop(0)
        if name == "..":
            resolved = posixpath.dirname(resolved)
            continue
        current = posixpath.join(resolved, name)
        stat = seen.get(current) or host.stat(current)
        if stat is None:
            return ""
        seen[current] = stat
        if problem := _check_path_component(stat, current, user, is_shared=_is_in_shared_directory(current)):
            return problem
        if stat.kind is not FileKind.SYMLINK:
            resolved = current
            continue
        links += 1
        if links > _MAX_SYMLINKS:
            return f"{path} has too many levels of symbolic links"
        target = stat.target or ""
        resolved = "/" if target.startswith("/") else resolved
        remaining = [*_split_path(target), *remaining]
    # Root executes only files that root owns, even outside the world-writable directories.
    return _check_path_component(stat, resolved, user, is_shared=user == _ROOT) if stat is not None else ""


def _split_path(path: str) -> list[str]:
    return [name for name in path.split("/") if name not in {"", "."}]


def _is_in_shared_directory(path: str) -> bool:
    return f"{path}/".startswith(_WORLD_WRITABLE_DIRECTORIES)


def _check_path_component(stat: FileStat, path: str, user: str, *, is_shared: bool) -> str:
    """Return the reason why one directory, symlink or file on the path is untrusted, or "" if it is trusted."""
    if not is_shared:
        return ""
    if stat.owner not in {_ROOT, user}:
        return f"{path} is owned by {stat.owner}"
    # The kernel ignores the mode of a symlink.
    if (
        stat.kind is not FileKind.SYMLINK
        and stat.mode & _WRITABLE_BY_OTHERS
        and not (stat.kind is FileKind.DIRECTORY and stat.mode & _STICKY)
    ):
        return f"{path} is writable by other users"
    return ""
