"""The leader's loop: while the lock is held, notify, observe, decide, execute, and look again.

It owns the rhythm, the retries and the news for status; rules, looking and doing are elsewhere. While another manager
leads, it only waits. Errors of a round are remembered as troubles of the rule (which then pauses) or, where there was no
decision, of the looking itself; nothing but a bug ends the loop.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

from agents.addresses import ip_in
from agents.errors import AgentError, TransientError
from etcdmanager.config.spec import host_name
from etcdmanager.leader import actions as a
from etcdmanager.leader.actions import describe
from etcdmanager.leader.authority import AcknowledgedAuthority, LeaderAuthority
from etcdmanager.leader.decide import Decision, decide
from etcdmanager.leader.execute import Executor
from etcdmanager.leader.group import Surroundings
from etcdmanager.leader.health import to_keep
from etcdmanager.leader.member_calls import Order
from etcdmanager.leader.memory import Memory
from etcdmanager.leader.observe import Observer
from etcdmanager.leader.recorder import Witness
from etcdmanager.leader.view import ClusterView
from etcdmanager.leadership.claim import RELUCTANCE
from etcdmanager.leadership.lock import LeaderLock, Lease, boot_clock
from etcdmanager.leadership.promise import PROMISE, have_majority
from etcdmanager.peering import messages as m

log = logging.getLogger(__name__)

#: Between two looks when all is well. Each costs a listing of the control store, and most of what a leader takes of the processors. What
#: root asks on a control-plane node does not wait for it (`config.wake_socket`).
AT_REST = timedelta(seconds=4)
#: The same for a while after an operator asked for something: one who works on a cluster asks for more.
ATTENTIVE = timedelta(milliseconds=500)
ATTENTIVE_FOR = timedelta(minutes=2)
#: While something is awaited that takes a second or two: an etcd that starts, a peer that joins.
WAITING = timedelta(milliseconds=500)
#: While a restore waits for etcds that start: the outage lasts as long.
RESTORING = timedelta(milliseconds=200)
#: The pause after an action, so that the next look sees its effect. A step of a restore has taken effect when it is answered, and clients
#: are waiting: there the pause is shorter.
AFTER_ACTION = timedelta(milliseconds=100)
AFTER_RESTORE_STEP = timedelta(milliseconds=10)
#: How often a manager that does not lead looks whether it does now; where it has taken the lock, it is woken.
FOLLOWING = timedelta(seconds=2)

NOTIFY_WITHIN = timedelta(seconds=3)
#: A leader that sees no quorum and no more than half of the managers gives others the chance to do better: after so long at first, then
#: after twice as long each time, because nobody may be there who can.
ABSTAIN_AFTER = timedelta(seconds=20)
ABSTAIN_AT_MOST_EVERY = timedelta(minutes=10)
#: How long it stays away from the lock. The manager that reaches most others takes it within 5 s, the rest only RELUCTANCE later.
ABSTAIN_FOR = RELUCTANCE + timedelta(seconds=8)
#: Changes of the list of members. Two leaders must never make them at the same time, so they need more than the lock.
_CHANGES_THE_LIST = (a.AddLearner, a.JoinLearner, a.PromoteLearner, a.RemoveMember)
#: Codes of waits that another manager, which reaches more of the others, might end.
_HELPLESS = frozenset({"no-quorum", "managers-cut-off"})

#: NTP turns a clock slowly for less; what is counted in rounds does not notice.
CLOCK_WAS_SET = timedelta(seconds=1)
#: A backup that takes longer goes on by itself. Most take less, and are over when the leader looks again.
BACKUP_AWAITED = timedelta(seconds=2)
#: How often leadership is asserted while nothing is done; before anything is done it always is.
ASSERT_EVERY = timedelta(seconds=10)
#: How often the members' addresses are told again although nothing changed: a peer's hosts file may have been replaced.
ENDPOINTS_EVERY = timedelta(minutes=1)


#: After a wait, by the phase that the cluster is in.
_PAUSES = {"running": timedelta(seconds=1), "restoring": RESTORING}


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderNews:
    """What the loop has to tell, swapped whole after each round; status and metrics read it."""

    leading: bool
    epoch: int = 0
    view: ClusterView | None = None
    decision: Decision | None = None
    #: Since when this decision (rule and code) stands.
    since: datetime | None = None
    #: Why the last round came to no decision, "" if it did.
    error: str = ""
    error_code: str = ""
    rounds: int = 0


@dataclass(slots=True, kw_only=True)
class _Term:
    """One leadership: its epoch's token, authority and memory."""

    lease: Lease
    token: str
    authority: LeaderAuthority
    memory: Memory = field(default_factory=Memory)
    #: When all peers that answered last accepted this leadership.
    asserted_at: datetime | None = None
    #: Managers that accepted this leadership and whose last promise to a former leader is over. They make it no new one.
    ours_alone: set[str] = field(default_factory=set)
    told_endpoints: tuple[m.MemberMapEntry, ...] = ()
    told_at: datetime | None = None
    #: When something was done last that an operator had asked for.
    asked_at: datetime | None = None


