"""Decide the next step of the member's control loop from a snapshot of the disk, etcd and the desired state. No I/O.

Handlers persist the desired state (`EtcdState`, `RestoreIntent`). The loop executes one step, observes again, and
repeats until there is nothing to do. If the manager is killed between two steps, the same rules continue from the state
that it left.

    state has a cluster:    down ──StartLocalEtcd──> running ──(WAL written)──> MarkStarted
                             ^ (restart backoff)       │ settings changed
                             '──────StopLocalEtcd──────'
    idle, archive_token T:  StopLocalEtcd ─> ArchiveData(T) ─> ForgetArchive
    restore, committing:    StopLocalEtcd ─> ArchiveData(old) ─> SwapInData(new) ─> AdoptRestored ─> FinishRestore
    restore, aborting, or preparing without a job:  DropIncoming ─> DropIntent

A hold blocks the member and reports an error code:

    observed state                                         step
    ─────────────────────────────────────────────────────  ─────────────────────────────────────────────
    corrupt journal, or corrupt state with data            Hold: the manager does not guess
    a restore is committing                                resume the interrupted swap
    a restore is aborting, or its preparation died         delete the prepared data, then the journal
    no state, but data exists                              Hold EM-M1
    idle state, no archive token, but data exists          Hold EM-M2
    cluster, but its data is gone and existed before       Hold EM-M3: the member is never started empty
    cluster, but this member is not among its nodes        Hold EM-M4
    cluster, but the data is another member's              Hold EM-M4
    cluster, but no binary of that version                 Hold EM-M5
    the running etcd's files were deleted                  RescueFiles, then StartLocalEtcd
    another process uses the data                          Hold EM-M7, before anything is moved
    another process listens on etcd's ports                Hold EM-M8
    a restore was committed, its prepared data is gone     Hold EM-M9
    cluster, its data exists and is also in the trash      continue normally
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum

from agents.retry import compute_delay
from etcdmanager.daemon.member.storage.restore_journal import RestoreIntent
from etcdmanager.daemon.member.storage.state import CorruptState, NoState, ParsedMemberState, StoredState
from etcdmanager.peering.messages import MemberBlockingReason, RestorePhase
from etcdmanager.peering.reports import DataReport


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningEtcd:
    """The cluster token, settings digest and quarantine state of the running local etcd."""

    token: str
    settings: str
    quarantined: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberView:
    """All inputs for deciding the member's next step.

    `intent_problem` is the error from reading the restore journal. The `preparing` field is the cluster token of the
    restore that this process is currently preparing. `wanted_settings` is the digest of the desired etcd settings.
    `binary_problem` is the reason that the desired etcd cannot be run. Each of these fields is "" if it does not apply.
    """

    now: datetime
    name: str
    stored: StoredState
    intent: RestoreIntent | None = None
    intent_problem: str = ""
    preparing: str = ""
    data_tokens: frozenset[str] = frozenset()
    #: The subset of `data_tokens` whose directories contain a write-ahead log.
    logged_tokens: frozenset[str] = frozenset()
    incoming_tokens: frozenset[str] = frozenset()
    #: Cluster tokens of the restores whose data is still being unpacked, or whose unpacking was interrupted.
    unfinished_tokens: frozenset[str] = frozenset()
    trash: frozenset[str] = frozenset()
    process: RunningEtcd | None = None
    wanted_settings: str = ""
    binary_problem: str = ""
    not_before: datetime | None = None
    #: Descriptions of the other process that uses the data, and of the one that uses etcd's ports. Empty if there is
    #: none, or while the managed etcd serves.
    held_by: str = ""
    port_taken_by: str = ""
    #: The PIDs of all other processes that use the data.
    holder_pids: tuple[int, ...] = ()
    #: The files that the running etcd needs for its next start, but that are no longer in its data directory.
    deleted_files: tuple[str, ...] = ()
    #: True if etcd is stopped, and only the log is left of data that began with a restore or a leader's snapshot.
    lacks_initial_keys: bool = False
    #: The contents of the data directory, or None if the member has no cluster.
    data: DataReport | None = None

    @property
    def token(self) -> str:
        """The cluster token in the desired state, or "" if the member has no cluster."""
        state = self.stored.state
        return state.cluster.token if state is not None and state.cluster is not None else ""


@dataclass(frozen=True, slots=True)
class NothingToDo:
    """Do nothing, because the member is in its desired state."""


@dataclass(frozen=True, slots=True)
class WaitUntil:
    """Do not start etcd before the time `until`."""

    until: datetime


@dataclass(frozen=True, slots=True)
class HoldMember:
    """A step that leaves the member blocked until an operator acts. The `hold` field is the reason to report."""

    hold: MemberBlockingReason


@dataclass(frozen=True, slots=True)
class StartLocalEtcd:
    """Start etcd on the data of this cluster token."""

    token: str


#: A restore needs up to this much free space for itself, which is available for a copy afterwards.
_MAX_CHEAP_COPY_BYTES = 512 << 20


class StopGrace(Enum):
    """The kind of grace period that etcd gets before it is killed.

    The durations are in `etcdmanager.daemon.member.runtime.process.STOP_GRACE_PERIODS`.
    """

    #: etcd is serving clients. It gets time to transfer the raft leadership and to finish client requests.
    HAND_OVER = "hand over"
    #: Clients must be disconnected immediately, or the data is no longer needed.
    CUT_OFF = "cut off"
    #: Like CUT_OFF, but etcd also gets time to commit its last writes to the database file.
    COMMIT = "commit"
    #: No client could reach etcd. Only managers are connected, and etcd would merely wait for them to disconnect.
    UNUSED = "unused"


def extend_stop_grace(grace: StopGrace, *, database_bytes: int, is_read_next: bool = False) -> StopGrace:
    """Return the grace period for an etcd with a database of this size.

    If the database lacks the last writes, its pre-restore backup needs a copy of it. For a large database, that copy
    takes long and may not fit on the volume, which outweighs a slightly longer outage. `is_read_next` means that a
    restore will take the latest objects from the database file, without the write-ahead log.
    """
    needs_last_writes = is_read_next or database_bytes > _MAX_CHEAP_COPY_BYTES
    return StopGrace.COMMIT if grace is StopGrace.CUT_OFF and needs_last_writes else grace


@dataclass(frozen=True, slots=True)
class StopLocalEtcd:
    """Stop etcd. `reason` is a message fragment for the log."""

    reason: str
    patience: StopGrace = StopGrace.HAND_OVER


@dataclass(frozen=True, slots=True)
class RescueFiles:
    """Put back the files that were deleted under the running etcd, and restart it on them."""

    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class MarkStarted:
    """Record in the member's state that etcd has started and created its write-ahead log.

    From then on, the manager refuses to start this member on an empty data directory.
    """


@dataclass(frozen=True, slots=True)
class ArchiveData:
    """Move a data directory to the trash."""

    token: str


@dataclass(frozen=True, slots=True)
class ForgetArchive:
    """Clear `archive_token` in the member's state, after that data directory has been moved to the trash."""


