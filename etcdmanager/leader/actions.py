"""What the leader may do: a closed union of values. A rule answers with one; `etcdmanager.leader.execute` does it.

An answer is an Action (do this, and ask nobody else), a Remark (this rule cannot act for a reason worth telling;
ask the next one) or None (not this rule's case).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TypeVar

from etcdmanager.config.spec import ClusterSpec
from etcdmanager.control.backup_request import PRE_RESTORE, REQUEST, BackupRequest
from etcdmanager.control.claim import Claim
from etcdmanager.control.formation import Formation
from etcdmanager.control.member_requests import MemberRequest
from etcdmanager.control.replaced_data import ReplacedData
from etcdmanager.control.restore_command import RestoreCommand
from etcdmanager.etcd.answers import RaisedAlarm


@dataclass(frozen=True, slots=True, kw_only=True)
class Remark:
    """Why a rule did not act; shown in status until it goes away. The code is stable (docs/codes.md lists them)."""

    code: str
    reason: str
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """Do nothing in this round, and let no later rule do anything either, for this reason."""

    code: str
    reason: str
    hint: str = ""


_Told = TypeVar("_Told", Remark, Wait)


def listing(kind: type[_Told], code: str, found: Iterable[str], *, say: str = "{}", between: str = "; ", hint: str = "") -> _Told | None:
    """Return a Remark or a Wait that tells everything that was `found`, in place of the {} in what it is to `say`; None for nothing."""
    told = between.join(found)
    return kind(code=code, reason=say.replace("{}", told), hint=hint) if told else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rest:
    """All is as it should be."""


# --- no cluster yet


@dataclass(frozen=True, slots=True, kw_only=True)
class DecideFormation:
    """Write down who will form the new cluster, under a fresh token, before anybody is told."""

    members: tuple[str, ...]
    spec: ClusterSpec


@dataclass(frozen=True, slots=True, kw_only=True)
class StartMembers:
    """Tell `peers` to start as founding members of the decided formation."""

    formation: Formation
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class SealFormation:
    """Write the spec and the created-marker; then the formation record is history."""

    formation: Formation


# --- restoring


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimRestore:
    """Take a queued restore on: one claim, conditionally created, with a fresh token and its members.

    The old cluster is backed up first from one of `save_first`, where any is named: then what it `replaces` is in nobody's reach later.
    """

    command: RestoreCommand
    members: tuple[str, ...]
    replaces: ReplacedData | None = None
    save_first: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeOverClaim:
    """Continue a claim that an earlier leader left, under our epoch."""

    claim: Claim


@dataclass(frozen=True, slots=True, kw_only=True)
class RejectCommand:
    """Move an unclaimed command to failed: nothing was begun, nothing changed."""

    command: RestoreCommand
    code: str
    reason: str
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrepareRestore:
    """Have `peers` fetch, verify and unpack the backup beside their live data; the old cluster goes on serving."""

    claim: Claim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NoteReplaced:
    """Correct the record of which member has the newest of the data that is replaced: that changed while the members prepared."""

    claim: Claim
    replaces: ReplacedData


@dataclass(frozen=True, slots=True, kw_only=True)
class Fence:
    """Move the etcd of `peers` to the quarantine port, so that no client writes what would be lost."""

    claim: Claim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PassPointOfNoReturn:
    """Record that the swap is authorised; from here on the restore is only retried forward."""

    claim: Claim


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitRestore:
    """Have `peers` swap the prepared data in: old etcd stopped, old data to the trash, new etcd started."""

    claim: Claim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifyRestored:
    """Compare hashes and revisions of all restored members, and record key count and revision."""

    claim: Claim
    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class FinishRestore:
    """Ask for a backup of what was replaced, write the marker and the receipt, then delete the command."""

    claim: Claim
    command: RestoreCommand


@dataclass(frozen=True, slots=True, kw_only=True)
class ForgetCommand:
    """Delete a command whose receipt exists; a receipt makes a replay impossible."""

    command: RestoreCommand


@dataclass(frozen=True, slots=True, kw_only=True)
class AbortRestore:
    """Give a claimed restore up before its point of no return: drop what was prepared, lift what was fenced, fail the command."""

    claim: Claim
    command: RestoreCommand
    #: Peers whose preparation is to be dropped.
    peers: tuple[str, ...]
    #: Peers of the old cluster that are to be let out of quarantine.
    fenced: tuple[str, ...]
    code: str
    reason: str
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class AbandonRestore:
    """Give a restore up that is stuck after its point of no return, because an operator asked for another one in its place."""

    claim: Claim
    command: RestoreCommand
    #: The command that takes its place.
    successor: str
    #: Whether clients may have written to what it restored: what it replaced must never serve again then, whatever becomes of the other.
    has_served: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DropPreparation:
    """Have a peer drop restored data that no claim speaks of any more; it could prepare nothing else meanwhile."""

    peer: str
    token: str


# --- running


@dataclass(frozen=True, slots=True, kw_only=True)
class LiftQuarantine:
    """Let clients reach one member again; its etcd restarts."""

    peer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteMarker:
    """Write the created-marker again from the living cluster; never the reverse."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeBackup:
    """Back up from the first of `peers` that can, and answer the requests that waited for it."""

    peers: tuple[str, ...]
    why: str
    requests: tuple[BackupRequest, ...] = ()
    #: Whether a copy of replaced data will do that may lack the last writes.
    is_last_attempt: bool = False

    @property
    def kind(self) -> str:
        """Return why in one word, for manifest and metrics: what an operator asked for, else what else was asked for, else the rule's."""
        reasons = {request.reason for request in self.requests}
        return REQUEST if REQUEST in reasons else min(reasons, default=self.why)