class LeaderLoop:
    """Runs until cancelled. `news` may be read at any time."""

    def __init__(  # noqa: PLR0913  two clocks, which a simulation sets
        self,
        around: Surroundings,
        lock: LeaderLock,
        observer: Observer,
        executor: Executor,
        *,
        dns_suffix: str = "",
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
        elapsed: Callable[[], float] = boot_clock,
        woken: asyncio.Event | None = None,
    ) -> None:
        """`woken` ends a pause: somebody waits for us, or the lock has become ours."""
        self._woken = woken or asyncio.Event()
        self._elapsed = elapsed
        self._around = around
        self._lock = lock
        self._observer = observer
        self._executor = executor
        self._dns_suffix = dns_suffix
        self._now = now
        #: When the round began, by our clock and in seconds that never jump.
        self._looked = (now(), elapsed())
        self._term: _Term | None = None
        self.news = LeaderNews(leading=False)
        self._decided = ""
        self._helpless_since: datetime | None = None
        self._abstained = 0
        self._witnesses: list[Witness] = []
        #: The backup that is being taken, or was taken since the last round.
        self._backup: asyncio.Task[timedelta] | None = None
        #: Whether it ends where a restore begins.
        self._backup_gives_way = False

    def add_witness(self, witness: Witness) -> None:
        """Have a witness told of everything from now on."""
        self._witnesses.append(witness)

    async def run(self) -> None:
        """Lead whenever the lock says so."""
        try:
            while True:
                self._woken.clear()
                pause = await self.round()
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause.total_seconds()):
                        await self._woken.wait()
        finally:
            self.end()

    def end(self) -> None:
        """Wait no more for a backup that is being taken."""
        if self._backup is not None:
            self._backup.cancel()

    async def _make_way(self) -> None:
        """End a backup that a restore need not wait for; its member drops what there is of it."""
        if self._backup is None or self._backup.done() or not self._backup_gives_way:
            return
        log.info("the backup that is being taken makes way for a restore")
        backup, self._backup = self._backup, None
        backup.cancel()
        await asyncio.wait({backup})

    async def round(self) -> timedelta:
        """Do one round and return how long to wait before the next."""
        self._end_of_backup()
        lease = self._lock.lease
        if lease is None and self._term is not None and self._lock.orphaned == self._term.lease.epoch:
            return await self._round_without_store(self._term)
        if lease is None:
            self._term = None
            if self.news.leading:
                log.warning("leading no longer")
                for witness in self._witnesses:
                    witness.leads_no_longer(self.news.epoch)
                self.news = LeaderNews(leading=False)
            return FOLLOWING
        if self._term is None or self._term.lease.epoch != lease.epoch:
            self._term = self._new_term(lease)
        self._follow_clock(self._term)
        self._term.memory.is_backing_up = self._backup is not None
        try:
            asserted = self._term.asserted_at
            if asserted is None or self._moment() - asserted >= ASSERT_EVERY:
                await self._assert_leadership(self._term)
            alone = frozenset(self._term.ours_alone)
            with self._timed("observe"):
                view = await self._observer.observe(self._term.memory, epoch=lease.epoch, now=self._moment())
        except AgentError as error:
            self._term.memory.look_failed(self._moment())
            self._tell_error(lease, error)
            return WAITING
        await self._keep_health(self._term, view)
        await self._tell_endpoints(self._term, view)
        return await self._act(self._term, view, alone)

    def _end_of_backup(self) -> None:
        """Forget a backup that is over; where it ended by a bug, that ends us, as anywhere else."""
        if self._backup is not None and self._backup.done():
            backup, self._backup = self._backup, None
            backup.result()

    def _follow_clock(self, term: _Term) -> None:
        """Notice that our clock was set: a member that is away for a moment would seem to be so for hours, or would never be replaced."""
        before, self._looked = self._looked, (self._now(), self._elapsed())
        by = self._looked[0] - before[0] - timedelta(seconds=self._looked[1] - before[1])
        if abs(by) > CLOCK_WAS_SET:
            log.warning("our clock was set by %+.0f s", by.total_seconds())
            term.memory.clock_was_set(by)
            term.asserted_at = term.told_at = term.asked_at = self._helpless_since = None

    def _moment(self) -> datetime:
        """Return the time by our clock as it stood when the round began; one that is set meanwhile is followed in the next round."""
        return self._looked[0] + timedelta(seconds=self._elapsed() - self._looked[1])

    async def _round_without_store(self, term: _Term) -> timedelta:
        """Repair membership under the epoch that was ours when the store went away, as long as a majority of managers promises it."""
        self._follow_clock(term)
        began = self._elapsed()
        try:
            promised = await self._ask_for_promises(term)
            view = await self._observer.observe(term.memory, epoch=term.lease.epoch, now=self._moment(), store_away=True)
        except AgentError as error:
            term.memory.look_failed(self._moment())
            self._tell_error(term.lease, error)
            return AT_REST
        await self._tell_endpoints(term, view)
        decision = decide(view)
        self._tell(term, view, decision)
        if isinstance(decision.action, a.Rest | a.Wait) or not have_majority(view.members or (), promised):
            return AT_REST
        authority = AcknowledgedAuthority(term.authority.header, until=began + PROMISE.total_seconds(), elapsed=self._elapsed)
        return await self._execute(term, decision, Order(action=decision.action, view=view, authority=authority, memory=term.memory))

    async def _ask_for_promises(self, term: _Term) -> frozenset[str]:
        """Return who promises to have any later leader wait. Somebody who heard of a later one ends this leadership."""
        answers = await self._claim(term, promise=PROMISE)
        for _, answer in answers:
            if answer.highest_epoch > term.lease.epoch:
                self._lock.outgrow(answer.highest_epoch)
                raise TransientError(f"another manager leads with epoch {answer.highest_epoch}", code="leadership-over")
        return frozenset(info.id for info, answer in answers if info.keeps_promises and answer.accepted)

    def _new_term(self, lease: Lease) -> _Term:
        token = secrets.token_urlsafe(16)
        authority = LeaderAuthority(self._lock, lease, cluster_name=self._around.cluster_name, token=token, elapsed=self._elapsed)
        self._decided = ""
        self._looked = (self._now(), self._elapsed())
        for witness in self._witnesses:
            witness.leads(lease.epoch)
        return _Term(lease=lease, token=token, authority=authority, memory=Memory(former=lease.former))

    async def _act(self, term: _Term, view: ClusterView, alone: frozenset[str]) -> timedelta:
        """Decide, tell, execute; return the pause that fits."""
        decision = decide(view)
        self._tell(term, view, decision)
        term.memory.forget_moot(decision.rule, view.now)
        if self._could_others_do_better(view, decision):
            log.warning("giving the leadership up for a while: %s", describe(decision.action))
            self._abstained = min(self._abstained + 1, 10)
            self._helpless_since = None
            self._lock.abstain(ABSTAIN_FOR)
            return FOLLOWING
        if isinstance(decision.action, a.Rest):
            return ATTENTIVE if term.asked_at is not None and view.now - term.asked_at < ATTENTIVE_FOR else AT_REST
        if isinstance(decision.action, a.Wait):
            is_begun = any(queued.claim is not None for queued in view.queue)
            return _PAUSES["running"] if decision.phase == "restoring" and not is_begun else _PAUSES.get(decision.phase, WAITING)
        try:
            await self._assert_leadership(term)
        except AgentError as error:
            self._tell_error(term.lease, error)
            return WAITING
        if isinstance(decision.action, _CHANGES_THE_LIST) and not have_majority(view.members or (), alone):
            if view.now == self.news.since:
                log.info("membership waits until a majority of managers is promised to no former leader")
            return WAITING
        return await self._execute(term, decision, Order(action=decision.action, view=view, authority=term.authority, memory=term.memory))

    async def _execute(self, term: _Term, decision: Decision, order: Order) -> timedelta:
        """Do it, and return how long to wait before the next look; a backup that takes long is not waited for."""
        if isinstance(order.action, a.ClaimRestore):
            await self._make_way()
        if not isinstance(order.action, a.TakeBackup):
            return await self._carry_out(term, decision, order)
        self._backup_gives_way = a.gives_way(order.action)
        self._backup = asyncio.create_task(self._carry_out(term, decision, order))
        try:
            await asyncio.wait({self._backup}, timeout=BACKUP_AWAITED.total_seconds())
        except asyncio.CancelledError:
            self.end()
            raise
        return self._backup.result() if self._backup.done() else AFTER_ACTION

    async def _carry_out(self, term: _Term, decision: Decision, order: Order) -> timedelta:
        began = self._elapsed()
        try:
            with self._timed("act"):
                await self._executor.execute(order)
        except AgentError as error:
            for witness in self._witnesses:
                witness.failed(decision.rule, decision.action, error)
            trouble = term.memory.failed(decision.rule, error, self._moment(), decision.action)
            log.warning("%s failed (%s, %d times): %s", decision.rule, trouble.code, trouble.count, error)
            return WAITING
        for witness in self._witnesses:
            witness.done(decision.rule, decision.action, order.view, timedelta(seconds=self._elapsed() - began))
        term.memory.succeeded(decision.rule, decision.action)
        if a.was_asked_for(decision.action):
            term.asked_at = order.view.now
        return AFTER_RESTORE_STEP if decision.phase == "restoring" else AFTER_ACTION

    def _could_others_do_better(self, view: ClusterView, decision: Decision) -> bool:
        """Return whether we have been helpless, and cut off from half of the managers, for long enough to let others try."""
        action = decision.action
        alone = 2 * len(view.peers) <= len(view.peers) + len(view.absent)
        if not (alone and isinstance(action, a.Wait) and action.code in _HELPLESS):
            if not alone:
                self._abstained = 0
            self._helpless_since = None
            return False
        self._helpless_since = self._helpless_since or view.now
        return view.now - self._helpless_since >= min(ABSTAIN_AFTER * (1 << self._abstained), ABSTAIN_AT_MOST_EVERY)

    @contextmanager
    def _timed(self, step: str) -> Iterator[None]:
        began = self._elapsed()
        try:
            yield
        finally:
            for witness in self._witnesses:
                witness.stepped(step, timedelta(seconds=self._elapsed() - began))

    async def _assert_leadership(self, term: _Term) -> None:
        """Have every peer that answers accept this leadership; one that started anew, or never heard, is told again.

        A peer that has accepted a higher epoch makes us give ours up and take one above it.
        """
        with self._timed("assert"):
            answers = await self._claim(term)
        for info, answer in answers:
            if answer.accepted:
                if not answer.promised:
                    term.ours_alone.add(info.id)
                continue
            if answer.highest_epoch >= term.lease.epoch:
                # The lock was lost together with the control store, and began again at one.
                self._lock.outgrow(answer.highest_epoch)
            raise TransientError(
                f"our leadership bid was not accepted by peer {info.id}: {answer.refusal or 'it gave no reason'}", code="leadership-refused"
            )
        term.asserted_at = self._moment()

    async def _claim(self, term: _Term, *, promise: timedelta = timedelta()) -> list[tuple[m.PeerInfo, m.LeadershipAnswer]]:
        """Claim this leadership before everybody whom we see; return who answers what."""
        infos = {peer: info for peer in self._around.group.known() if (info := self._around.group.info(peer)) is not None}
        mine = infos.get(self._around.me)
        if mine is None:
            raise TransientError("our own server does not answer us yet", code="self-unheard")
        healthy = tuple(infos[p] for p in sorted(infos))
        view = m.View(leader=mine, leadership_token=term.token, healthy=healthy, epoch=term.lease.epoch, promise=promise)
        answers = await asyncio.gather(*(self._notify(info.id, view) for info in healthy))
        return [(info, answer) for info, answer in zip(healthy, answers, strict=True) if answer is not None]

    async def _notify(self, peer: str, view: m.View) -> m.LeadershipAnswer | None:
        """Return a peer's answer; None where it does not answer: then it is absent, and its etcd is not ours to change."""
        connection = self._around.group.connection(peer)
        if connection is None:
            return None
        try:
            return await connection.notify_leadership(view, deadline=NOTIFY_WITHIN)
        except AgentError as error:
            log.debug("%s does not hear that we lead: %s", peer, error)
            return None

    async def _keep_health(self, term: _Term, view: ClusterView) -> None:
        """Write down which members do not serve, and since when, where that changed: the next leader counts on from there."""
        wanted = to_keep(term.memory.silent_now(), term.memory.kept, by=self._around.me, epoch=term.lease.epoch, now=view.now)
        if wanted is None or view.members is None:
            return
        try:
            term.authority.require()
            await asyncio.to_thread(self._around.control.write_unhealthy, wanted)
        except AgentError as error:
            log.debug("since when members do not serve is not written down: %s", error)
            return
        term.memory.kept = wanted

    async def _tell_endpoints(self, term: _Term, view: ClusterView) -> None:
        """Tell every peer the names and addresses of all, for their hosts files; only where members have DNS names."""
        if not self._dns_suffix:
            return
        entries = members_map(view, self._where, self._dns_suffix)
        fresh = term.told_at is not None and view.now - term.told_at < ENDPOINTS_EVERY
        if entries == term.told_endpoints and fresh:
            return
        results = await asyncio.gather(*(self._tell_one(peer.id, entries) for peer in view.peers))
        if all(results):
            term.told_endpoints, term.told_at = entries, view.now

    def _where(self, peer: str) -> tuple[str, ...]:
        """Return where a peer is, or was last: another machine may have its earlier addresses by now."""
        info = self._around.group.info(peer)
        return info.endpoints if info is not None else self._around.group.addresses(peer)[:1]

    async def _tell_one(self, peer: str, entries: tuple[m.MemberMapEntry, ...]) -> bool:
        connection = self._around.group.connection(peer)
        if connection is None:
            return False
        try:
            await connection.update_endpoints(entries, deadline=NOTIFY_WITHIN)
        except AgentError as error:
            log.debug("%s does not take the members' addresses: %s", peer, error)
            return False
        return True

    def _tell(self, term: _Term, view: ClusterView, decision: Decision) -> None:
        """Log a decision when it changes, and swap the news."""
        words = describe(decision.action)
        changed = f"{decision.rule} {words}" != self._decided
        if changed:
            self._decided = f"{decision.rule} {words}"
            log.info("decided to %s%s", words, f" by rule {decision.rule}" if decision.rule else "")
        since = view.now if changed or self.news.since is None else self.news.since
        self.news = LeaderNews(leading=True, epoch=term.lease.epoch, view=view, decision=decision, since=since, rounds=self.news.rounds + 1)

    def _tell_error(self, lease: Lease, error: AgentError) -> None:
        """Log an error of looking when it changes, and swap the news; the last view stays for reference."""
        for witness in self._witnesses:
            witness.failed("", None, error)
        if str(error) != self.news.error:
            log.warning("no decision (%s): %s", error.code, error)
        self._decided = ""
        rounds = self.news.rounds + 1
        told = replace(self.news, leading=True, epoch=lease.epoch, decision=None, rounds=rounds)
        self.news = replace(told, error=str(error), error_code=error.code)


def members_map(view: ClusterView, where: Callable[[str], tuple[str, ...]], dns_suffix: str) -> tuple[m.MemberMapEntry, ...]:
    """Return whose names and addresses are told to all: of the peers that answer, and of members whose managers do not. Pure.

    An etcd outlives its manager, and the others' etcds must find it. Where nobody tells who is a member, nobody is forgotten.
    """
    away = (absent.id for absent in view.absent if view.members is None or any(member.name == absent.id for member in view.members))
    names = sorted({*(peer.id for peer in view.peers), *away})
    addresses = {name: tuple(address for address in where(name) if ip_in(address.rpartition(":")[0])) for name in names}
    return tuple(m.MemberMapEntry(name=name, dns=host_name(name, dns_suffix), addresses=addresses[name]) for name in names)
