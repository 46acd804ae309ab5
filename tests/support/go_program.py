"""Run upstream etcd-manager processes in one group with this project's managers.

The upstream binary is not part of this project. GO_ETCD_MANAGER must name an unmodified build.

Its hard-coded paths determine how it is run. Without a volume provider, it reads its ID from `<data-dir>/myid`, finds
peers in /tmp/discovery, and searches for etcd below /opt. The whole machine shares /tmp/discovery, so only one group
runs at a time. As in kops' pod, the manager has its own /opt, and killing the manager also kills its etcd.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import psutil
import pytest

from agents.codec.documents import as_mapping
from tests.support.etcd_binaries import etcd_binaries
from tests.support.managers import CLUSTER, NAMES, ManagerGroup, ManagerProcess, manager_group

MANAGER = "GO_ETCD_MANAGER"
CTL = "GO_ETCD_MANAGER_CTL"
DISCOVERY = Path("/tmp/discovery")
_LOCK = Path("/tmp/go-etcd-manager-tests.lock")
#: Upstream restores any 3.5 backup with the newest 3.5 release that it knows.
RESTORES_WITH = "3.5.30"
#: Seconds between backups, and between polls of /tmp/discovery. They are short because tests wait for both.
BACKUP_INTERVAL = 20
DISCOVERY_INTERVAL = 5
_WITH_OWN_OPT = ("unshare", "--mount", "--map-root-user", "sh", "-c", 'mount --bind "$0" /opt && exec "$@"')


def require_upstream_binary(variable: str) -> str:
    """Return the binary that an environment variable names, or skip the test if there is none."""
    named = os.environ.get(variable, "")
    if not named:
        pytest.skip(
            f"set {variable} to the upstream binary (etcd-manager or etcd-manager-ctl), "
            "which is not part of this project"
        )
    if not os.access(named, os.X_OK):
        pytest.skip(f"{variable}={named} is not an executable file")
    return named


@dataclass(slots=True, kw_only=True)
class MixedGroup:
    """A manager group in which some members run upstream etcd-manager. `group` handles everything else."""

    group: ManagerGroup
    #: The command that starts upstream etcd-manager.
    program: tuple[str, ...]
    #: The members that run upstream etcd-manager at their next start.
    go: frozenset[str]
    #: The backup interval in seconds for upstream managers that are started from now on.
    backup_interval: int = BACKUP_INTERVAL

    @property
    def native_members(self) -> frozenset[str]:
        return frozenset(self.group.names) - self.go

    def start(self, *names: str) -> None:
        """Start the named managers, or all by default, each with its own implementation."""
        for name in names or self.group.names:
            if name in self.go:
                self._start_go(name)
            else:
                self.group.start(name)

    def _start_go(self, name: str) -> None:
        group = self.group
        data = group.directory / "data" / name
        data.mkdir(parents=True, exist_ok=True)
        (data / "myid").write_text(name)
        address = group.address(name)
        argv = [
            *self.program,
            f"--cluster-name={CLUSTER}",
            f"--backup-store={group.store_url}",
            f"--backup-interval={self.backup_interval}s",
            f"--discovery-poll-interval={DISCOVERY_INTERVAL}s",
            f"--data-dir={data}",
            f"--address={address}",
            f"--etcd-address={address}",
            f"--pki-dir={group.directory}/pki-{name}",
            f"--client-urls=https://__address__:{group.client_port}",
            f"--peer-urls=https://__address__:{group.peer_port}",
            f"--quarantine-client-urls=https://__address__:{group.quarantine_port}",
            f"--grpc-port={group.grpc_port}",
            "--v=3",
        ]
        # Upstream passes every ETCD_ variable on to etcd.
        environment = {key: value for key, value in os.environ.items() if not key.startswith("ETCD_")}
        # A killed manager leaves its temporary snapshots behind.
        environment["TMPDIR"] = str(group.directory)
        with (group.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                argv, stdout=log, stderr=subprocess.STDOUT, env=environment, start_new_session=True
            )
        group.managers[name] = ManagerProcess(name=name, address=address, directory=group.directory, process=process)

    def kill(self, *names: str) -> None:
        """Kill these managers and their etcd processes, as a power loss would."""
        for name in names:
            process = self.group.managers[name].process
            process.kill()
            process.wait()
            for etcd in self._find_etcd_processes(name):
                with contextlib.suppress(psutil.NoSuchProcess):
                    etcd.kill()
                    etcd.wait(timeout=60)

    def empty_disk(self, name: str) -> None:
        """Delete a killed member's data, as if its volume had been replaced."""
        shutil.rmtree(self.group.directory / "data" / name)

    def _find_etcd_processes(self, name: str) -> list[psutil.Process]:
        """Return the etcd processes that use a member's data directory, whichever manager started them."""
        data = f"{self.group.directory}/data/{name}/"
        found = []
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                argv = process.cmdline()
                if (
                    argv
                    and Path(argv[0]).name == "etcd"
                    and any(data in text for text in (*argv, *process.environ().values()))
                ):
                    found.append(process)
        return found

    def has_native_leader(self) -> bool:
        """Return whether a non-upstream manager holds an unexpired lock.

        A killed manager's lock remains in the store.
        """
        holder = self.group.leader()
        if holder not in self.native_members:
            return False
        lock = as_mapping(json.loads(self.group.store.child("control").read("_lock.json")), where="_lock.json")
        return datetime.fromisoformat(str(lock["expiresAt"])) > datetime.now(UTC)

    def has_upstream_leader(self) -> bool:
        """Return whether no manager holds the lock. Upstream leaders do not use one."""
        return not self.has_native_leader()

    def end(self) -> None:
        self.kill(*self.group.managers)


