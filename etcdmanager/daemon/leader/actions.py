"""The closed set of actions that the leader can take.

Each rule returns one of three results. An `Action` is executed by `etcdmanager.daemon.leader.execution.executor`, and
no later rule is evaluated. A `Notice` explains why the rule cannot act, and evaluation continues with the next rule.
None means that the rule does not apply.

The class names of the actions appear in log lines, status output and metric labels, so they must not change.

No I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta

from etcdmanager.config.spec import ClusterSpec
from etcdmanager.etcd.responses import RaisedAlarm
from etcdmanager.stored.control.backup_request import REASON_PRE_RESTORE, REASON_REQUEST, BackupRequest, ReplacedData
from etcdmanager.stored.control.cluster_creation import ClusterFormation
from etcdmanager.stored.control.hold import ClientHold
from etcdmanager.stored.control.member_requests import MemberRequest
from etcdmanager.stored.control.restore_command import RestoreCommand
from etcdmanager.stored.control.restore_records import KeepProgress, RestoreClaim


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """A rule's reason for not acting, shown in the status for as long as the condition lasts.

    The code is stable and is listed in docs/reference/codes.md.
    """

    code: str
    reason: str
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """An action that does nothing in this reconcile pass and prevents all later rules from acting."""

    code: str
    reason: str
    hint: str = ""


def summarize_findings[NoticeOrWait: (Notice, Wait)](
    kind: type[NoticeOrWait], code: str, found: Iterable[str], *, say: str = "{}", between: str = "; ", hint: str = ""
) -> NoticeOrWait | None:
    """Build one `Notice` or `Wait` that lists all findings, or return None if there are none.

    The strings in `found` are joined with `between` and replace the `{}` in the message template `say`.
    """
    joined = between.join(found)
    return kind(code=code, reason=say.replace("{}", joined), hint=hint) if joined else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rest:
    """The action for a cluster that is already in its desired state. It does nothing."""


# --- Forming a new cluster


@dataclass(frozen=True, slots=True, kw_only=True)
class DecideFormation:
    """Record the founding members and a new cluster token in the control store, before any peer is told to start."""

    members: tuple[str, ...]
    spec: ClusterSpec


@dataclass(frozen=True, slots=True, kw_only=True)
class StartMembers:
    """Instruct `peers` to start as the founding members of the new cluster that the control store records."""

    formation: ClusterFormation
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class SealFormation:
    """Finish creating a new cluster by writing the spec and the `etcd-cluster-created` marker.

    The record of the formation in progress is then deleted from the control store.
    """

    formation: ClusterFormation


# --- Restoring a backup


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimRestore:
    """Start a queued restore by creating its claim, the record that tracks the restore's progress.

    The claim is created with a conditional write, and holds a new cluster token and the target members. The `replaces`
    field identifies the data that the restore will replace. If that data could not be backed up after the restore, the
    old cluster is backed up first, from one of the peers in the `save_first` field.
    """

    command: RestoreCommand
    members: tuple[str, ...]
    replaces: ReplacedData | None = None
    save_first: tuple[str, ...] = ()
    #: The etcd version that runs the restored data, or "" for the version in the command.
    etcd_version: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeOverClaim:
    """Take over a restore that a previous leader started, and continue it under the current leader epoch."""

    claim: RestoreClaim


@dataclass(frozen=True, slots=True, kw_only=True)
class RejectCommand:
    """Mark a queued restore command as failed before it starts. The cluster is unchanged."""

    command: RestoreCommand
    code: str
    reason: str
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrepareRestore:
    """Have `peers` download, verify and unpack the backup next to their live data.

    The old cluster keeps serving during this step.
    """

    claim: RestoreClaim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NoteReplaced:
    """Update the restore's record of which member holds the newest copy of the data being replaced.

    That member can change while the members prepare the restore.
    """

    claim: RestoreClaim
    replaces: ReplacedData


@dataclass(frozen=True, slots=True, kw_only=True)
class Fence:
    """Cut clients off from the old cluster during a restore by moving the etcd of `peers` to the quarantine port.

    This keeps clients from writing data that the restore would discard.
    """

    claim: RestoreClaim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PassPointOfNoReturn:
    """Record in the control store that members may switch to the restored data.

    After this step the restore cannot be rolled back. Without a `hold`, the members switch at once. They also do with
    `keeps_latest`, but stay in quarantine.
    """

    claim: RestoreClaim
    hold: ClientHold | None = None
    keeps_latest: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldClients:
    """Keep clients cut off a little longer, and publish the time that remains."""

    claim: RestoreClaim
    remaining: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitRestore:
    """Have `peers` switch to the restored data that they prepared next to their live data.

    Each peer stops its old etcd, moves the old data to the trash and starts the new etcd.
    """

    claim: RestoreClaim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifyRestored:
    """Compare the hashes and revisions of all restored members, and record the key count and revision."""

    claim: RestoreClaim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RehearseKeeping:
    """Have `peer` compare the prepared backup with the serving cluster, and record the step that fits."""

    claim: RestoreClaim
    progress: KeepProgress
    peer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class KeepLatest:
    """Have one of `peers` write the latest state of the objects that record the outside world, and record that."""

    claim: RestoreClaim
    progress: KeepProgress
    peers: tuple[str, ...]
    #: The number of earlier attempts that failed, so that another peer is tried.
    failures: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreExactly:
    """Give up keeping objects, and record the reason."""

    claim: RestoreClaim
    progress: KeepProgress
    reason: str
    #: The peer whose etcd the leader uses.
    peer: str
    #: False if the writes of failed attempts must stay, because clients may have written since or reverting failed.
    reverts: bool = True
    #: True if clients were admitted without the hold.
    is_open: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenRestored:
    """Release the restored members `peers` from quarantine, all at once."""

    claim: RestoreClaim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class FinishRestore:
    """Finish a restore and delete its command from the queue.

    Before the deletion, the leader requests the pre-restore backup, and writes the `etcd-cluster-created` marker and
    the receipt (the record that the restore completed).
    """

    claim: RestoreClaim
    command: RestoreCommand


@dataclass(frozen=True, slots=True, kw_only=True)
class ForgetCommand:
    """Delete a restore command that is already recorded as completed.

    The completion record (`_receipt.json`) prevents the command from running again.
    """

    command: RestoreCommand


@dataclass(frozen=True, slots=True, kw_only=True)
class AbortRestore:
    """Roll back a restore that has started but has not passed its point of no return.

    The leader releases the old members from quarantine, discards the unpacked backup data and marks the command as
    failed.
    """

    claim: RestoreClaim
    command: RestoreCommand
    #: Peers that must discard the data that they unpacked for this restore.
    peers: tuple[str, ...]
    #: Peers of the old cluster that must be released from quarantine.
    fenced: tuple[str, ...]
    code: str
    reason: str
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class AbandonRestore:
    """Abandon a restore that is stuck after its point of no return, because an operator superseded it with another."""

    claim: RestoreClaim
    command: RestoreCommand
    #: Name of the restore command that supersedes this one.
    successor: str
    #: True if clients may have written to the data of the abandoned restore. In that case the even older data, which
    #: the abandoned restore replaced, must never serve clients again, whatever the outcome of the superseding restore.
    has_served: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DropPreparation:
    """Have a peer discard data that it unpacked for a restore that is no longer active.

    Such leftover data prevents the peer from preparing other restores.
    """

    peer: str
    token: str


# --- Operating a running cluster


@dataclass(frozen=True, slots=True, kw_only=True)
class LiftQuarantine:
    """Release one member from quarantine so that clients can reach it again. This restarts its etcd."""

    peer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteMarker:
    """Rewrite the missing `etcd-cluster-created` marker of a running cluster.

    The cluster itself is never re-created because of a missing marker.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeBackup:
    """Take a backup from the first of `peers` that succeeds, and respond to the requests that were waiting for it."""

    peers: tuple[str, ...]
    why: str
    requests: tuple[BackupRequest, ...] = ()
    #: True on the final attempt at a pre-restore backup, which accepts a copy of the replaced data even if it may lack
    #: the latest writes.
    is_last_attempt: bool = False

    @property
    def kind(self) -> str:
        """The one-word reason for the backup, as recorded in the manifest and in metrics.

        An operator's request takes precedence, then the reason of any other request, then the reason given by the rule
        (`why`).
        """
        reasons = {request.reason for request in self.requests}
        return REASON_REQUEST if REASON_REQUEST in reasons else min(reasons, default=self.why)


