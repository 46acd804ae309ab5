"""Single effects on peers, each authorised and with a deadline; `execute` and `restoring` combine them into actions."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial

from agents.errors import AgentError, ConflictError, DeadlineError, InvariantError, TransientError
from agents.stores.protocol import STORE_FULL
from etcdmanager.backups.store import BackupStore
from etcdmanager.config.spec import ClusterSpec, EtcdNode
from etcdmanager.control.backup_request import BackupAnswer, BackupRequest, longest_pin
from etcdmanager.control.replaced_data import ReplacedData
from etcdmanager.control.store import ControlStore
from etcdmanager.etcd.client import EtcdClient
from etcdmanager.leader.actions import Action, TakeBackup
from etcdmanager.leader.authority import Authority
from etcdmanager.leader.group import Surroundings
from etcdmanager.leader.memory import Memory
from etcdmanager.leader.rules.quarantine import is_raft_leader
from etcdmanager.leader.undo_copies import copies_of
from etcdmanager.leader.view import ClusterView, Peer
from etcdmanager.peering import messages as m
from etcdmanager.peering.client import Peer as PeerConnection

log = logging.getLogger(__name__)

#: Handlers persist what is desired and return; writing and syncing a small file takes milliseconds.
SHORT = timedelta(seconds=10)
#: 8 GiB, etcd's largest recommended database, streamed, compressed and uploaded at 10 MB/s or more.
BACKUP = timedelta(minutes=15)
#: Reading one file of etcd's log, 64 MiB, takes seconds where its entries are small.
REPLACED = timedelta(seconds=30)

_PASSING = (TransientError, DeadlineError)


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """An action, the view that it was decided on, and by whose authority it is carried out."""

    action: Action
    view: ClusterView
    authority: Authority
    memory: Memory

    def peer(self, peer_id: str) -> Peer:
        """Return a peer that the action names; a rule that names one that it did not see has a bug."""
        peer = self.view.peer(peer_id)
        if peer is None:
            raise InvariantError(f"the action names {peer_id}, which the view does not have")
        return peer

    def serving(self) -> Peer:
        """Return a serving member to ask; the raft leader where it is known, for it needs no forwarding. TransientError without any."""
        serving = self.view.serving
        if not serving:
            raise TransientError("no member serves", code="no-quorum")
        return next((p for p in serving if is_raft_leader(p)), serving[0])

    def nodes(self, members: Iterable[str]) -> tuple[EtcdNode, ...]:
        """Return the etcd nodes of peers, by what they say of themselves; TransientError where one does not answer."""
        nodes = []
        for member in members:
            peer = self.view.peer(member)
            if peer is None:
                raise TransientError(f"{member} does not answer, and its URLs are needed", code="peer-absent")
            nodes.append(replace(peer.node, tls_enabled=all(url.startswith("https://") for url in peer.node.peer_urls)))
        return tuple(nodes)


class MemberCalls:
    """What can be done to one peer, or to several at once."""

    def __init__(self, around: Surroundings) -> None:
        self._around = around

    def connection(self, peer: str) -> PeerConnection:
        """Return the way to a peer; TransientError where nobody ever said where it is."""
        connection = self._around.group.connection(peer)
        if connection is None:
            raise TransientError(f"nobody knows where {peer} is", code="peer-unknown")
        return connection

    def etcd(self, peer: Peer) -> EtcdClient:
        """Return a client to a peer's etcd, where it listens now."""
        return self._around.etcds.client(peer.node, quarantined=peer.quarantined)

    async def on_all(self, peers: Iterable[str], work: Callable[[str], Awaitable[None]]) -> None:
        """Do `work` on all peers at the same time, wait for all, then raise the worst of what failed: what will not pass by itself."""
        results = await asyncio.gather(*(work(peer) for peer in peers), return_exceptions=True)
        failures = [r for r in results if isinstance(r, BaseException)]
        if failures:
            raise next((f for f in failures if not isinstance(f, TransientError | DeadlineError | ConflictError)), failures[0])

    async def join(self, order: Order, peer: str, request: m.JoinRequest) -> None:
        """Take a peer through one step of becoming a member."""
        await self.connection(peer).join(request, order.authority.header, deadline=order.authority.within(SHORT))

    async def set_quarantine(self, order: Order, peer: str, *, quarantined: bool) -> None:
        """Have a peer persist where its etcd is to listen; its own loop restarts it."""
        request = m.ReconfigureRequest(quarantined=quarantined)
        await self.connection(peer).reconfigure(request, order.authority.header, deadline=order.authority.within(SHORT))

    async def commit(self, order: Order, peer: str, token: str) -> None:
        """Have a peer put what it prepared for `token` in place of what it runs."""
        deadline = order.authority.within(SHORT)
        archived = await self.connection(peer).commit_restore(token, order.authority.header, deadline=deadline)
        log.info("%s swaps in cluster %s%s", peer, token, f"; {archived} is in its trash" if archived else "")

    async def lift(self, order: Order, peer_id: str) -> None:
        """Let clients reach a member; where it leads raft and another can, the lead is moved first, so that clients notice less."""
        await self.reconfigure(order, peer_id, m.ReconfigureRequest(quarantined=False))

    async def reconfigure(self, order: Order, peer_id: str, request: m.ReconfigureRequest) -> None:
        """Have one serving member run otherwise, which restarts its etcd; raft's lead is moved away first where it can be."""
        await self.lead_elsewhere(order, order.peer(peer_id))
        await self.connection(peer_id).reconfigure(request, order.authority.header, deadline=order.authority.within(SHORT))

    async def lead_elsewhere(self, order: Order, peer: Peer) -> None:
        """Have another member lead raft where `peer` does; not being able to is no error."""
        if is_raft_leader(peer):
            await self._move_raft_leader_away(order, peer)

    async def take_backup(
        self, order: Order, peers: Iterable[str], *, reason: str, label: str = "", replaced: ReplacedData | None = None
    ) -> m.TakenBackup:
        """Return the backup that the first peer that can takes; where none can, the error of one that may be able to later.

        It is of the running cluster, or else of what a restore `replaced`.
        """
        spec = order.view.spec or spec_as_seen(order.view)
        if replaced is not None:
            spec = replace(spec, etcd_version=replaced.etcd_version)
        info = m.BackupInfo(cluster_spec=spec)
        token = replaced.token if replaced is not None else ""
        request = m.TakeBackupRequest(storage=self._around.backups.url, info=info, reason=reason, label=label, replaced_token=token)
        worst: AgentError = InvariantError("a backup was decided with nobody to take it from")
        began = order.view.now - order.memory.clock_set_by
        for peer in peers:
            connection, header = self.connection(peer), order.authority.header
            from_disk = replaced is None and order.peer(peer).etcd is None
            try:
                if order.peer(peer).is_ours:
                    taken = await connection.take_backup(replace(request, from_disk=from_disk), header, deadline=BACKUP)
                else:
                    taken = m.TakenBackup(name=await connection.do_backup(request.storage, info, header, deadline=BACKUP))
            except AgentError as error:
                log.warning("no backup from %s: %s", peer, error)
                if error.code == STORE_FULL:
                    raise  # Another member would read its whole database for nothing.
                if not isinstance(worst, _PASSING):
                    worst = error
                continue
            if replaced is None and not from_disk:
                order.memory.backup_taken(taken.name, began + order.memory.clock_set_by)
            order.memory.backups_changed()
            log.info("backup %s from %s: revision %d, %d ms (%s)", taken.name, peer, taken.revision, taken.duration_ms, reason)
            return taken
        raise worst

    async def take_undo(self, order: Order, action: TakeBackup, replaced: ReplacedData, *, label: str) -> tuple[m.TakenBackup, str]:
        """Return a backup of what a restore replaced, and what it may lack, "" for nothing.

        A copy that may lack something is taken only where no better one can be hoped for, or at the last attempt.
        """
        told = dict(zip(action.peers, await asyncio.gather(*(self._log_end(p, replaced.token) for p in action.peers)), strict=True))
        copies = copies_of(replaced, action.peers, {peer: end for peer, end in told.items() if isinstance(end, m.LogEnd)})
        take = partial(self.take_backup, order, reason=action.kind, replaced=replaced)
        if copies.whole:
            try:
                return await take(copies.whole, label=label), ""
            except AgentError as error:
                if not copies.lesser or error.code == STORE_FULL or (isinstance(error, _PASSING) and not action.is_last_attempt):
                    raise
        elif not action.is_last_attempt:
            ran_it = (replaced.member, *replaced.others)
            if away := [p for p in ran_it if isinstance(told.get(p), _PASSING) or order.view.absence(p) is not None]:
                raise TransientError(f"the last writes before the restore may lie at {', '.join(away)}", code="replaced-data-away")
        return await take(copies.lesser, label=f"{label}; {copies.doubt}"), copies.doubt

    async def _log_end(self, peer: str, token: str) -> m.LogEnd | AgentError:
        """Return how much a peer keeps of replaced data, or why it does not say. What it was seen to have while it ran may be long past."""
        try:
            return await self.connection(peer).describe_replaced(token, deadline=REPLACED)
        except AgentError as error:
            log.info("how much %s keeps of cluster %s is not known: %s", peer, token, error)
            return error

    async def _move_raft_leader_away(self, order: Order, peer: Peer) -> None:
        """Move raft's lead to the follower that is furthest ahead; an election costs a second, so failing to is not an error."""
        followers = [
            p.etcd
            for p in order.view.peers
            if p.serves and p.etcd is not None and p.id != peer.id and p.cluster_token == peer.cluster_token
        ]
        if not followers:
            return
        target = max(followers, key=lambda status: (status.raft_index, status.member_id))
        try:
            await self.etcd(peer).move_leader(target.member_id, deadline=order.authority.within(SHORT))
        except AgentError as error:
            log.warning("raft's lead stays at %s: %s", peer.id, error)


def spec_as_seen(view: ClusterView) -> ClusterSpec:
    """Return what the cluster is, for the metadata of a backup where nobody says what it should be; a restore asks for a spec."""
    count = len(view.members) if view.members else len(view.configured)
    versions = sorted({p.etcd_version for p in view.configured if p.etcd_version})
    return ClusterSpec(member_count=count, etcd_version=versions[0] if versions else "")


def new_token() -> str:
    """Return a fresh cluster token: 16 random bytes as 22 characters, as Go's."""
    return secrets.token_urlsafe(16)


def answer_requests(
    backups: BackupStore, control: ControlStore, requests: Sequence[BackupRequest], name: str, *, now: datetime, doubt: str = ""
) -> None:
    """Pin a backup as long as the longest of its requests asks for, if one does, then answer them: an answer finds what it asked for."""
    if any(request.keep for request in requests):
        backups.pin(name, until=longest_pin(requests))
    for request in requests:
        control.answer_backup(BackupAnswer(id=request.id, answered_at=now, backup=name, doubt=doubt))


#: Its former name.
Hands = MemberCalls