@dataclass(frozen=True, slots=True, kw_only=True)
class RefuseBackup:
    """Answer a request for a backup that cannot be taken."""

    request: BackupRequest
    code: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteBackups:
    """Delete backups that retention no longer asks for."""

    names: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NoteIncarnation:
    """Write down which cluster token lives: the next restore replaces it, also where nobody is left who could say it."""

    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SwapInLate:
    """Have a member that was away at the swap of a restore put its prepared data in place; it catches up like any that was down."""

    peer: str
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AddLearner:
    """Add an empty peer to etcd's list as a learner and have it join; never as a voter."""

    peer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinLearner:
    """Have a peer start that was listed as a learner but never came up: the join was interrupted."""

    peer: str
    member_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PromoteLearner:
    """Make a learner that has caught up a voter; etcd refuses while it has not."""

    member_id: int
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveMember:
    """Take a member off etcd's list."""

    member_id: int
    name: str
    why: str
    #: The id of the request that this is for; "" where nobody asked.
    request: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StopRemoved:
    """Have a peer whose member was removed stop its etcd; its data goes to the trash."""

    peer: str


# --- maintenance


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeVersion:
    """Have one member run another version of etcd; raft's lead is moved away from it first."""

    peer: str
    to: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EnableDowngrade:
    """Have etcd (3.6 on) let members of a lower minor line join; it checks first whether it can."""

    to: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelDowngrade:
    """Take an enabled downgrade back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareHashes:
    """Compare the keys of all members at one revision; it changes nothing, and what it finds is remembered."""

    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Defragment:
    """Rewrite one member's database file without holes; it serves nothing meanwhile, and does not lead raft."""

    peer: str
    #: The id of the request that this is for; "" where nobody asked.
    request: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Compact:
    """Forget what was before a revision."""

    revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Disarm:
    """Clear alarms whose cause is gone."""

    alarms: tuple[RaisedAlarm, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangePeerUrls:
    """Have etcd list a member under its configured peer URLs, and the member listen there; raft's lead is moved away from it first."""

    peer: str
    urls: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveRaftLeader:
    """Have a member lead raft, because an operator asked for it."""

    peer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswerMemberRequest:
    """Tell an operator what became of a request about a member; `code` is "" where it is done."""

    request: MemberRequest
    text: str
    code: str = ""


#: The steps of a restore, and how a command ends otherwise than by a receipt.
RestoreStep = ClaimRestore | TakeOverClaim | PrepareRestore | NoteReplaced | Fence | PassPointOfNoReturn | CommitRestore | VerifyRestored
RestoreEnd = RejectCommand | ForgetCommand | AbortRestore | AbandonRestore
RestoreAction = RestoreStep | FinishRestore | RestoreEnd | DropPreparation
MembershipAction = SwapInLate | AddLearner | JoinLearner | PromoteLearner | RemoveMember | StopRemoved
MaintenanceAction = ChangeVersion | EnableDowngrade | CancelDowngrade | CompareHashes | ChangePeerUrls | Defragment | Compact | Disarm
RequestedAction = MoveRaftLeader | AnswerMemberRequest
FormationAction = DecideFormation | StartMembers | SealFormation | WriteMarker | NoteIncarnation
BackupAction = TakeBackup | RefuseBackup | DeleteBackups
Action = (
    Wait | Rest | FormationAction | RestoreAction | MembershipAction | MaintenanceAction | LiftQuarantine | BackupAction | RequestedAction
)

Answer = Action | Remark | None


def was_asked_for(action: Action) -> bool:
    """Return whether an operator asked for it just now, rather than the schedule, the spec or a rule."""
    if isinstance(action, TakeBackup):
        return action.kind == REQUEST and bool(action.requests)
    return isinstance(action, RestoreAction | RequestedAction)


def gives_way(backup: TakeBackup) -> bool:
    """Return whether a backup that is being taken ends where a restore begins: it would take disks and time from it, and fail at its fence.

    What an operator asked for goes on, for it is of the data that is about to go; and so does what a former restore replaced.
    """
    return backup.kind not in {REQUEST, PRE_RESTORE}


def describe(action: Action) -> str:
    """Return the action as a few words for a log line."""
    words = "".join(f" {c.lower()}" if c.isupper() else c for c in type(action).__name__).strip()
    match action:
        case Wait() | RejectCommand() | AbortRestore() | RefuseBackup():
            words += f" ({action.code}): {action.reason}"
        case StartMembers() | PrepareRestore() | Fence() | CommitRestore() | VerifyRestored():
            words += f" on {', '.join(action.peers)}"
        case DecideFormation() | ClaimRestore():
            words += f" with {', '.join(action.members)}"
        case ChangeVersion() | ChangePeerUrls() | Defragment() | StopRemoved() | DropPreparation():
            words += f" of {action.peer}"
        case LiftQuarantine() | AddLearner() | JoinLearner() | SwapInLate():
            words += f" of {action.peer}"
        case MoveRaftLeader():
            words += f" to {action.peer}"
        case PromoteLearner() | RemoveMember():
            words += f" {action.name or 'unnamed'} ({action.member_id:x})"
        case _:
            pass
    return words
