"""Send a change of etcd's member list to the first member that accepts it."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence

from agents.errors import TransientError
from etcdmanager.daemon.leader.state.view import ObservedPeer

log = logging.getLogger(__name__)


async def send_member_change(
    send: Callable[[ObservedPeer], Awaitable[object]], preferred: ObservedPeer, serving: Sequence[ObservedPeer]
) -> None:
    """Call `send` for `preferred`, and for each other serving member while they report an unhealthy cluster.

    A member judges by its own connections, and refuses before it proposes the change. After a network fault, one
    connection attempt that times out late can leave a connected peer marked as inactive until etcd restarts.
    """
    *earlier, last = preferred, *(peer for peer in serving if peer is not preferred)
    for peer in earlier:
        try:
            await send(peer)
        except TransientError as error:
            if error.code != "etcd-unhealthy-cluster":
                raise
            log.info("%s refused to change the member list, asking another member: %s", peer.id, error)
        else:
            return
    await send(last)
