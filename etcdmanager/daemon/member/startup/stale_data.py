"""Check at startup whether a restore has replaced this member's cluster or is past its point of no return.

A restore can happen while a machine is off. Two such machines could form a quorum of the old cluster, and would serve
clients alongside the restored cluster until the leader finds them and archives their data
(`leader.rules.membership.retire_replaced`). Their etcd is therefore started in quarantine.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from datetime import timedelta

from agents.errors import AgentError
from etcdmanager.daemon.member.loop import MemberController
from etcdmanager.stored.control.store import ControlStore

log = logging.getLogger(__name__)

#: Timeout for checking the control store at startup. An unavailable store must not prevent etcd from starting, and
#: delays it only once, by this long. The check then continues in the background.
_CHECK_TIMEOUT = timedelta(seconds=3)
#: The running checks. The event loop keeps only weak references to tasks.
_checks: set[asyncio.Task[None]] = set()


async def quarantine_if_replaced(member: MemberController, control: ControlStore) -> None:
    """Quarantine the local etcd if the control store shows that a restore replaced its cluster.

    This happens before etcd starts, unless the store is slow.
    """
    state = (await member.read_state()).state
    if state is None or state.cluster is None or state.quarantined:
        return
    check = asyncio.create_task(_check_token(member, control, state.cluster.token))
    _checks.add(check)
    check.add_done_callback(_checks.discard)
    await asyncio.wait({check}, timeout=_CHECK_TIMEOUT.total_seconds())
    if check.done():
        check.result()
    else:
        log.warning("starting etcd while still checking whether a restore has replaced cluster %s", state.cluster.token)


async def _check_token(member: MemberController, control: ControlStore, token: str) -> None:
    try:
        replaced = await asyncio.to_thread(control.read_outdated_tokens)
    except AgentError as error:
        log.warning("cannot check whether a restore has replaced cluster %s: %s", token, error)
        return
    if token not in replaced:
        return
    async with member.desire:
        # The leader may have switched this member to the restored data in the meantime.
        state = (await member.read_state()).state
        if state is None or state.cluster is None or state.cluster.token != token:
            return
        log.warning("cluster %s is being replaced or was replaced by a restore: quarantining the local etcd", token)
        await member.write_state(replace(state, quarantined=True))
    member.wake()
