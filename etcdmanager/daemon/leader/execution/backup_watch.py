"""Wait for a member's backup for as long as it makes progress, and record that progress for the status."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta

from agents.errors import DeadlineError
from agents.values.durations import format_age
from agents.values.transfers import TransferEstimator, format_transfer
from etcdmanager.daemon.leader.state.memory import LeaderMemory
from etcdmanager.daemon.leader.state.running_backup import RunningBackup
from etcdmanager.peering.client import OnProgress
from etcdmanager.peering.messages import OperationProgress, TakenBackup


class BackupWatch:
    """The supervision of one backup. The status gets at most one update per `interval`."""

    def __init__(self, memory: LeaderMemory, member: str, *, started_at: datetime, interval: timedelta) -> None:
        self._memory = memory
        self._member = member
        self._started_at = started_at
        self._interval = interval
        self._loop = asyncio.get_running_loop()
        self._recorded_at = self._loop.time()
        self._estimator = TransferEstimator()
        self._last = OperationProgress(stage="start")
        self._shown: RunningBackup | None = None

    async def run(self, take: Callable[[OnProgress], Awaitable[TakenBackup]], *, stall: timedelta) -> TakenBackup:
        """Await `take`, which must report its progress to the callback that it receives.

        Raises:
            DeadlineError: If the progress does not change for the time `stall`.
        """

        def on_progress(progress: OperationProgress) -> None:
            if progress != self._last and not timeout.expired():
                timeout.reschedule(self._loop.time() + stall.total_seconds())
                self._record(progress)

        try:
            async with asyncio.timeout(stall.total_seconds()) as timeout:
                return await take(on_progress)
        except TimeoutError as error:
            raise DeadlineError(
                f"the backup on {self._member} made no progress for {format_age(stall)} in the stage "
                f"{self._last.stage}, after {format_transfer(self._last.done_bytes, self._last.total_bytes)}",
                code="backup-stalled",
                hint=f"check the disk of {self._member} and its connection to the backup store",
            ) from error
        finally:
            if self._memory.running_backup is self._shown:
                self._memory.running_backup = None

    def _record(self, progress: OperationProgress) -> None:
        self._last = progress
        now = self._loop.time()
        left = self._estimator.estimate_time_left(progress.stage, progress.done_bytes, progress.total_bytes, now=now)
        if progress.stage and now - self._recorded_at >= self._interval.total_seconds():
            self._recorded_at = now
            self._memory.running_backup = self._shown = RunningBackup(
                member=self._member, started_at=self._started_at, progress=progress, time_left=left
            )
