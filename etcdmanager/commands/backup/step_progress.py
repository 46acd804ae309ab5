"""Show bytes done and time left while a command reads or copies a backup."""

from __future__ import annotations

import time

from agents.cli.progress import StepReporter
from agents.values.transfers import TransferEstimator
from etcdmanager.backups.progress import ProgressCallback, throttle_progress
from etcdmanager.peering.messages import OperationProgress


def show_backup_progress(steps: StepReporter, name: str) -> ProgressCallback:
    """Return a callback that shows the progress of an operation on the backup `name`."""
    estimator = TransferEstimator()

    def show(progress: OperationProgress) -> None:
        text = estimator.describe(progress.stage, progress.done_bytes, progress.total_bytes, now=time.monotonic())
        # The name comes last, because a narrow terminal cuts off the end of the line.
        steps.show(f"{text} ({name})")

    return throttle_progress(show)
