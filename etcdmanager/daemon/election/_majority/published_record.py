"""Use the lock record in an election by majority to detect leaders that the votes do not exclude.

Votes exclude only the managers of one group. A *rival* is a manager that holds the lock, or that another group has
elected on the same store. No manager campaigns or leads until a rival's record has expired.
"""

from __future__ import annotations

import logging
import math
from datetime import timedelta
from functools import partial

from agents.errors import AgentError
from agents.stores.protocol import ImmutableObjectError
from agents.values.backup_layout import LOCK_KEY
from etcdmanager.daemon.election._internal.pace import StorePace
from etcdmanager.daemon.election._majority.voter import Voter
from etcdmanager.daemon.election.elector import ElectionSetup
from etcdmanager.daemon.election.lock import encode_lock_record, observe_lock
from etcdmanager.daemon.election.lock_record import LockRecord, ObservedLock, compute_takeover_time

log = logging.getLogger(__name__)

#: Additional wait for a rival's record. A store that failed its check may serve a renewed record late, and no
#: conditional write would reveal that.
_STALE_READ_MARGIN = timedelta(seconds=10)


class PublishedRecord:
    """One manager's view of `_lock.json`."""

    def __init__(self, setup: ElectionSetup, voter: Voter, pace: StorePace) -> None:
        self._pace = pace
        self._setup = setup
        self._voter = voter
        self._observed: ObservedLock | None = None
        #: The local monotonic time from before the last successful read.
        self.read_at = -math.inf

    @property
    def record(self) -> LockRecord | None:
        """The record as last read, or None if there was none."""
        return self._observed.record if self._observed is not None else None

    def read(self) -> None:
        """Read the record from the store."""
        started = self._setup.elapsed()
        self._observed = self._pace.run(partial(observe_lock, self._setup.control, self._observed, self._setup.elapsed))
        self.read_at = started

    def write(self, record: LockRecord) -> bool:
        """Overwrite the record. Return False if the write failed and another manager's write might succeed."""
        try:
            self._pace.run(partial(self._setup.control.write, LOCK_KEY, encode_lock_record(record)))
        except AgentError as error:
            log.debug("cannot publish the leader in %s: %s", LOCK_KEY, error)
            return isinstance(error, ImmutableObjectError)
        return True

    def is_held_by_rival(self) -> bool:
        """Return True if a rival may be the leader. Only a read after its record's expiry shows that it is gone."""
        return self.read_at < self.compute_rival_expiry()

    def compute_rival_expiry(self) -> float:
        """Return the local monotonic time at which a rival's record expires, or minus infinity if there is none."""
        seen = self._observed
        if seen is None or not seen.record.holder or self._is_from_own_group(seen.record):
            return -math.inf
        return compute_takeover_time(seen, reluctance=_STALE_READ_MARGIN)

    def _is_from_own_group(self, record: LockRecord) -> bool:
        """Return True if this group elected the holder. Two groups can use the same IDs, so the epoch counts too."""
        if not record.by_majority or not self._setup.is_known(record.holder):
            return False
        choice = self._voter.last_choice
        if choice is not None and choice.epoch == record.epoch:
            return choice.instance == record.instance
        return record.epoch <= self._setup.highest_epoch()
