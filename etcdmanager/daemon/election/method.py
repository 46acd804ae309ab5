"""Choose between the two kinds of election: the lock in the store, or a majority of the managers (decision 0004).

All managers must use the same kind, even if their checks of the store disagree or they cannot reach each other. The
store therefore records the choice. A manager that finds the store unable to hold the lock writes `_majority.json`, and
every manager that sees this marker uses the majority from then on.

The choice is made once per epoch. The two kinds never yield two leaders, because each side writes before it reads:

    lock candidate       write the lock record ──▶ check for the marker ──▶ lead only if there is none
    majority candidate   write the marker ──▶ read the lock record ──▶ campaign only after it has expired

A holder that renews in time need not keep checking, because its record never expires. It reads the marker again only
after its first renewal, after a late renewal, and after a peer has refused to be a witness. If the marker exists, the
holder releases the lock and joins the majority.
"""

from __future__ import annotations

import logging
from contextlib import AbstractContextManager, suppress
from datetime import timedelta
from functools import partial

from agents.errors import AgentError, NotFoundError, TransientError
from agents.stores.protocol import ImmutableObjectError, unwrap_store
from agents.values.backup_layout import MAJORITY_KEY
from etcdmanager.daemon.election.elector import ElectionSetup, Elector, LeaderLease
from etcdmanager.daemon.election.lock import LeaderLock
from etcdmanager.daemon.election.lock_record import IDLE_POLL_INTERVAL, LockRecord
from etcdmanager.daemon.election.majority import MajorityElection
from etcdmanager.daemon.election.pace import Sender, StorePace, send_once
from etcdmanager.peering.leases import LeaseKind, LeaseRequest, LeaseResponse

log = logging.getLogger(__name__)

_MARKER_CONTENT = b'{"election": "majority"}\n'
#: Time without a leader, while the store responds, after which the store is checked again. A bucket can lose its
#: conditional writes, for example when versioning is turned on at Hetzner.
_RECHECK_STORE_AFTER = timedelta(seconds=30)


class _MarkerFoundError(Exception):
    """The store has the marker, so the lock must not be used."""


class Election:
    """A manager's `Leadership`, provided by the lock until the store turns out to require a majority."""

    def __init__(self, setup: ElectionSetup, *, _send: Sender = send_once) -> None:
        self._setup = setup
        self.elapsed = setup.elapsed
        self._pace = StorePace(setup.elapsed, _send)
        self._lock = LeaderLock(
            unwrap_store(setup.control),  # The lock needs the service's own conditional writes, not an emulation.
            setup.me,
            now=setup.now,
            elapsed=setup.elapsed,
            reluctance=setup.reluctance,
            group=setup.group,
            require_lock_in_use=self._require_no_marker,
            pace=self._pace,
        )
        self._majority = MajorityElection(setup, self._pace)
        self.current: Elector = self._lock
        self._should_check_marker = True
        #: The earliest time of the next step, after an attempt to choose the kind of election has failed.
        self._retry_at = 0.0
        #: The time since which there has been no leader although the store was available.
        self._leaderless_since = setup.elapsed()

    @property
    def lease(self) -> LeaderLease | None:
        """See `Elector.lease`."""
        return self.current.lease

    @property
    def orphaned_epoch(self) -> int | None:
        """See `Elector.orphaned_epoch`."""
        return self.current.orphaned_epoch

    @property
    def last_seen_record(self) -> LockRecord | None:
        """See `Elector.last_seen_record`."""
        return self.current.last_seen_record

    @property
    def is_held(self) -> bool:
        """See `Elector.is_held`."""
        return self.current.is_held

    def require(self, epoch: int) -> timedelta:
        """See `Elector.require`."""
        return self.current.require(epoch)

    def raise_epoch_above(self, epoch: int) -> None:
        """See `Elector.raise_epoch_above`."""
        self.current.raise_epoch_above(epoch)

    def step_down_for(self, pause: timedelta) -> None:
        """See `Elector.step_down_for`."""
        self.current.step_down_for(pause)

    def verify_store_soon(self) -> None:
        """See `Elector.verify_store_soon`."""
        self.current.verify_store_soon()

    def watch_store(self) -> AbstractContextManager[None]:
        """See `Elector.watch_store`."""
        return self.current.watch_store()

    def get_takeover_delay(self) -> timedelta | None:
        """See `Elector.get_takeover_delay`."""
        return self.current.get_takeover_delay()

    def count_missing_voters(self) -> int:
        """Return how many more managers must be reachable for an election by majority, or 0 if the lock is in use."""
        if self.current is self._lock:
            return 0
        return max(self._majority.quorum - 1 - len(self._setup.group().healthy), 0)

    def list_healthy_peers(self) -> list[str]:
        """Return the IDs of the peers that receive lease requests."""
        return sorted(self._setup.group().healthy)

    def handle_request(self, sender: str, request: LeaseRequest) -> LeaseResponse:
        """Grant or refuse a peer's request. A request for a vote suggests that the peer has written the marker."""
        self._should_check_marker |= request.kind in {LeaseKind.PRE_VOTE, LeaseKind.VOTE}
        return self.current.handle_request(sender, request)

    def next_step_delay(self) -> timedelta:
        """Return the time until the next `step` is due."""
        return max(self.current.next_step_delay(), timedelta(seconds=self._retry_at - self.elapsed()))

    def step(self) -> None:
        """Send the store requests of the current election, after switching to the majority if the store requires it."""
        if self.current is self._lock:
            try:
                if self._is_lock_usable():
                    self._step_lock()
                    return
            except _MarkerFoundError, ImmutableObjectError:
                # A retention policy can be added long after the store has passed its check.
                pass
            self._switch_to_majority()
        self._majority.step()

    def release(self) -> None:
        """Give up the leadership permanently, because the manager is stopping."""
        try:
            self.current.release()
        finally:
            self.current.step_down_for(timedelta(days=1))

    def _step_lock(self) -> None:
        """Use the lock, and check the store again if it responds but no manager can acquire the lock."""
        try:
            self._lock.step()
        except TransientError:
            self._leaderless_since = self.elapsed()
            raise
        finally:
            patience = max(_RECHECK_STORE_AFTER, 2 * self._pace.lifetime)
            if self._lock.is_held:
                self._leaderless_since = self.elapsed()
            elif self.elapsed() - self._leaderless_since > patience.total_seconds():
                self._setup.recheck_store()

    def _is_lock_usable(self) -> bool:
        if self._lock.lease is not None or self._lock.orphaned_epoch is not None:
            return True
        try:
            if self._should_check_marker:
                self._require_no_marker()
                self._should_check_marker = False
            return self._setup.supports_lock()
        except AgentError:
            self._retry_at = self.elapsed() + IDLE_POLL_INTERVAL.total_seconds()
            raise

    def _require_no_marker(self) -> None:
        with suppress(NotFoundError):
            # `exists` needs two requests for a missing object.
            self._pace.run(partial(self._setup.control.read_versioned, MAJORITY_KEY))
            raise _MarkerFoundError

    def _switch_to_majority(self) -> None:
        with suppress(AgentError):
            self._lock.release()
        self._retry_at = self.elapsed() + IDLE_POLL_INTERVAL.total_seconds()
        if not self._setup.control.exists(MAJORITY_KEY):
            # A retention policy rejects the write if another manager was faster.
            with suppress(ImmutableObjectError):
                self._setup.control.write(MAJORITY_KEY, _MARKER_CONTENT)
        log.warning(
            "%s cannot hold the leader lock, so a majority of the managers must be running to elect a leader",
            self._setup.control.url,
        )
        self.current = self._majority
        self._retry_at = 0.0
