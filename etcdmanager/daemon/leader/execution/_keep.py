"""Choose the member that keeps the latest objects in a restore, and take back a failed attempt."""

from __future__ import annotations

import asyncio
import logging
from datetime import timedelta

from agents.errors import AgentError, DeadlineError
from etcdmanager.daemon.leader._keep_actions import KeepLatest, RestoreExactly
from etcdmanager.daemon.leader.execution.member_calls import ActionContext, MemberCalls
from etcdmanager.daemon.leader.rules._restore_keep import TIMEOUT_CODE
from etcdmanager.peering._kept import KeepLatestRequest, KeptObjects
from etcdmanager.stored.backups._facts.restored_etcd import RestoredEtcd
from etcdmanager.stored.backups.restoring.revision_bump import BUMP

log = logging.getLogger(__name__)

#: The time for an attempt with a complete local copy, while the clients of a cluster that worked are waiting.
_LOCAL_TIMEOUT = timedelta(minutes=2)
#: The time for an attempt that downloads a backup and its deltas. The cluster had no quorum anyway.
_STORE_TIMEOUT = timedelta(minutes=10)


async def request_keeping(calls: MemberCalls, order: ActionContext, action: KeepLatest, storage: str) -> KeptObjects:
    """Have the member with the newest copy of the replaced data keep the objects, or another one after a failure."""
    claim = action.claim
    complete: tuple[str, ...] = ()
    peers = action.peers
    if claim.replaces is not None:
        copies, _ = await calls._rank_copies(claim.replaces, action.peers)  # noqa: SLF001
        complete = copies.whole
        peers = (*copies.whole, *copies.lesser)
    peer = peers[action.failures % len(peers)]
    bump = claim.bump or BUMP
    request = KeepLatestRequest(
        cluster_token=claim.token,
        storage=storage,
        restored_revision=claim.revision,
        backup_revision=claim.revision - bump if claim.revision >= bump else claim.revision,
        replaced_token=claim.replaces.token if claim.replaces is not None else "",
        is_copy_complete=peer in complete,
    )
    timeout = _LOCAL_TIMEOUT if request.is_copy_complete else _STORE_TIMEOUT
    try:
        kept = await calls.get_connection(peer)._keep_latest(request, order.authority.header, deadline=timeout)  # noqa: SLF001
    except DeadlineError as error:
        raise DeadlineError(f"timed out keeping objects on {peer}: {error}", code=TIMEOUT_CODE) from error
    counts = ", ".join(f"{one.count} {one.noun}" for one in kept.counts)
    log.info("peer %s kept the latest objects from %s: %s", peer, kept.source, counts or "none differ")
    return kept


async def revert_keeping(calls: MemberCalls, order: ActionContext, action: RestoreExactly) -> KeptObjects:
    """Take back the writes of failed attempts, and return the outcome. If that fails too, the outcome says so."""
    log.error("restoring %s exactly: %s", action.claim.backup, action.reason)
    if not action.peer:
        return KeptObjects(failure=action.reason)
    try:
        async with asyncio.timeout(_LOCAL_TIMEOUT.total_seconds()):
            etcd = RestoredEtcd(calls.get_etcd_client(order.get_peer(action.peer)), action.claim.revision)
            await etcd.revert(before_batch=order.authority.require_valid)
    except (AgentError, TimeoutError) as error:
        log.warning("failed to revert the kept objects: %r", error)
        return KeptObjects(failure=f"{action.reason}; any objects that were already written remain")
    return KeptObjects(failure=action.reason)