@dataclass(frozen=True, slots=True, kw_only=True)
class RefuseBackup:
    """Respond to a backup request with an error, because the backup cannot be taken."""

    request: BackupRequest
    code: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteBackups:
    """Delete the backups that the retention policy no longer covers."""

    names: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NoteIncarnation:
    """Record the cluster token of the running cluster in the control store.

    The next restore must know which cluster it replaces, even if no member of that cluster is left to report the token.
    """

    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SwapInLate:
    """Have a member switch to the restored data if it was unreachable when the other members switched.

    The member then catches up like any other member that was down.
    """

    peer: str
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AddLearner:
    """Add an empty peer to etcd's member list as a learner, and have it join. Peers are never added as voters."""

    peer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinLearner:
    """Resume an interrupted join by starting a peer that is listed as a learner but never came up."""

    peer: str
    member_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PromoteLearner:
    """Promote a learner to a voting member. etcd rejects the promotion until the learner has caught up."""

    member_id: int
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveMember:
    """Remove a member from etcd's member list."""

    member_id: int
    name: str
    why: str
    #: ID of the operator request that caused the removal, or "" if the leader decided on it.
    request: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StopRemoved:
    """Have a peer whose member was removed stop its etcd and move its data to the trash."""

    peer: str
    #: ID of the operator request that replaces the member, or "" if the leader decided on this.
    request: str = ""