@dataclass(frozen=True, slots=True)
class SwapInData:
    """Switch to the restored data by renaming its directory to be etcd's data directory."""

    token: str


@dataclass(frozen=True, slots=True)
class AdoptRestored:
    """Make the restored cluster the desired state.

    Its data was verified before it replaced the old data, so it starts in quarantine only if objects must be kept.
    """


@dataclass(frozen=True, slots=True)
class FinishRestore:
    """Remove the restore journal after the member has switched to the restored data."""


@dataclass(frozen=True, slots=True)
class DropIncoming:
    """Delete unpacked backup data that no active restore needs."""

    token: str


@dataclass(frozen=True, slots=True)
class DropIntent:
    """Remove the journal of an aborted or failed restore."""


MemberStep = (
    NothingToDo
    | WaitUntil
    | HoldMember
    | StartLocalEtcd
    | StopLocalEtcd
    | RescueFiles
    | MarkStarted
    | ArchiveData
    | ForgetArchive
    | SwapInData
    | AdoptRestored
    | FinishRestore
    | DropIncoming
    | DropIntent
)

#: Uptime after which a start counts as successful, and the restart backoff is reset.
MIN_STABLE_UPTIME = timedelta(seconds=30)
_INITIAL_BACKOFF = timedelta(seconds=1)
#: Upper limit of the backoff in a crash loop. Upstream retries every 10 s indefinitely.
_MAX_BACKOFF = timedelta(seconds=60)

