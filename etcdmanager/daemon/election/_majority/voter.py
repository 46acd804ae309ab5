"""A manager's vote in an election by majority. A vote is an exclusive lease.

The invariant is that a manager has a valid lease with at most one process at any time. Any two majorities have a
manager in common, so at most one process holds leases from a majority.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcdmanager.daemon.election.elector import ElectionSetup
from etcdmanager.daemon.election.lock_record import LONG_TTL, PEER_LEASE, LockRecord
from etcdmanager.peering.leases import LeaseKind, LeaseRequest, LeaseResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class _Vote:
    #: The candidate and its epoch, or None for a vote that this manager's previous process may have cast.
    record: LockRecord | None
    until: float


class Voter:
    """The vote of one manager process."""

    def __init__(self, setup: ElectionSetup) -> None:
        self._setup = setup
        # Leases are kept only in memory, so one from before the restart may still be valid. An empty disk is no proof
        # of the contrary, because the disk may have been replaced.
        self._vote = _Vote(record=None, until=setup.elapsed() + PEER_LEASE.total_seconds())

    @property
    def bound_until(self) -> float:
        """The local monotonic time until which this manager cannot vote for another process."""
        return self._vote.until

    @property
    def last_choice(self) -> LockRecord | None:
        """A record that describes the last candidate that got this manager's vote, or None if there was none."""
        return self._vote.record

    def handle_request(self, sender: str, request: LeaseRequest) -> LeaseResponse:
        """Grant or refuse a request. A new epoch is on disk before the vote is granted."""
        setup = self._setup
        vote = self._vote
        now = setup.elapsed()
        record = vote.record
        is_same_process = record is not None and (record.holder, record.instance) == (sender, request.instance)
        is_same_epoch = is_same_process and record is not None and record.epoch == request.epoch
        is_free = is_same_process or now >= vote.until
        granted = False
        if request.kind is LeaseKind.PRE_VOTE:
            granted = is_free
        elif request.kind is LeaseKind.RESIGN and is_same_epoch:
            self._vote = _Vote(record=record, until=min(vote.until, now))
        elif request.kind is LeaseKind.VOTE and is_free and setup.accept_epoch(sender, request.epoch):
            granted = True
            until = setup.elapsed() + request.duration.total_seconds()
            self._vote = _Vote(record=record if is_same_epoch else self._describe(sender, request), until=until)
        return LeaseResponse(granted=granted, highest_epoch=setup.highest_epoch())

    def _describe(self, sender: str, request: LeaseRequest) -> LockRecord:
        now = self._setup.now()
        return LockRecord(
            holder=sender,
            instance=request.instance,
            epoch=request.epoch,
            renewed_at=now,
            expires_at=now + LONG_TTL,
            acquired_at=now,
            by_majority=True,
        )
