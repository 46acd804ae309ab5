"""Detect a rollback: find the stored states whose writes etcd must have, and check whether its members have them.

The newest state is not enough, because the leader does not delay backups or deltas for the comparison. The functions
that read the store block.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from agents.errors import AccessError, NotFoundError, VerificationError
from etcdmanager.stored.backups.formats.bolt import StoredMember
from etcdmanager.stored.backups.formats.manifest import POINT_IN_TIME, BackupManifest
from etcdmanager.stored.backups.restoring.safety_rules import has_member_id_from_cluster_token, list_manifest_members
from etcdmanager.stored.backups.storage.listing import is_verified_and_intact
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.backup_name import IMPORTED_SUFFIX
from etcdmanager.stored.control.backup_request import REASON_PRE_RESTORE, REASON_UPSTREAM
from etcdmanager.stored.control.restore_records import RestoreClaim
from etcdmanager.stored.control.rollback_record import Rollback
from etcdmanager.stored.deltas.chain import DeltaChainId, last_reachable_revision
from etcdmanager.stored.deltas.collect import read_linearized_status
from etcdmanager.stored.deltas.forks import differs_from_backup, differs_from_changes, read_last_changes
from etcdmanager.stored.deltas.segment import Change
from etcdmanager.stored.deltas.store import DeltaStore, ListedDelta

if TYPE_CHECKING:
    from etcdmanager.etcd.client import EtcdClient
    from etcdmanager.etcd.responses import MemberStatus

#: A backup that has been in the store for this long has been compared with the states before it.
_SETTLED_AFTER = timedelta(minutes=10)
#: Limits the requests after a burst of backups.
_MAX_BACKUPS = 16
#: These backups hold past data on purpose.
_PAST_REASONS = frozenset({POINT_IN_TIME, REASON_PRE_RESTORE})


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredState:
    """A full backup, or the last revision to which deltas lead from it."""

    backup: str
    manifest: BackupManifest
    revision: int
    at: datetime
    #: The delta chain, or "" if the full backup has the revision.
    chain: str = ""
    #: The last changes up to the revision, if deltas have them.
    changes: tuple[Change, ...] = ()
    #: True if upstream took a later backup. Its restores leave no other trace in the store.
    precedes_upstream: bool = False


def read_recent_states(backups: BackupStore, *, now: datetime) -> list[StoredState]:
    """Return the states that were the newest one at some time in the last minutes, newest first."""
    deltas = DeltaStore(backups.store, backups.keys)
    fulls = list(_iter_recent_backups(backups, now))
    chains = deltas.list_entries() if fulls else {}
    bases: dict[tuple[DeltaChainId | None, int, int], StoredState] = {}
    for full in fulls:
        cluster_id = full.manifest.cluster_id
        chain = max((c for c in chains if c.cluster_id == cluster_id and c.started_at <= full.at), default=None)
        stored = chains[chain] if chain else ()
        end = last_reachable_revision([delta.span for delta in stored], after=full.revision)
        key = (chain, cluster_id, end)
        # The oldest backup that leads to a revision is used, because later ones may be from after a rollback.
        raft_index = max(full.manifest.raft_index, bases.get(key, full).manifest.raft_index)
        bases[key] = replace(full, manifest=replace(full.manifest, raft_index=raft_index))
    return [
        _extend(full, deltas, chain, chains[chain], end) if chain else full for (chain, _, end), full in bases.items()
    ]


def read_missing_state(backups: BackupStore, rollback: Rollback) -> StoredState | None:
    """Return the state that a rollback names, or None if its full backup is gone."""
    if (manifest := backups.read_manifest(rollback.backup)) is None:
        return None
    state = StoredState(backup=rollback.backup, manifest=manifest, revision=rollback.revision, at=rollback.at)
    deltas = DeltaStore(backups.store, backups.keys)
    chain = DeltaChainId.parse(rollback.chain)
    return _extend(state, deltas, chain, deltas.list_entries().get(chain, ()), state.revision) if chain else state


def is_replaced_by_restore(state: StoredState, claim: RestoreClaim | None, trashed_tokens: Collection[str]) -> bool:
    """Return whether a restore explains that etcd has another cluster ID than a stored state. No I/O.

    `claim` belongs to the restore that created the members' token, if the store records one. `trashed_tokens` are the
    other tokens in the members' trash, to which upstream's restores also move the replaced data.
    """
    if state.precedes_upstream or has_member_id_from_cluster_token(
        list_manifest_members(state.manifest), trashed_tokens
    ):
        return True
    if claim is None or has_member_id_from_cluster_token(list_manifest_members(state.manifest), [claim.token]):
        return False
    return state.revision < claim.revision or state.manifest.taken_at <= (claim.committing_at or claim.claimed_at)


def is_from_another_cluster(
    state: StoredState, *, name: str, tokens: Collection[str], live: Sequence[StoredMember]
) -> bool:
    """Return whether a state with another cluster ID was copied into the store, for example to clone it. No I/O.

    The IDs of founding members derive from the cluster token. If the `live` members have no such ID either, they may
    have been restored by hand, and only the names of the kops clusters can decide.
    """
    if has_member_id_from_cluster_token(list_manifest_members(state.manifest), tokens):
        return False
    has_other_name = bool(name) and state.manifest.cluster not in {"", name}
    return has_other_name or has_member_id_from_cluster_token(live, tokens)


async def describe_missing_writes(members: Mapping[int, EtcdClient], state: StoredState) -> str | None:
    """Return what shows that most members lack a state's writes, "" if they have them, or None if that is unknown.

    `members` holds the serving members by ID. A minority that differs has diverged, which is no reason for a restore.
    """
    source = state.manifest.member_id
    results: list[str | None] = []
    for member_id in sorted(members, key=lambda each: each != source):
        results.append(await _compare(members[member_id], state))
        # If the backup's own member still has its hash, another hash shows only that the members differ.
        if member_id == source and results[-1] == "":
            state = replace(state, manifest=replace(state.manifest, hash_kv=0))
    findings = [result for result in results if result]
    if 2 * len(findings) > len(results):
        return findings[0]
    return "" if 2 * results.count("") > len(results) else None


def _iter_recent_backups(backups: BackupStore, now: datetime) -> Iterator[StoredState]:
    precedes_upstream = False
    own = [listed for listed in backups.list() if not listed.text.endswith(IMPORTED_SUFFIX)]
    for listed in reversed(own[-_MAX_BACKUPS:]):
        manifest = backups.read_manifest(listed.text) if listed.has_manifest else None
        if manifest is not None:
            if manifest.reason in _PAST_REASONS or not is_verified_and_intact(listed, manifest):
                continue
            yield StoredState(
                backup=listed.text,
                manifest=manifest,
                revision=manifest.revision,
                at=listed.taken_at,
                precedes_upstream=precedes_upstream,
            )
        precedes_upstream |= not listed.has_manifest or (manifest is not None and manifest.reason == REASON_UPSTREAM)
        # A spooled backup arrives long after it was taken. The first backup of a chain does so only in a copied store.
        if now - (listed.taken_at if listed.begins_life else listed.modified) > _SETTLED_AFTER:
            return


def _extend(
    full: StoredState, deltas: DeltaStore, chain: DeltaChainId, stored: Sequence[ListedDelta], end: int
) -> StoredState:
    """Return the state at the revision `end`, or `full` if no readable delta ends there."""
    last = next((delta for delta in stored if delta.span.last == end), None)
    if last is None:
        return full
    try:
        changes = read_last_changes(deltas, chain, [delta.span for delta in stored if delta.span.last <= end])
    except AccessError, VerificationError:
        return full
    if end == full.manifest.revision:
        return replace(full, changes=changes)
    return replace(full, revision=end, at=last.modified, chain=str(chain), changes=changes)


async def _compare(client: EtcdClient, state: StoredState) -> str | None:
    status = await read_linearized_status(client)
    is_same_id = status.cluster_id == state.manifest.cluster_id
    position = f"etcd served revision {status.revision}" + ("" if is_same_id else f" of cluster {status.cluster_id:x}")
    if status.revision < state.revision:
        return position
    try:
        differs = await _differs_at_revision(client, state, status)
    except NotFoundError as error:
        if error.code != "etcd-compacted":
            raise
        differs = await _differs_now(client, state)
    if differs is not None:
        return f"{position} with other changes up to revision {state.revision}" if differs else ""
    # Within one history, the raft index never falls. `etcdutl snapshot restore` resets it, even with the same ID.
    if not is_same_id or status.raft_index < state.manifest.raft_index:
        return f"{position} from another raft log, in which those writes could not be found"
    return None


async def _differs_at_revision(client: EtcdClient, state: StoredState, status: MemberStatus) -> bool | None:
    if state.changes:
        return await differs_from_changes(client, state.changes)
    if state.revision != state.manifest.revision:
        return None
    return await differs_from_backup(client, state.manifest, status)


async def _differs_now(client: EtcdClient, state: StoredState) -> bool | None:
    """Compare the keys that have not changed since a compacted state. Return None if they prove nothing."""
    has_last_write = False
    for key, change in {change.key: change for change in state.changes}.items():
        found = await client.get(key)
        if found is not None and found.mod_revision <= state.revision:
            if (found.mod_revision, found.value) != (change.revision, change.value):
                return True
            has_last_write |= change.revision == state.revision
    return False if has_last_write else None
