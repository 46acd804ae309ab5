"""Have a member rehearse or keep the latest objects in a restore, and take back a failed attempt.

A member can outlive the request of a leader that timed out or died. etcd therefore accepts only the writes of the
attempt that `ATTEMPT_KEY` names, and that key is deleted before the outcome is recorded.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta

from agents.errors import AgentError, DeadlineError, NotFoundError, TransientError
from etcdmanager.daemon.leader.actions import KeepLatest, RehearseKeeping, RestoreExactly
from etcdmanager.daemon.leader.execution.member_calls import SHORT_TIMEOUT, ActionContext, MemberCalls
from etcdmanager.daemon.leader.rules.kept_objects import REHEARSAL_TIMEOUT, UNRECORDED_CODE, needs_shrinking
from etcdmanager.etcd.client import DEFRAGMENT_TIMEOUT, EtcdClient
from etcdmanager.peering.kept import ATTEMPT_KEY, TIMEOUT_CODE, KeepLatestRequest, KeptObjects
from etcdmanager.stored.backups.kept_objects.restored_etcd import RestoredEtcd
from etcdmanager.stored.backups.restoring.restore_tool import BUMP
from etcdmanager.stored.control.backup_request import ReplacedData
from etcdmanager.stored.control.restore_records import RestoreClaim

log = logging.getLogger(__name__)

#: The time for an attempt with a complete local copy, while the clients of a cluster that worked are waiting.
_LOCAL_TIMEOUT = timedelta(minutes=2)
#: The time for an attempt that downloads a backup and its deltas. The cluster had no quorum anyway.
_STORE_TIMEOUT = timedelta(minutes=10)


async def request_rehearsal(
    calls: MemberCalls, order: ActionContext, action: RehearseKeeping, *, storage: str
) -> KeptObjects:
    """Have a member compare its prepared data with the old cluster, and return the outcome that it expects."""
    claim = action.claim
    prepared = order.get_peer(action.peer).prepared
    revision = prepared.revision if prepared is not None else 0
    request = KeepLatestRequest(
        cluster_token=claim.token,
        storage=storage,
        restored_revision=revision,
        backup_revision=_remove_bump(revision, claim),
        step=action.progress.step,
        is_rehearsal=True,
    )
    order.authority.require_valid()
    connection = calls.get_connection(action.peer)
    return await connection.keep_latest(request, order.authority.header, deadline=REHEARSAL_TIMEOUT)


async def shrink_database(
    calls: MemberCalls, order: ActionContext, name: str, claim: RestoreClaim, *, revision: int
) -> None:
    """Drop a restored member's history before `revision` if its file is nearly full. A failure is only logged."""
    peer = order.get_peer(name)
    if (claim.token, name) in order.memory.shrunk or not needs_shrinking(peer, claim):
        return
    log.info("compacting and defragmenting %s, because its restored database nearly fills the quota", name)
    order.authority.require_valid()
    try:
        # If the restore tool has scheduled this compaction, etcd waits for it before it returns the error.
        # etcd 3.4 cannot hash a compacted revision, and the verification of `revision` may be repeated.
        with suppress(NotFoundError):
            await calls.get_etcd_client(peer).compact(revision - 1, physical=True, deadline=DEFRAGMENT_TIMEOUT)
        order.memory.shrunk.add((claim.token, name))
        await calls.get_connection(name).defragment(order.authority.header, deadline=DEFRAGMENT_TIMEOUT)
    except AgentError as error:
        log.warning("failed to shrink the restored database of %s: %s", name, error)


async def request_keeping(
    calls: MemberCalls, order: ActionContext, action: KeepLatest, *, storage: str, replaced: ReplacedData | None
) -> KeptObjects:
    """Have the member with the newest copy of `replaced` keep the objects, or another one after a failure."""
    claim = action.claim
    complete: tuple[str, ...] = ()
    peers = action.peers
    if replaced is not None:
        copies, _ = await calls.rank_copies(order, replaced, action.peers)
        complete = tuple(sorted(copies.whole, key=lambda peer: peer != action.progress.rehearsed_on))
        peers = tuple(peer for peer in (*complete, *copies.lesser) if peer in action.peers)
    peer = peers[action.failures % len(peers)]
    client = calls.get_etcd_client(order.get_peer(peer))
    request = KeepLatestRequest(
        cluster_token=claim.token,
        storage=storage,
        restored_revision=claim.revision,
        backup_revision=_remove_bump(claim.revision, claim),
        replaced_token=replaced.token if replaced is not None else "",
        is_copy_complete=peer in complete,
        attempt=await _start_attempt(client, order),
        step=action.progress.step,
    )
    timeout = _LOCAL_TIMEOUT if request.is_copy_complete else _STORE_TIMEOUT
    try:
        kept = await calls.get_connection(peer).keep_latest(request, order.authority.header, deadline=timeout)
    except DeadlineError as error:
        raise DeadlineError(f"timed out keeping objects on {peer}: {error}", code=TIMEOUT_CODE) from error
    await _end_attempts(client, order)
    counts = ", ".join(f"{one.count} {one.noun}" for one in kept.counts)
    log.info("peer %s kept the latest objects from %s: %s", peer, kept.source, counts or "none differ")
    return kept


async def revert_keeping(calls: MemberCalls, order: ActionContext, action: RestoreExactly) -> KeptObjects:
    """Stop all attempts, take their writes back if `action` allows that, and return the outcome."""
    log.error("restoring %s exactly: %s", action.claim.backup, action.reason)
    client = calls.get_etcd_client(order.get_peer(action.peer))
    if not action.reverts:
        try:
            await _end_attempts(client, order)
        except AgentError as error:
            log.warning("failed to stop the attempts to keep objects: %s", error)
        return KeptObjects(failure=f"{action.reason}; any objects that were already written remain")
    # An etcd at its quota has accepted no attempt, and would reject this one too.
    if await client.read_revision(deadline=SHORT_TIMEOUT) > action.claim.revision:
        attempt = await _start_attempt(client, order)
        etcd = RestoredEtcd(client._with_guard(ATTEMPT_KEY, attempt.encode()), action.claim.revision)  # noqa: SLF001
        try:
            async with asyncio.timeout(_LOCAL_TIMEOUT.total_seconds()):
                await etcd.revert(before_batch=order.authority.require_valid)
        except TimeoutError as error:
            raise DeadlineError(f"timed out reverting the kept objects on {action.peer}", code=TIMEOUT_CODE) from error
        await _end_attempts(client, order)
    return KeptObjects(failure=action.reason)


@contextmanager
def mark_store_errors() -> Iterator[None]:
    """Distinguish the leader's own trouble with the store from a failed attempt."""
    try:
        yield
    except AgentError as error:
        message = f"cannot record the progress of keeping objects: {error}"
        raise TransientError(message, code=UNRECORDED_CODE, hint=error.hint) from error


def _remove_bump(revision: int, claim: RestoreClaim) -> int:
    bump = claim.bump or BUMP
    return revision - bump if revision >= bump else revision


async def _start_attempt(client: EtcdClient, order: ActionContext) -> str:
    """Make etcd reject the writes of all earlier attempts, and return the name of a new one."""
    attempt = secrets.token_hex(8)
    order.authority.require_valid()
    await client.put(ATTEMPT_KEY, attempt.encode(), deadline=order.authority.limit_deadline(SHORT_TIMEOUT))
    return attempt


async def _end_attempts(client: EtcdClient, order: ActionContext) -> None:
    order.authority.require_valid()
    await client.delete(ATTEMPT_KEY, deadline=order.authority.limit_deadline(SHORT_TIMEOUT))
