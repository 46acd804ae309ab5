"""Decide whether a change created, updated or deleted its key. No I/O."""

from __future__ import annotations

from datetime import datetime

from etcdmanager.deltas.segment import Change
from etcdmanager.timeline.model import ChangeKind


class ChangeClassifier:
    """Classifies consecutive changes.

    A put normally records the key's version, which is 1 for a new key. Deltas from releases before 0.3.0 lack the
    version, so the previous change to the key decides.
    """

    def __init__(self) -> None:
        self._exists: dict[bytes, bool] = {}

    def classify(self, change: Change, time: datetime) -> ChangeKind:
        """Return the kind of the next change, which was recorded at `time`."""
        existed = self._exists.get(change.key)
        self._exists[change.key] = change.value is not None
        if change.value is None:
            return ChangeKind.DELETED
        if change.version:
            is_new = change.version == 1
        else:
            is_new = existed is False
        return ChangeKind.CREATED if is_new else ChangeKind.UPDATED
