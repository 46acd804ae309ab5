"""Remember which backups are corrupt, and repeat an operation without them.

    a read fails twice ──▶ failed check in the manifest ──▶ every later choice of a backup skips it, with a warning
                     └──▶ `CorruptionLog`, if the manifest is missing or may not be written

A backup that is requested by name is always read, so `verify-backup NAME` clears the record after a repair.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from agents.errors import NotFoundError, VerificationError

log = logging.getLogger(__name__)

#: Longer than a command needs to fall back. A manager must forget eventually, because the backup may be repaired.
_REMEMBER_SECONDS = 3600


class CorruptBackupError(VerificationError):
    """A stored backup is corrupt, and later choices of a backup will skip it."""

    def __init__(self, backup: str, cause: VerificationError) -> None:
        super().__init__(str(cause), code=cause.code, hint=cause.hint)
        self.backup = backup


class CorruptionLog:
    """The corruption that one command or manager has found in one store, but has not recorded there.

    `may_record` returns False if nothing may be written to the store, as for a plan.
    """

    def __init__(
        self, *, may_record: Callable[[], bool] = lambda: True, warn: Callable[[str], None] = log.warning
    ) -> None:
        self._warn = warn
        self.may_record = may_record
        #: The problem and the monotonic time at which it was found, by backup name.
        self._unrecorded: dict[str, tuple[str, float]] = {}
        self._reported: set[str] = set()

    def add(self, backup: str, problem: str) -> None:
        """Remember that a backup is corrupt."""
        self._unrecorded[backup] = (problem, time.monotonic())

    def discard(self, backup: str) -> None:
        """Forget a backup's problem."""
        self._unrecorded.pop(backup, None)

    def get(self, backup: str) -> str:
        """Return a backup's problem, or "" if it has none."""
        problem, found_at = self._unrecorded.get(backup, ("", 0.0))
        return problem if time.monotonic() - found_at < _REMEMBER_SECONDS else ""

    def report_fallback(self, backup: str, problem: str, *, instead: str) -> None:
        """Warn, once for each pair of backups, that `instead` is used in place of `backup`."""
        message = f"backup {backup} is corrupt ({problem}); falling back to backup {instead}"
        if message not in self._reported:
            self._reported.add(message)
            log.warning("%s", message)

    def warn_once(self, message: str) -> None:
        """Warn that the selected data may not be what the operator expects, unless that has been done before."""
        if message not in self._reported:
            self._reported.add(message)
            self._warn(message)


def retry_without_corrupt_backups[Result](choose_and_read: Callable[[], Result]) -> Result:
    """Call a function that chooses a backup and reads it, again after each backup that turns out to be corrupt.

    Raises:
        CorruptBackupError: If the function has no other backup to choose.
    """
    errors: list[CorruptBackupError] = []
    while True:
        try:
            return choose_and_read()
        except CorruptBackupError as error:
            if any(earlier.backup == error.backup for earlier in errors):
                raise
            errors.append(error)
        except NotFoundError as error:
            if errors and error.code in {"backup-not-found", "no-base-backup", "no-deltas", "time-not-covered"}:
                raise errors[0] from error
            if errors and error.code == "revision-not-covered":
                errors[0].hint = str(error)
                raise errors[0] from error
            raise
