"""Simulated operator commands. Each one writes the same store documents as the real command."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING

from agents.errors import AccessError, TransientError
from agents.values.backup_layout import CONTROL
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_request import BackupRequest
from etcdmanager.stored.control.member_requests import MemberOperation, MemberRequest
from etcdmanager.stored.control.pause import LeaderPause, PauseFile
from etcdmanager.stored.control.restore_command import BackupPosition, RestoreRequest
from etcdmanager.stored.control.restore_records import RestoreFailure
from etcdmanager.stored.control.store import ControlStore
from tests.simulator.simulated_store import SimulatedStore

if TYPE_CHECKING:
    from tests.simulator.cluster import SimulatedCluster

#: Commands that target a single member.
_MEMBER_COMMANDS = {
    "move": MemberOperation.MOVE_LEADER,
    "replace": MemberOperation.REPLACE,
    "remove": MemberOperation.REMOVE,
    "defragment": MemberOperation.DEFRAGMENT,
}
_RESTORE_COMMANDS = frozenset({"restore", "alone", "discard", "supersede", "expire", "gone", "kops"})
#: All commands that `run_operator_command` accepts.
OPERATOR_COMMANDS = frozenset(
    {
        *_MEMBER_COMMANDS,
        *_RESTORE_COMMANDS,
        "cancel",
        "unqueue",
        "prune",
        "backup",
        "save",
        "pause",
        "resume",
        "members",
        "upgrade",
    }
)


def run_operator_command(world: SimulatedCluster, what: str, whom: str, *, cut_after: int = 0) -> None:
    """Run an operator command. If `cut_after` is not 0, interrupt it after that many store requests."""
    left = [cut_after or -1]

    def trouble() -> str:
        left[0] -= 1
        return "away" if left[0] == -1 and cut_after else ""

    command = _OperatorCommand(world, SimulatedStore(world.bucket, trouble, is_well=lambda: False))
    try:
        command.run(what, whom)
    except AccessError, TransientError:
        return


class _OperatorCommand:
    """One operator command, run at the current simulated time."""

    def __init__(self, world: SimulatedCluster, store: SimulatedStore) -> None:
        self._world = world
        self._now = world.bucket.now()
        self._backups = BackupStore(store)
        self._control = ControlStore(store)
        self._pause = PauseFile(store.child(CONTROL))

    def run(self, what: str, whom: str) -> None:  # noqa: C901 - one case per command
        world = self._world
        control = self._control
        now = self._now
        match what:
            case "members" | "upgrade":
                self._configure(what, whom)
            case "pause":
                world.invariants.paused_since = world.loop.time()
                self._pause.write(
                    LeaderPause(until=now + timedelta(seconds=world.pauses_last), by="operator", since=now)
                )
            case "resume":
                world.invariants.paused_since = None
                self._pause.delete()
            case "backup" | "save":
                member = whom if what == "save" else ""
                request = BackupRequest(
                    id=f"r{world.next_id()}", requested_by="operator", requested_at=now, member=member
                )
                control.request_backup(request)
            case "prune":
                in_use = {queued.command.backup for queued in control.observe().open_commands}
                for name in self._backups.find_expired(
                    now, RetentionPolicy(hourly=timedelta(), daily=timedelta()), protected=in_use
                ):
                    self._backups.delete(name)
            case _ if what in _MEMBER_COMMANDS:
                if what in {"replace", "remove"}:
                    world.given_up.add(whom)
                    world.invariants.given_up.add((whom, world.machines[whom].disk.key))
                verb = _MEMBER_COMMANDS[what]
                member_request = MemberRequest(
                    id=f"m{world.next_id()}", verb=verb, member=whom, requested_by="operator", requested_at=now
                )
                control.member_requests.submit(member_request)
            case _:
                self._restore(what)

    def _configure(self, what: str, wanted: str) -> None:
        spec = self._control.read_spec() or self._world.wanted
        count, version = (int(wanted), spec.etcd_version) if what == "members" else (spec.member_count, wanted)
        self._control.write_spec(ClusterSpec(member_count=count, etcd_version=version))
        self._world.invariants.record_previous_member_count(self._world.wanted.member_count)
        self._world.wanted = ClusterSpec(member_count=count, etcd_version=version)

    def _restore(self, what: str) -> None:
        """Queue a restore, or cancel or delete the first queued restore."""
        world = self._world
        control = self._control
        now = self._now
        first = control.observe().open_commands[:1]
        if what == "cancel" and first and first[0].claim is None:
            command = first[0].command
            failure = RestoreFailure(
                command=command.name, backup=command.backup, failed_at=now, code="withdrawn", reason="no"
            )
            control.reject_restore(failure, by="operator")
        if what == "unqueue" and first:
            world.unqueued.add(first[0].command.name)
            control.delete_command(first[0].command.name)
        backups = self._backups.list()
        if what not in _RESTORE_COMMANDS or not backups:
            return
        if what == "alone":
            self._configure("members", "1")
        chosen = backups[0 if what == "discard" else -1].text
        manifest = self._backups.read_manifest(chosen)
        assert manifest is not None
        end = (
            BackupPosition(revision=manifest.revision, cluster_id=manifest.cluster_id)
            if what in {"restore", "expire"}
            else None
        )
        request = RestoreRequest(
            requested_by="operator",
            requested_at=now,
            discard_newer=end is None,
            keep_beyond=end,
            not_after=now + timedelta(seconds=20) if what == "expire" else None,
            gone=tuple(sorted(world.gone)),
            supersedes=first[0].command.name if first and what == "supersede" else "",
            keep_latest=world.keeps_latest,
        )
        control.queue_restore(
            backup=chosen, spec=world.wanted, queued_at=now, request=None if what == "kops" else request
        )
