"""Crash scenarios for etcd-manager, with real etcd processes.

In each scenario, a task is waiting in the store, the managers start, and the scenario ends when the task is done. The
crashed manager is the leader. Its etcd keeps running, except after a simulated power loss. The restarted manager must
reach the same final state in etcd, in the store and on the disks.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

import psutil

from agents.errors import AgentError
from agents.stores.protocol import PROBE_PREFIX
from agents.values.backup_layout import META
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.control.backup_request import BackupRequest
from etcdmanager.stored.control.restore_command import RestoreRequest
from tests.crashes.matrix import CrashScenario, ScenarioFactory, ScenarioResult
from tests.crashes.steps import CrashPoint, DurableStep, Loss, normalize_name, serialize_crash_point
from tests.support.etcd_binaries import VERSION
from tests.support.etcd_requests import put_if
from tests.support.karpenter_keys import make_node_claim, make_system_namespace
from tests.support.managers import ManagerGroup, manager_group

CRASHED_MANAGER = "etcd-a"
KEY = b"key"
#: The target version of the upgrade scenario.
NEWER_VERSION = "3.5.30"
#: Counted from the most recent manager start. No wait in these scenarios is longer than the leader lock's lifetime.
_DEADLINE_SECONDS = 240.0
#: A run that has not crashed is finished once its state has been unchanged for this long.
_QUIET_SECONDS = 6.0
#: A difference from the expected state is final once the state has been unchanged for this long.
_FINAL_DIFFERENCE_SECONDS = 60.0

#: Store keys that are not compared: transient status and heartbeats, history for operators, the backup request that
#: deltas make if no backup exists yet, and leftovers of a store probe, which the leader deletes later.
_NOT_COMPARED = (
    "_lock.json",
    "_status.json",
    "_leader.json",
    "_unhealthy.json",
    "_doctor/heartbeat-",
    "_history/",
    "_requests/deltas-",
    PROBE_PREFIX,
)
#: Disk paths that are not compared: etcd's own files, and scratch directories, which exist only after their first use.
#: An empty scratch directory is deleted by the next job that runs more than a minute later. Files inside scratch
#: directories are compared.
_NOT_COMPARED_ON_DISKS = re.compile(r"/member/|^scratch(/[^/]+(/new)?)?$")


@dataclass(slots=True, kw_only=True)
class ManagerScenario:
    """A group of managers, the initial state of their disks and store, their task and its completion check."""

    group: ManagerGroup
    before: Path
    ask: Callable[[ManagerGroup], object]
    is_done: Callable[[ManagerGroup], Awaitable[bool]]
    select_steps: Callable[[Sequence[DurableStep]], Sequence[DurableStep]]
    _wanted: Mapping[str, str] = field(default_factory=dict)

    def run(self, cut: CrashPoint | None) -> ScenarioResult:
        """Run the scenario from its initial state, crashing the leader at `cut` if it is given."""
        return asyncio.run(self._run(cut))

    async def _run(self, cut: CrashPoint | None) -> ScenarioResult:
        group = self.group
        _copy_state(self.before, group.directory)
        # Each run queues its own task, because the leader rejects a restore that has waited for too long.
        self.ask(group)
        record = group.directory.with_suffix(".steps")
        record.unlink(missing_ok=True)
        counted = (sys.executable, "-m", "tests.crashes.counted", str(group.directory), str(record))
        group.through = {CRASHED_MANAGER: (*counted, serialize_crash_point(cut))}
        try:
            group.start(CRASHED_MANAGER)
            await group.until(
                lambda: group.leader() == CRASHED_MANAGER or _has_leader_exited(group), within=_DEADLINE_SECONDS
            )
            for name in group.names[1:]:
                group.start(name)
            was_cut, picture = await self._wait_for_final_state(cut)
        finally:
            group.stop_all()
            _kill_etcd_processes(group.directory)
        steps = tuple(map(DurableStep.parse, record.read_text().splitlines()))
        if cut is None:
            # An unfinished task has an empty state, which every crashed run would match.
            assert picture, f"the task did not finish without a crash:\n{group.logs()}"
            self._wanted = picture
            steps = tuple(self.select_steps(steps))
        return ScenarioResult(
            steps=steps,
            was_cut=was_cut,
            picture=picture,
            said=group.logs(),
        )

    async def _wait_for_final_state(self, cut: CrashPoint | None) -> tuple[bool, Mapping[str, str]]:
        """Wait until the state matches the run without a crash, or stops changing.

        Return whether the crash happened, and the final state.
        """
        group = self.group
        was_cut = False
        picture: Mapping[str, str] = {}
        started = changed = time.monotonic()
        while time.monotonic() - started < _DEADLINE_SECONDS:
            await asyncio.sleep(0.5)
            if not was_cut and _has_leader_exited(group):
                assert group.managers[CRASHED_MANAGER].process.returncode == -signal.SIGKILL, group.logs()
                if cut is not None and cut.loss is not Loss.PROCESS:
                    _kill_etcd_processes(group.managers[CRASHED_MANAGER].data_dir)
                group.through = {}
                was_cut = True
                group.start(CRASHED_MANAGER)
                started = time.monotonic()
            state = await _capture_state(group) if await self.is_done(group) else {}
            if state != picture:
                picture = state
                changed = time.monotonic()
            if picture and self._is_finished(picture, was_cut=was_cut, quiet_seconds=time.monotonic() - changed):
                break
        return was_cut, picture

    def _is_finished(self, picture: Mapping[str, str], *, was_cut: bool, quiet_seconds: float) -> bool:
        if self._wanted and picture != self._wanted:
            return quiet_seconds > _FINAL_DIFFERENCE_SECONDS
        return was_cut or quiet_seconds > _QUIET_SECONDS


def _has_leader_exited(group: ManagerGroup) -> bool:
    return group.managers[CRASHED_MANAGER].process.poll() is not None


def _kill_etcd_processes(directory: Path) -> None:
    """Kill the etcd processes whose data is below `directory`.

    They are found through their environment, because a simulated power loss may lose the file that records etcd's PID.
    """
    for process in psutil.process_iter(["name"]):
        with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):
            if process.info["name"] == "etcd" and process.environ().get("ETCD_DATA_DIR", "").startswith(
                f"{directory}/"
            ):
                process.kill()
                process.wait(60)


def _copy_state(source: Path, directory: Path) -> None:
    """Replace the disks, the store and the PKI in `directory` with those in `source`."""
    for name in ("data", "store", *(path.name for path in source.glob("pki-*"))):
        shutil.rmtree(directory / name, ignore_errors=True)
        if (source / name).is_dir():
            subprocess.run(["cp", "-a", "--sparse=always", str(source / name), str(directory / name)], check=True)


async def _capture_state(group: ManagerGroup) -> Mapping[str, str]:
    """Return the contents of etcd, the store and the disks, without values that differ between runs."""
    state = {}
    members = await _list_members(group)
    try:
        async with group.client(next(iter(members), CRASHED_MANAGER)) as client:
            state["etcd's members"] = f"{len(members)}, including {sum(members.values())} learners"
            state["etcd's version"] = (await client.status()).version
            async for page in client.iter_pages():
                state |= {f"etcd's key {item.key.decode()}": item.value.decode() for item in page.keys}
    except AgentError as error:
        return {"etcd": str(error)}
    for receipt in group.control.list_receipts():
        state["kept objects"] = str(receipt.kept and (receipt.kept.source, receipt.kept.failure, receipt.kept.counts))
    # The number of backups and deltas depends on which manager was alive when one was due, so only their completeness
    # is compared. Files that an interrupted backup left without metadata are deleted after a day.
    backups: dict[str, list[str]] = {}
    for entry in group.store.list():
        if not any(left in entry.key for left in _NOT_COMPARED):
            directory, _, name = normalize_name(entry.key).rpartition("/")
            if directory == "<time>":
                backups.setdefault(entry.key.partition("/")[0], []).append(name)
            else:
                state[f"in the store: {directory}/{name}"] = "there"
    state |= {f"a backup of {' '.join(sorted(names))}": "there" for names in backups.values() if META in names}
    # The members that a scale-down removes depend on the etcd leader at that time.
    for owners in (members.keys(), group.names - members.keys()):
        tops = [group.managers[name].data_dir for name in owners]
        paths = Counter(normalize_name(str(path.relative_to(top))) for top in tops for path in _walk_paths(top))
        whose = "members" if owners == members.keys() else "others"
        state |= {
            f"on disks of {whose}: {path}": str(count)
            for path, count in paths.items()
            if not _NOT_COMPARED_ON_DISKS.search(path)
        }
    return state


def _walk_paths(top: Path) -> Iterator[Path]:
    """Yield every file and directory below `top`.

    `Path.rglob` is not used, because it fails if a running manager deletes a path during the walk.
    """
    for directory, directories, files in os.walk(top):
        yield from (Path(directory, name) for name in (*directories, *files))


async def _list_members(group: ManagerGroup) -> Mapping[str, bool]:
    """Return whether each etcd member is a learner, by name, or an empty mapping if no member responds."""
    for name in group.names:
        if members := await group.members(name):
            return {item.name: item.is_learner for item in members}
    return {}


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerTask:
    """The task that the managers find when they start, and the check for its completion."""

    managers: int = 1
    #: Size of the cluster that is formed before the scenario starts. 0 means no cluster.
    members: int = 1
    ask: Callable[[ManagerGroup], object] = lambda _: None
    is_done: Callable[[ManagerGroup], Awaitable[bool]]
    #: Further keys that are written before the first backup, and after it.
    backed_up: Sequence[tuple[bytes, bytes]] = ()
    later: Sequence[tuple[bytes, bytes]] = ()
    #: Removes the crash points of the steps that other scenarios cover.
    select_steps: Callable[[Sequence[DurableStep]], Sequence[DurableStep]] = tuple

    @contextmanager
    def __call__(self, directory: Path) -> Iterator[CrashScenario]:
        """Form and stop a cluster, then yield the scenario that starts from that state."""
        before = directory / "before"
        with manager_group(directory / "group", self.managers) as group:
            if self.members:
                _write_spec(group, self.members)
                asyncio.run(_form_cluster(group, self))
                group.stop_all()
            before.mkdir()
            _copy_state(group.directory, before)
            yield ManagerScenario(
                group=group, before=before, ask=self.ask, is_done=self.is_done, select_steps=self.select_steps
            )


async def _form_cluster(group: ManagerGroup, task: ManagerTask) -> None:
    """Form a cluster, write a key, take a backup, and write the key again."""
    group.start_all()
    await group.until_written(CRASHED_MANAGER, KEY, b"first", within=_DEADLINE_SECONDS)
    await _write_keys(group, task.backed_up)
    _request_backup(group, "first")
    await group.until(lambda: group.control.read_backup_response("first") is not None, within=_DEADLINE_SECONDS)
    await group.until_written(CRASHED_MANAGER, KEY, b"second")
    await _write_keys(group, task.later)


async def _write_keys(group: ManagerGroup, pairs: Sequence[tuple[bytes, bytes]]) -> None:
    async with group.client(CRASHED_MANAGER) as client:
        for key, value in pairs:
            await client.put(key, value)


def _write_spec(group: ManagerGroup, members: int, version: str = VERSION) -> None:
    group.control.write_spec(ClusterSpec(member_count=members, etcd_version=version))


def _request_backup(group: ManagerGroup, name: str = "asked") -> None:
    group.control.request_backup(BackupRequest(id=name, requested_by="test", requested_at=datetime.now(UTC)))


def _request_restore(group: ManagerGroup, request: RestoreRequest | None = None) -> None:
    response = group.control.read_backup_response("first")
    assert response is not None
    spec = ClusterSpec(member_count=len(group.names), etcd_version=VERSION)
    group.control.queue_restore(backup=response.backup, spec=spec, queued_at=datetime.now(UTC), request=request)


def _request_keeping_restore(group: ManagerGroup) -> None:
    request = RestoreRequest(requested_by="test", requested_at=datetime.now(UTC), discard_newer=True, keep_latest=True)
    _request_restore(group, request)


def _select_keeping_steps(steps: Sequence[DurableStep]) -> Sequence[DurableStep]:
    """Leave only the crash points from the point of no return to the receipt."""
    names = [step.name for step in steps]
    assert names.count("call Txn") > 1, "the objects were not kept in several batches"
    first = names.index("call CommitRestore")
    last = next(at for at, name in enumerate(names) if "_receipt.json" in name)
    return [step if first <= at <= last else replace(step, leaves={}) for at, step in enumerate(steps)]


async def _is_serving_and_backed_up(group: ManagerGroup) -> bool:
    """Write the key once, and return whether the write succeeded and a backup exists."""
    with contextlib.suppress(AgentError):
        async with group.client(CRASHED_MANAGER) as client:
            await put_if(client, KEY, b"first", mod_revision=0)
        return bool(group.backups.list())
    return False


async def _has_backup_response(group: ManagerGroup) -> bool:
    return group.control.read_backup_response("asked") is not None


async def _is_restored(group: ManagerGroup) -> bool:
    return bool(group.control.list_receipts())


async def _is_upgraded(group: ManagerGroup) -> bool:
    with contextlib.suppress(AgentError):
        async with group.client(CRASHED_MANAGER) as client:
            return (await client.status()).version == NEWER_VERSION
    return False


def _has_members(count: int) -> Callable[[ManagerGroup], Awaitable[bool]]:
    async def has_members(group: ManagerGroup) -> bool:
        members = await _list_members(group)
        return len(members) == count and not any(members.values())

    return has_members


async def _has_shrunk(group: ManagerGroup) -> bool:
    """Return whether one member is left and no other machine has etcd data outside its trash."""
    holders = [manager for manager in group.managers.values() if any(manager.data_dir.glob("data/*"))]
    return len(holders) == 1 and await _has_members(1)(group)


STAGES: Mapping[str, ScenarioFactory] = {
    "etcd-manager: formation": ManagerTask(members=0, is_done=_is_serving_and_backed_up),
    "etcd-manager: backup": ManagerTask(ask=_request_backup, is_done=_has_backup_response),
    "etcd-manager: restore": ManagerTask(ask=_request_restore, is_done=_is_restored),
    "etcd-manager: restore that keeps objects": ManagerTask(
        ask=_request_keeping_restore,
        is_done=_is_restored,
        backed_up=(make_system_namespace(), make_node_claim(0)),
        # One transaction has at most 128 operations.
        later=tuple(map(make_node_claim, range(1, 131))),
        select_steps=_select_keeping_steps,
    ),
    "etcd-manager: upgrade": ManagerTask(ask=lambda group: _write_spec(group, 1, NEWER_VERSION), is_done=_is_upgraded),
    "etcd-manager: growing": ManagerTask(managers=3, ask=lambda group: _write_spec(group, 3), is_done=_has_members(3)),
    "etcd-manager: shrinking": ManagerTask(
        managers=3, members=3, ask=lambda group: _write_spec(group, 1), is_done=_has_shrunk
    ),
}