@contextlib.contextmanager
def mixed_group(
    directory: Path,
    count: int,
    *,
    go: frozenset[str],
    version: str = "3.5.16",
    store_url: str = "",
    extra: tuple[str, ...] = (),
) -> Iterator[MixedGroup]:
    """Create a group of `count` managers, of which those in `go` run upstream etcd-manager.

    Nothing is started yet, and all processes are killed when the block exits. The `extra` flags are not passed to
    upstream managers.
    """
    program = require_upstream_binary(MANAGER)
    flags = (
        f"--discovery-dir={DISCOVERY}",
        f"--backup-interval={BACKUP_INTERVAL}s",
        f"--discovery-poll-interval={DISCOVERY_INTERVAL}s",
        *extra,
    )
    with (
        _lock_discovery_directory(),
        manager_group(directory, count, version=version, store_url=store_url, extra=flags) as group,
    ):
        opt = _link_etcd_for_upstream(directory / "upstream-opt", version)
        mixed = MixedGroup(group=group, program=(*_WITH_OWN_OPT, str(opt), program), go=go)
        try:
            yield mixed
        finally:
            mixed.end()


@contextlib.contextmanager
def _lock_discovery_directory() -> Iterator[None]:
    """Lock the machine-wide discovery directory, and remove this group's files afterwards.

    The test is skipped if the directory has files of unrelated managers.
    """
    with _LOCK.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        DISCOVERY.mkdir(exist_ok=True)
        foreign = [
            path.name for path in DISCOVERY.iterdir() if path.name not in NAMES and not path.name.startswith(".")
        ]
        if foreign:
            pytest.skip(f"{DISCOVERY} has files of other managers: {', '.join(foreign)}")
        try:
            yield
        finally:
            for name in NAMES:
                (DISCOVERY / name).unlink(missing_ok=True)


def _link_etcd_for_upstream(directory: Path, version: str) -> Path:
    """Create and return the directory that upstream sees as /opt.

    Links in the machine's own /opt or /tmp would outlive a killed run, and other tests need a machine without etcd.
    """
    directory.mkdir()
    for wanted in {version, RESTORES_WITH}:
        (directory / f"etcd-v{wanted}").symlink_to(etcd_binaries(wanted))
    return directory