# --- Maintenance


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeVersion:
    """Restart one member with another etcd version, after moving the raft leadership away from it."""

    peer: str
    to: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EnableDowngrade:
    """Enable etcd's downgrade mode (3.6 and later), which lets members with a lower minor version join.

    The leader first has etcd validate the downgrade.
    """

    to: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelDowngrade:
    """Cancel a downgrade that was enabled in etcd."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareHashes:
    """Compare the key hashes of all members at one revision, and remember the result. This action is read-only."""

    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Defragment:
    """Defragment the database of one member, after moving the raft leadership away from it.

    The member serves no requests during the defragmentation.
    """

    peer: str
    #: ID of the operator request that caused the defragmentation, or "" if the leader decided on it.
    request: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Compact:
    """Compact etcd's key history up to a revision."""

    revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Disarm:
    """Clear etcd alarms whose cause has been resolved."""

    alarms: tuple[RaisedAlarm, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangePeerUrls:
    """Update a member's peer URLs in etcd's member list to the configured ones, and have the member listen on them.

    The raft leadership is moved away from the member first.
    """

    peer: str
    urls: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveRaftLeader:
    """Transfer the raft leadership to a member, at an operator's request."""

    peer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveRaftLeaderAway:
    """Transfer the raft leadership from `stalled` to the healthy member `peer`."""

    stalled: str
    peer: str
    member_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswerMemberRequest:
    """Report the outcome of a member request to the operator. `code` is "" if the request succeeded."""

    request: MemberRequest
    text: str
    code: str = ""
    hint: str = ""
    #: True if the request was started, so that it may have had an effect despite the `code`.
    failed: bool = False


#: The actions that advance a restore. `RestoreEnd` lists the actions that end a restore command without recording a new
#: successful restore.
RestoreStep = (
    ClaimRestore
    | TakeOverClaim
    | PrepareRestore
    | NoteReplaced
    | RehearseKeeping
    | Fence
    | PassPointOfNoReturn
    | HoldClients
    | CommitRestore
    | VerifyRestored
    | KeepLatest
    | RestoreExactly
    | OpenRestored
)
RestoreEnd = RejectCommand | ForgetCommand | AbortRestore | AbandonRestore
RestoreAction = RestoreStep | FinishRestore | RestoreEnd | DropPreparation
MembershipAction = SwapInLate | AddLearner | JoinLearner | PromoteLearner | RemoveMember | StopRemoved
MaintenanceAction = (
    ChangeVersion | EnableDowngrade | CancelDowngrade | CompareHashes | ChangePeerUrls | Defragment | Compact | Disarm
)
RequestedAction = MoveRaftLeader | AnswerMemberRequest
FormationAction = DecideFormation | StartMembers | SealFormation | WriteMarker | NoteIncarnation
BackupAction = TakeBackup | RefuseBackup | DeleteBackups
Action = (
    Wait
    | Rest
    | FormationAction
    | RestoreAction
    | MembershipAction
    | MaintenanceAction
    | LiftQuarantine
    | MoveRaftLeaderAway
    | BackupAction
    | RequestedAction
)

RuleResult = Action | Notice | None


def is_operator_requested(action: Action) -> bool:
    """Return True if an operator requested the action, as opposed to the schedule, the spec or a rule."""
    if isinstance(action, TakeBackup):
        return action.kind == REASON_REQUEST and bool(action.requests)
    return isinstance(action, RestoreAction | RequestedAction)


def should_yield_to_restore(backup: TakeBackup) -> bool:
    """Return True if this backup should be canceled when a restore starts.

    A running backup would compete with the restore for disk bandwidth and time, and would fail once the restore
    quarantines the members. Two kinds of backup are not canceled, because they save data that may otherwise be lost.
    These are a backup that an operator requested, and a backup of the data that an earlier restore replaced.
    """
    return backup.kind not in {REASON_REQUEST, REASON_PRE_RESTORE}


def describe_action(action: Action) -> str:
    """Return a short description of the action for log lines and status output."""
    description = "".join(f" {c.lower()}" if c.isupper() else c for c in type(action).__name__).strip()
    match action:
        case Wait() | RejectCommand() | AbortRestore() | RefuseBackup():
            description += f" ({action.code}): {action.reason}"
        case StartMembers() | PrepareRestore() | Fence() | CommitRestore() | VerifyRestored() | OpenRestored():
            description += f" on {', '.join(action.peers)}"
        case DecideFormation() | ClaimRestore():
            description += f" with {', '.join(action.members)}"
        case ChangeVersion() | ChangePeerUrls() | Defragment() | StopRemoved() | DropPreparation():
            description += f" of {action.peer}"
        case LiftQuarantine() | AddLearner() | JoinLearner() | SwapInLate():
            description += f" of {action.peer}"
        case MoveRaftLeader() | MoveRaftLeaderAway():
            description += f" to {action.peer}"
        case PromoteLearner() | RemoveMember():
            description += f" {action.name or 'unnamed'} ({action.member_id:x})"
    return description