#: Maximum time that a quarantined etcd stays down while it waits for a restore to replace its data. The leader needs
#: two reconcile passes between the quarantine and the switch to the restored data, and a failover to another leader
#: adds twenty seconds.
MAX_FENCED_DOWNTIME = timedelta(minutes=1)


def next_step(view: MemberView) -> MemberStep:
    """Decide the next step. Every possible view yields a step."""
    for rule in RULES:
        step = rule(view)
        if step is not None:
            return step
    return NothingToDo()


def restart_backoff(failures: int) -> timedelta:
    """Return the delay after `failures` consecutive exits: none after the first, then 1 s, doubling up to a minute."""
    if failures <= 1:
        return timedelta(0)
    return compute_delay(failures - 1, first=_INITIAL_BACKOFF, cap=_MAX_BACKOFF)


def compute_quarantine_downtime_end(
    stored: StoredState, intent: RestoreIntent | None, *, ended: datetime | None
) -> datetime | None:
    """Return the time until which a quarantined etcd stays down because a restore is about to replace its data.

    A quarantined etcd serves no clients, and its startup reads the whole database, which would only delay the restore.
    The etcd is started again if the restore is aborted, which lifts the quarantine, or if the leader neither continues
    nor aborts the restore within a minute. The argument `ended` is the time of etcd's last exit, or None if that is
    unknown or it never ran.
    """
    prepared = intent is not None and intent.phase is RestorePhase.PREPARED
    fenced = stored.state is not None and stored.state.cluster is not None and stored.state.quarantined
    return ended + MAX_FENCED_DOWNTIME if prepared and fenced and ended is not None else None


def check_unexplained_data(view: MemberView) -> MemberBlockingReason | None:
    """Return a reason to block the member if the disk has data that the state file does not account for.

    Return None if there is no such data. A blocked member does not start etcd or join a cluster.

    A corrupt or lost state file does not block a member that has no data, because that has harmless causes. Upstream
    etcd-manager leaves an empty state file after it stops an etcd, and an operator who moves the data and the state
    file away leaves the checksum file behind.
    """
    match view.stored:
        case CorruptState(reason) if view.data_tokens or view.process is not None:
            hint = (
                "stop the manager and copy the file `state.previous` over `state`; "
                "if `data/` does not match that file, move `state` and `data/` away and the member rejoins"
            )
            return MemberBlockingReason(
                code="EM-M0-state-damaged", reason=f"the state file is corrupt: {reason}", hint=hint
            )
        case NoState() if view.data_tokens:
            tokens = ", ".join(sorted(view.data_tokens))
            return MemberBlockingReason(
                code="EM-M1-data-without-state",
                reason=f"found data of cluster {tokens}, but no state file that describes it",
                hint="copy the file `state.previous` to `state`, or move the data away if it is not needed",
            )
        case ParsedMemberState(state) if state.cluster is None and not state.archive_token and view.data_tokens:
            tokens = ", ".join(sorted(view.data_tokens))
            return MemberBlockingReason(
                code="EM-M2-idle-with-data",
                reason=f"the state file lists no cluster, but the disk has data of cluster {tokens}",
                hint=(
                    "a torn write of the state file can cause this: compare it with state.previous; "
                    "move the data away if it is not needed"
                ),
            )
        case _:
            return None


