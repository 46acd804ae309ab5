"""Resources for distribution packages and APT sources.

The packages that the kubelet needs are applied as one `PackageSet`, because a transaction takes about as long for eight
packages as for one. If that fails, they are installed one at a time, as upstream always does.

A state is the abbreviation that dpkg-query(1) describes: the desired action, the status, and "R" if the package must be
reinstalled.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import assert_never

from agents.errors import (
    AccessError,
    AgentError,
    BusyError,
    ConflictError,
    NotFoundError,
    RefusedError,
    SpecError,
    TransientError,
    none_on_error,
)
from agents.host.locks import read_locks
from agents.host.protocol import CommandResult, Host
from agents.host.reading import list_names_if_exists, read_host_text, read_text_if_exists
from agents.waiting import no_delays, poll
from nodeup.resources.context import RunContext
from nodeup.resources.protocol import FollowUpError

log = logging.getLogger(__name__)

QUERY_DEADLINE = timedelta(seconds=30)
#: The timeout is generous because mirrors can be slow, and killing a transaction would leave packages half-configured.
INSTALL_DEADLINE = timedelta(minutes=20)
#: Maximum wait for another process to release the package database. unattended-upgrades can hold it for several minutes
#: at boot.
LOCK_DEADLINE = timedelta(minutes=10)
#: apt's own lock timeout, used if another process takes the lock between nodeup's check and the start of apt.
LOCK_TIMEOUT_SECONDS = 60
#: The lock files of the dpkg database. apt takes the first lock, and dpkg then takes the second.
DPKG_LOCKS = ("/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock")
APT_LISTS_LOCKS = ("/var/lib/apt/lists/lock",)
#: All locks that apt and dpkg take. apt waits only for the first one, and only since version 1.9.11. It fails
#: immediately if any other lock is held.
APT_LOCKS = (*DPKG_LOCKS, *APT_LISTS_LOCKS, "/var/cache/apt/archives/lock")
#: Maximum number of attempts to run a package command. An attempt fails if another process takes a lock after nodeup
#: has checked that the lock is free.
_MAX_ATTEMPTS = 3
#: The lock of the rpm database, at its location since Fedora 36 and at the older location. dnf also has a PID file
#: lock, which it waits for by itself.
RPM_LOCKS = ("/usr/lib/sysimage/rpm/.rpm.lock", "/var/lib/rpm/.rpm.lock")
APT_ENVIRONMENT = {"DEBIAN_FRONTEND": "noninteractive", "NEEDRESTART_SUSPEND": "1", "APT_LISTCHANGES_FRONTEND": "none"}
#: dpkg records each change in a numbered file here until it exits. apt refuses to work while such a file exists.
_DPKG_JOURNAL = "/var/lib/dpkg/updates"
DPKG_CONFIGURE = ("dpkg", "--force-confdef", "--force-confold", "--configure", "-a")
_KEEP_CONFIGURATION = ("-o", "Dpkg::Options::=--force-confdef", "-o", "Dpkg::Options::=--force-confold")
_APT = ("apt-get", "-o", f"DPkg::Lock::Timeout={LOCK_TIMEOUT_SECONDS}", *_KEEP_CONFIGURATION)
#: apt and debconf fail without these, and a new volume at /var/log or /var/cache hides them.
_APT_DIRECTORIES = ("/var/log/apt", "/var/cache/apt", "/var/cache/debconf")
#: Without --no-remove, apt would resolve a dependency that it cannot install by removing the package that needs it.
_APT_REPAIR = (*_APT, "install", "--yes", "--no-install-recommends", "--no-remove", "--fix-broken")
#: The names that count as installed until the next boot, one on each line. The package manager has accepted them but
#: does not list them: another requested package has replaced them, or they are patterns, groups, files or removals.
_ACCEPTED_NAMES = "/run/node-agents/packages-accepted"

#: Half-installed, unpacked, half-configured, awaiting triggers, and with pending triggers.
_UNFINISHED_STATUSES = frozenset("HUFWt")
#: Selected for removal or purging, and stopped in prerm (half-configured) or after it (half-installed).
_HALF_REMOVED = frozenset({"rF", "rH", "pF", "pH"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Package:
    """A package that must be installed and configured, in any version that the distribution provides."""

    name: str
    #: The plan's `PackageSet`, whose members this package may replace. Only the engine sets this field.
    after: tuple[str, ...] = field(default=(), compare=False)
    #: True if upstream does not install the package on this node. A boot does not wait for a lock on its behalf.
    is_extra: bool = field(default=False, compare=False)

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return f"package:{self.name}"

    def read(self, host: Host, context: RunContext) -> Package | None:
        """Return this resource if the package is installed and configured, and None otherwise."""
        return self if PackageSet(names=(self.name,)).read(host, context) == PackageSet(names=(self.name,)) else None

    def apply(self, host: Host, context: RunContext, actual: Package | None) -> None:
        """Install the package. The engine calls this method only for the packages that the kubelet does not need."""
        if self.is_extra and (holder := find_lock_holder(host, (*APT_LOCKS, *RPM_LOCKS))) is not None:
            raise BusyError(f"cannot install {self.name} yet: {holder} holds {holder.path}", code="packages-locked")
        manager = _select_package_manager(context)
        present = manager.installed(host, self.after) if self.after else ()
        manager.install(host, context, (self.name,))
        _accept_unlisted((self.name, *present), manager, host)


@dataclass(frozen=True, slots=True, kw_only=True)
class PackageSet:
    """The packages of a plan that the kubelet needs. `nodeup.engine.graph` creates it, and planners never do."""

    #: The package names, sorted.
    names: tuple[str, ...]

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return "packages:all"

    def read(self, host: Host, context: RunContext) -> PackageSet | None:
        """Return the subset of the packages that is installed and configured, or None if commands cannot run."""
        try:
            installed = _select_package_manager(context).installed(host, self.names)
        except RefusedError:
            return None
        accepted = set(self.names).intersection(read_text_if_exists(host, _ACCEPTED_NAMES).splitlines())
        return replace(self, names=tuple(sorted({*installed, *accepted})))

    def apply(self, host: Host, context: RunContext, actual: PackageSet | None) -> None:
        """Finish an interrupted run of the package manager, and install the missing packages."""
        missing = tuple(name for name in self.names if actual is None or name not in actual.names)
        manager = _select_package_manager(context)
        if not missing:
            manager.try_repair(host, context)
            return
        try:
            manager.install(host, context, missing)
        except TransientError as error:
            # If every package is unpacked, separate transactions would only repeat the script that has failed.
            if len(missing) == 1 or isinstance(error, FollowUpError):
                raise
            log.warning("cannot install the packages together, so installing one at a time: %s", error)
            _install_one_at_a_time(missing, manager, host, context)
        _accept_unlisted(self.names, manager, host)


@dataclass(frozen=True, slots=True, kw_only=True)
class AptSource:
    """An APT repository and its signing key."""

    name: str
    keyring_url: str
    #: Lines of the sources list, without newlines.
    sources: tuple[str, ...]

    @property
    def id(self) -> str:
        """The unique id of the resource."""
        return f"apt-source:{self.name}"

    @property
    def keyring_path(self) -> str:
        """The path of the ASCII-armored signing key. apt requires the .asc suffix for armored keys."""
        return f"/etc/apt/keyrings/{self.name}.asc"

    @property
    def list_path(self) -> str:
        """The path of the sources list file."""
        return f"/etc/apt/sources.list.d/{self.name}.list"

    def read(self, host: Host, context: RunContext) -> AptSource | None:
        """Return this resource if the key exists and the list has exactly these sources, signed by that key."""
        listed = none_on_error(NotFoundError, lambda: read_host_text(host, self.list_path))
        keyrings = [path for path in (self.keyring_path, self._binary_keyring_path) if host.stat(path) is not None]
        return self if any(listed == self._render_sources_list(path) for path in keyrings) else None

    def apply(self, host: Host, context: RunContext, actual: AptSource | None) -> None:
        """Download the key, trust it for these sources only (signed-by), write the list and update the index.

        Upstream uses apt-key, which trusts a key for all sources and was removed in Debian 13.
        """
        key = host.read(context.assets.fetch((self.keyring_url,), None))
        path = self.keyring_path if b"-----BEGIN PGP" in key else self._binary_keyring_path
        host.write(path, key, mode=0o644)
        host.write(self.list_path, self._render_sources_list(path).encode(), mode=0o644)
        update = _run_apt(["apt-get", "update"], host, context)
        if not update.ok:
            # Only warn, because `apt-get update` may have failed for an unrelated repository. If a package from this
            # repository is then missing, the package step retries the update and reports the error.
            log.warning("%s", update.failure_message)

    @property
    def _binary_keyring_path(self) -> str:
        return f"/etc/apt/keyrings/{self.name}.gpg"

    def _render_sources_list(self, keyring: str) -> str:
        return "".join(f"{add_signed_by(line, keyring)}\n" for line in self.sources)


def add_signed_by(line: str, keyring: str) -> str:
    """Restrict a sources list line to `keyring`. Comments and lines that already name a key are unchanged."""
    parts = line.split(maxsplit=1)
    if len(parts) < 2 or parts[0] not in {"deb", "deb-src"} or "signed-by=" in line:
        return line
    if parts[1].startswith("["):
        return f"{parts[0]} [signed-by={keyring} {parts[1][1:].lstrip()}"
    return f"{parts[0]} [signed-by={keyring}] {parts[1]}"


def await_locks(paths: tuple[str, ...], host: Host, context: RunContext) -> None:
    """Wait until none of the lock files is held.

    Raises:
        BusyError: If a lock is still held after `LOCK_DEADLINE`. The message names the holder.
    """

    def describe_holder() -> str:
        holder = find_lock_holder(host, paths)
        return "" if holder is None else f"{holder} holds {holder.path}"

    hint = (
        "the lock is normally released without intervention; if it is not, "
        "run `systemctl stop unattended-upgrades apt-daily`"
    )
    problem = context.wait(describe_holder, reason="the package database lock", hint=hint, limit=LOCK_DEADLINE)
    if problem:
        minutes = int(LOCK_DEADLINE.total_seconds() // 60)
        raise BusyError(
            f"cannot install packages: timed out after {minutes} minutes waiting for a lock: {problem}",
            code="packages-locked",
            hint=hint,
        )


class _Apt:
    """The package manager of Debian-based distributions, using dpkg and apt-get."""

    def installed(self, host: Host, names: Sequence[str]) -> tuple[str, ...]:
        """Return the sorted subset of `names` that is installed and configured."""
        # Exit code 1 means that some packages are unknown. The known ones are still listed.
        result = host.run(
            ["dpkg-query", "--show", "--showformat=${Package}\t${db:Status-Abbrev}\n", *names], timeout=QUERY_DEADLINE
        )
        if result.exit_code not in {0, 1}:
            raise TransientError(f"dpkg-query exited with {result.exit_code}: {result.stderr.strip()}")
        states = dict(line.split("\t", 1) for line in result.stdout.splitlines() if "\t" in line)
        found = {name for name in names if is_configured(states.get(name, ""))}
        missing = set(names) - found
        return tuple(sorted(found | (self._find_indirectly_installed(host, missing) if missing else set())))

    def _find_indirectly_installed(self, host: Host, names: set[str]) -> set[str]:
        """Return the requested names that are installed even though no package has exactly that name.

        Such a name includes a version or architecture, or is provided by another package. For example, apt installs
        libaio1t64 for libaio1. Without this check, every run would try to install libaio1 again.
        """
        output_format = "--showformat=${Package}\t${db:Status-Abbrev}\t${Version}\t${Architecture}\t${Provides}\n"
        available: set[str] = set()
        for line in host.run(["dpkg-query", "--show", output_format], timeout=QUERY_DEADLINE).stdout.splitlines():
            name, state, version, architecture, provides = (*line.split("\t"), "", "", "", "")[:5]
            if is_configured(state):
                available |= {
                    f"{name}={version}",
                    f"{name}:{architecture}",
                    *(part.split()[0] for part in provides.split(",") if part.strip()),
                }
        return names & available

    def install(self, host: Host, context: RunContext, names: Sequence[str]) -> None:
        """Install `names` in one transaction, after waiting for the package database lock."""
        repair_failure = _finish_dpkg_run(host, context)
        result, update_failure = _apt_install(names, host, context)
        # apt's exit code is not enough. It fails for an unrelated broken package, and accepts a half-unpacked one.
        if missing := sorted(set(names) - set(self.installed(host, names))):
            after = f"{repair_failure}; and then " if repair_failure else ""
            states = {name.partition(":")[0]: state for name, state in _read_unfinished(host).items()}
            if not result.ok and all(states.get(name) in {"iF", "iU"} for name in missing):
                raise FollowUpError(f"{after}{update_failure}{result.failure_message}", code="packages")
            _raise_if_failed(result, host, APT_LOCKS, after=after + update_failure)
            if repair_failure:
                raise TransientError(f"cannot install {', '.join(missing)}: {repair_failure}", code="packages")

    def try_repair(self, host: Host, context: RunContext) -> None:
        """Finish an interrupted run, if there is one. A failure is only logged, because upstream would go ahead."""
        try:
            has_journal = any(name.isdigit() for name in list_names_if_exists(host, _DPKG_JOURNAL))
            # If a process holds a lock, the run is still in progress.
            if (has_journal or _read_unfinished(host)) and find_lock_holder(host, APT_LOCKS) is None:
                _finish_dpkg_run(host, context)
        except AgentError as error:
            log.warning("cannot finish an interrupted dpkg run: %s", error)


class _Dnf:
    """The package manager of RPM-based distributions, using rpm with dnf or yum."""

    def installed(self, host: Host, names: Sequence[str]) -> tuple[str, ...]:
        result = host.run(["rpm", "-q", "--queryformat", "%{NAME}\n", *names], timeout=QUERY_DEADLINE)
        found = {line.strip() for line in result.stdout.splitlines()}
        return tuple(sorted(name for name in names if name in found or self._is_indirectly_installed(host, name)))

    def _is_indirectly_installed(self, host: Host, name: str) -> bool:
        """Return True if `name` is an installed package with a version, or is provided by an installed package.

        For example, dnf installs iptables-nft for iptables.
        """
        return any(
            host.run(["rpm", "-q", *query_options, name], timeout=QUERY_DEADLINE).ok
            for query_options in ((), ("--whatprovides",))
        )

    def install(self, host: Host, context: RunContext, names: Sequence[str]) -> None:
        await_locks(RPM_LOCKS, host, context)
        # Amazon Linux 2 has only yum, which does not support weak dependencies.
        only_yum = host.stat("/usr/bin/dnf") is None and host.stat("/usr/bin/yum") is not None
        program = ["yum", "install", "-y"] if only_yum else ["dnf", "install", "-y", "--setopt=install_weak_deps=False"]
        _raise_if_failed(host.run([*program, *names], timeout=INSTALL_DEADLINE), host, RPM_LOCKS)

    def try_repair(self, host: Host, context: RunContext) -> None:
        """Do nothing. rpm records a package only after unpacking it, so a half-unpacked package counts as missing."""


def is_configured(state: str) -> bool:
    """Return True if a package is completely installed."""
    return state[1:].strip() == "i"


@dataclass(frozen=True, slots=True, kw_only=True)
class FileLockHolder:
    """A process that holds a write lock on a file."""

    pid: int
    #: The truncated command line of the process. Empty if the process has exited.
    command: str
    path: str

    def __str__(self) -> str:
        """Return a description such as "unattended-upgrade --download (process 4711)"."""
        return f"{self.command or 'a process that has since exited'} (process {self.pid})"


def find_lock_holder(host: Host, paths: tuple[str, ...]) -> FileLockHolder | None:
    """Return the holder of the first write-locked file in `paths`, or None if no holder can be found."""
    locks = [lock for lock in read_locks(host) if lock.is_exclusive]
    for path in paths:
        stat = host.stat(path)
        if stat is None:
            continue
        for lock in locks:
            # On btrfs and overlayfs, /proc/locks and stat report different devices. In that case, check that the
            # process has the file open.
            if lock.inode == stat.inode and (lock.device == stat.device or _has_file_open(host, lock.pid, path)):
                return FileLockHolder(pid=lock.pid, command=_read_command_line(host, lock.pid), path=path)
    return None


def _run_apt(argv: Sequence[str], host: Host, context: RunContext) -> CommandResult:
    """Run apt or dpkg once their locks are free, and retry if another process took a lock first.

    Raises:
        BusyError: If a lock is not released in time.
    """
    for directory in _APT_DIRECTORIES:
        if host.stat(directory) is None:
            host.make_directory(directory, mode=0o755)

    def run() -> CommandResult:
        await_locks(APT_LOCKS, host, context)
        return host.run(argv, timeout=INSTALL_DEADLINE, environment=APT_ENVIRONMENT)

    return poll(
        run,
        until=lambda result: result.ok or find_lock_holder(host, APT_LOCKS) is None,
        delays=no_delays(attempts=_MAX_ATTEMPTS),
    )


def _install_one_at_a_time(names: Sequence[str], manager: _Apt | _Dnf, host: Host, context: RunContext) -> None:
    """Install each package by itself. Two may conflict, and one may add the repository that has another."""
    errors: dict[str, TransientError] = {}
    for name in names:
        try:
            manager.install(host, context, (name,))
        except TransientError as error:
            errors[name] = error
    if len(errors) == len(names):
        raise min(errors.values(), key=lambda error: isinstance(error, FollowUpError))
    if errors:
        _install_one_at_a_time(tuple(errors), manager, host, context)


def _accept_unlisted(names: Sequence[str], manager: _Apt | _Dnf, host: Host) -> None:
    """Record the names that are not listed after their installation. Upstream trusts the exit code and goes ahead."""
    accepted = set(read_text_if_exists(host, _ACCEPTED_NAMES).splitlines())
    if unlisted := set(names) - accepted - set(manager.installed(host, names)):
        log.warning(
            "the package manager succeeded but does not list %s; check whether the requested packages conflict",
            ", ".join(sorted(unlisted)),
        )
        host.write(_ACCEPTED_NAMES, "".join(f"{name}\n" for name in sorted(accepted | unlisted)).encode(), mode=0o644)


def _finish_dpkg_run(host: Host, context: RunContext) -> str:
    """Finish whatever dpkg has left unfinished. Log and return a description of what remains, or return ""."""
    # This also merges dpkg's journal, which can remain although every package is complete.
    _run_apt(DPKG_CONFIGURE, host, context)
    if half_removed := [name for name, state in _read_unfinished(host).items() if state in _HALF_REMOVED]:
        _run_apt(["dpkg", "--remove", *half_removed], host, context)
    if not (states := _read_unfinished(host)):
        return ""
    _run_apt(["apt-get", "update"], host, context)
    # apt adds the missing dependencies of other packages only if no package is named. Either repair can need the other.
    for reinstalls in (True, False, True):
        names = _select_half_unpacked(states) if reinstalls else []
        if reinstalls and not names:
            continue
        result = _run_apt([*_APT_REPAIR, "--reinstall", *names], host, context)
        if held := [name for name in names if states[name].startswith("h")]:
            _run_apt(["apt-mark", "hold", *held], host, context)  # Reinstalling a package lifts its hold.
        if not (states := _read_unfinished(host)):
            return ""
    failure = f"cannot repair the partially installed packages {', '.join(states)}: {result.output_tail}"
    log.warning("%s", failure)
    return failure


def _read_unfinished(host: Host) -> dict[str, str]:
    """Return the state of each package that dpkg has not finished."""
    argv = ["dpkg-query", "--show", "--showformat=${binary:Package}\t${db:Status-Abbrev}\n"]
    rows = (line.strip().partition("\t") for line in host.run(argv, timeout=QUERY_DEADLINE).stdout.splitlines())
    return {name: state for name, _, state in rows if state[1:2] in _UNFINISHED_STATUSES or state.endswith("R")}


def _apt_install(arguments: Sequence[str], host: Host, context: RunContext) -> tuple[CommandResult, str]:
    """Run `apt-get install`. If it fails, update the package lists and retry once.

    Return the command's result and a message prefix that describes a failed update, or "" if no update failed.
    """
    argv = [*_APT, "install", "--yes", "--no-install-recommends", *arguments]
    result = _run_apt(argv, host, context)
    if result.ok or find_lock_holder(host, APT_LOCKS) is not None:
        return result, ""
    # apt reports the cause only as free text. Usually the package lists are missing or outdated. Updating them before
    # every install would cost 30 s on a slow mirror.
    update = _run_apt(["apt-get", "update"], host, context)
    # The update fails if any one source is unreachable, but it still fetches the other lists, so retry anyway.
    after = "" if update.ok else f"{update.failure_message}; and then "
    return _run_apt(argv, host, context), after


def _select_package_manager(context: RunContext) -> _Apt | _Dnf:
    from agents.host.distribution import DistributionFamily

    match context.distribution.family:
        case DistributionFamily.DEB:
            return _Apt()
        case DistributionFamily.RPM:
            return _Dnf()
        case DistributionFamily.FLATCAR | DistributionFamily.CONTAINEROS:
            raise SpecError(f"cannot install packages: {context.distribution.id} has no package manager")
        case unexpected:
            assert_never(unexpected)


def _raise_if_failed(result: CommandResult, host: Host, locks: tuple[str, ...], *, after: str = "") -> None:
    """Raise TransientError if the command failed, with its output and the current lock holder, if any.

    `after` is a message prefix that describes an earlier failure.
    """
    if result.ok:
        return
    holder = find_lock_holder(host, locks)
    reason = "" if holder is None else f"; {holder} holds {holder.path}"
    raise TransientError(f"{after}{result.failure_message}{reason}", code="packages")


def _select_half_unpacked(states: Mapping[str, str]) -> list[str]:
    """Return the packages that may lack files, and that dpkg refuses to configure until they are unpacked again."""
    return [
        name for name, state in states.items() if state not in _HALF_REMOVED and (state[1] == "H" or state[-1] == "R")
    ]


def _has_file_open(host: Host, pid: int, path: str) -> bool:
    directory = f"/proc/{pid}/fd"
    try:
        names = host.list(directory)
    except NotFoundError, AccessError, ConflictError:
        return False
    return any(
        stat is not None and stat.target == path for stat in (host.stat(f"{directory}/{name}") for name in names)
    )


def _read_command_line(host: Host, pid: int) -> str:
    try:
        argv = filter(None, read_host_text(host, f"/proc/{pid}/cmdline").split("\0"))
        return " ".join(argv)[:80] or read_host_text(host, f"/proc/{pid}/comm").strip()
    except NotFoundError, AccessError:
        return ""