def _block_if_journal_corrupt(view: MemberView) -> MemberStep | None:
    if not view.intent_problem:
        return None
    return _hold(
        "EM-M6-journal-damaged",
        f"cannot read the restore journal: {view.intent_problem}",
        "make sure that the `state` file matches the directories in data/ and data-trashcan/, "
        "then remove restore-intent.json",
    )


def _block_if_data_in_use(view: MemberView) -> MemberStep | None:
    """Block the member while another process uses its data, so that the data is neither opened twice nor moved."""
    if not view.held_by:
        return None
    hint = (
        "stop that process (with kops: if it is a pod, remove its manifest from /etc/kubernetes/manifests); until "
        "then, etcd cannot start and no data is moved"
    )
    if view.holder_pids:
        hint += f"; on {view.name}, run: kill {' '.join(map(str, view.holder_pids))}"
    return _hold("EM-M7-data-held", view.held_by, hint)


def _continue_restore_commit(view: MemberView) -> MemberStep | None:
    intent = view.intent
    if intent is None or intent.phase is not RestorePhase.COMMITTING:
        return None
    if view.token == intent.token:
        return FinishRestore()
    if view.process is not None:
        return StopLocalEtcd(
            f"etcd's data is being replaced by the restored backup {intent.backup_name}", StopGrace.CUT_OFF
        )
    # Move the live data directory to the trash last, after any manual copies next to it, because the trash keeps its
    # newest entries longest.
    if old := sorted(view.data_tokens - {intent.token}, key=lambda token: (token == view.token, token)):
        return ArchiveData(old[0])
    return AdoptRestored() if intent.token in view.data_tokens else _swap_in_restored_data_or_block(view, intent)


def _swap_in_restored_data_or_block(view: MemberView, intent: RestoreIntent) -> MemberStep:
    if intent.token in view.incoming_tokens:
        return SwapInData(intent.token)
    return _hold(
        "EM-M9-prepared-data-gone",
        f"the restore of {intent.backup_name} is past its point of no return, "
        "but the restored data that was staged on this member is gone",
        "queue the restore again; the replaced data is in data-trashcan/",
    )


def _clean_up_abandoned_restore(view: MemberView) -> MemberStep | None:
    intent = view.intent
    on_disk = view.incoming_tokens | view.unfinished_tokens
    if intent is None:
        stray = sorted(on_disk - {view.preparing})
        return DropIncoming(stray[0]) if stray else None
    died = intent.phase is RestorePhase.PREPARING and view.preparing != intent.token
    lost = intent.phase is RestorePhase.PREPARED and intent.token not in view.incoming_tokens
    aborting = intent.phase is RestorePhase.ABORTING and view.preparing != intent.token
    if aborting or died or lost:
        return DropIncoming(intent.token) if intent.token in on_disk else DropIntent()
    return None


def _rescue_deleted_files(view: MemberView) -> MemberStep | None:
    """Rescue the files before any rule stops etcd, which would free them, unless the member has left its cluster."""
    has_left = view.stored.state is not None and bool(view.stored.state.archive_token)
    return RescueFiles(view.deleted_files) if view.process is not None and view.deleted_files and not has_left else None


def _block_if_data_unexplained(view: MemberView) -> MemberStep | None:
    hold = check_unexplained_data(view)
    return HoldMember(hold) if hold else None


def _reconcile_idle_member(view: MemberView) -> MemberStep | None:
    if view.token:
        return None
    state = view.stored.state
    archive = state.archive_token if state is not None else ""
    if view.process is not None:
        return StopLocalEtcd("the member is no longer part of a cluster", StopGrace.CUT_OFF)
    if archive in view.data_tokens:
        return ArchiveData(archive)
    return ForgetArchive() if archive else NothingToDo()


def _reconcile_running_etcd(view: MemberView) -> MemberStep | None:
    state = view.stored.state
    process = view.process
    if state is None or process is None or state.cluster is None:
        return None
    if process.token != state.cluster.token:
        return StopLocalEtcd(
            f"etcd runs cluster {process.token}, but the desired cluster is {state.cluster.token}", StopGrace.CUT_OFF
        )
    if view.wanted_settings and process.settings != view.wanted_settings and not view.binary_problem:
        return StopLocalEtcd(
            "etcd's settings changed",
            _choose_stop_grace(was_quarantined=process.quarantined, quarantined=state.quarantined),
        )
    if (state.new_cluster or state.joining or state.restored) and process.token in view.logged_tokens:
        return MarkStarted()
    return NothingToDo()


def _choose_stop_grace(*, was_quarantined: bool, quarantined: bool) -> StopGrace:
    """Choose the grace period for stopping etcd during a restart.

    A restart into quarantine uses a short period. All members are quarantined at once, so the raft leader would
    otherwise wait seven seconds for a member to transfer leadership to.
    """
    if was_quarantined:
        return StopGrace.UNUSED
    return StopGrace.CUT_OFF if quarantined else StopGrace.HAND_OVER


def _block_if_cannot_start(view: MemberView) -> MemberStep | None:
    state = view.stored.state
    if state is None or state.cluster is None:
        return None
    token = state.cluster.token
    if state.cluster.find_node(view.name) is None:
        names = ", ".join(node.name for node in state.cluster.nodes)
        reason = f"this member is {view.name}, but the state file describes a cluster of {names}"
        return _hold("EM-M4-not-a-member", reason, "check whether this volume belongs to another member")
    # The first start deletes a directory without a log, so that directory must have no keys.
    is_first_start = state.joining or (state.new_cluster and (view.data is None or view.data.revision <= 1))
    if view.lacks_initial_keys or (token not in view.logged_tokens and not is_first_start):
        location = " (it is in data-trashcan/)" if token in view.trash and not view.lacks_initial_keys else ""
        reason = f"the data of cluster {token} is missing{location}, although this member had data before"
        hint = (
            "the member is never started with an empty data directory; move the data back to data/, "
            "or for the alternatives: etcd-manager doctor"
        )
        return _hold("EM-M3-data-missing", reason, hint)
    if view.binary_problem:
        hint = (
            f"install etcd {state.etcd_version} at /opt/etcd-v{state.etcd_version}, "
            "or pass its directory with --binaries"
        )
        return _hold("EM-M5-no-binary", view.binary_problem, hint)
    if view.port_taken_by:
        hint = (
            "stop that process, or configure a different port for it or for etcd; etcd is started once the port is free"
        )
        return _hold("EM-M8-port-taken", view.port_taken_by, hint)
    return None


def _block_if_data_is_cloned(view: MemberView) -> MemberStep | None:
    """Do not start a second etcd with another member's ID, which could vote twice in one raft term."""
    if view.data is None or not (owner := view.data.find_other_owner(view.name)):
        return None
    reason = f"this member is {view.name}, but its data directory belongs to {owner}"
    hint = "attach this member's own volume; for the alternatives: etcd-manager doctor"
    return _hold("EM-M4-not-a-member", reason, hint)


def _start_or_wait(view: MemberView) -> MemberStep | None:
    if view.not_before is not None and view.now < view.not_before:
        return WaitUntil(view.not_before)
    return StartLocalEtcd(view.token)


def _hold(code: str, reason: str, hint: str) -> HoldMember:
    return HoldMember(MemberBlockingReason(code=code, reason=reason, hint=hint))


#: The member's rules, evaluated in order until one returns a step. The first rule protects data that another process
#: uses. The second handles a corrupt restore journal. The third finishes a switch to restored data, because during that
#: switch the disk contents make sense only together with the journal.
RULES: tuple[Callable[[MemberView], MemberStep | None], ...] = (
    _block_if_data_in_use,
    _block_if_journal_corrupt,
    _continue_restore_commit,
    _clean_up_abandoned_restore,
    _rescue_deleted_files,
    _block_if_data_unexplained,
    _reconcile_idle_member,
    _reconcile_running_etcd,
    _block_if_cannot_start,
    _block_if_data_is_cloned,
    _start_or_wait,
)
