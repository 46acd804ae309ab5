"""Repeat the attempts of `nodeup apply`, within the limits of --retries and --max-time."""

from __future__ import annotations

import random
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

from agents._pending_steps import read_pending_steps
from agents.clock import SystemClock
from agents.errors import DeadlineError
from agents.values.durations import parse_human_duration
from agents.values.names import format_names
from nodeup.cluster.rollout.node.applied import record_complete_apply
from nodeup.commands._apply.only import MAX_LISTED_STEPS, make_step_selector
from nodeup.commands._apply.request import ApplyRequest
from nodeup.commands._apply.stored_config import warn_about_ignored_store
from nodeup.engine.converge import ConvergeResult
from nodeup.engine.recorder import ChangeRecorder
from nodeup.planners.context import Profile
from nodeup.run._internal.apply_once import AttemptRequest, apply_once, raise_if_stopped
from nodeup.run._internal.pending import list_tolerated_in_trial, list_unfinished
from nodeup.run.attempt import renew_recorder_if_superseded
from nodeup.run.loop import StopRequested, run_with_retries
from nodeup.session.model import NodeSession
from nodeup.session.options import open_host
from nodeup.status.lock import ApplyLock
from nodeup.status.progress import ProgressReporter


class AttemptLoop:
    """The attempts of one run. `lock` is None if another process holds the apply lock for this run."""

    def __init__(
        self,
        request: ApplyRequest,
        progress: ProgressReporter,
        stopping: threading.Event,
        recorder: ChangeRecorder,
        lock: ApplyLock | None,
    ) -> None:
        self._request = request
        self._progress = progress
        self._stopping = stopping
        self._recorder = recorder
        self._lock = lock
        self._host = open_host(request.options)
        self._clock = SystemClock()
        #: The ids of the steps that failed or were skipped in the last attempt that had a result.
        self._unfinished: list[str] = []

    def run(self) -> ConvergeResult:
        """Apply the plan, and retry as often as --retries allows.

        Raises:
            StopRequested: If a signal stopped the run.
            DeadlineError: If --max-time is exceeded. The message lists the unfinished steps.
            AgentError: If the last attempt fails.
        """
        with _stop_after(self._request.max_time, self._stopping) as expired:
            try:
                return run_with_retries(
                    self._attempt,
                    retries=self._request.retries,
                    progress=self._progress,
                    clock=self._clock,
                    random=random.random,
                    pause=self._wait_before_retry,
                    unattended=self._request.is_unattended,
                )
            except StopRequested as stop:
                if not expired.is_set():
                    raise
                error = self._build_timeout_error()
                self._progress.report_failure(error)
                raise error from stop

    def _attempt(self) -> ConvergeResult:
        if self._lock is not None:
            self._lock.acquire_exclusive()
        self._recorder = renew_recorder_if_superseded(self._host, self._clock, self._recorder)
        attempt = AttemptRequest(
            options=self._request.options,
            progress=self._progress,
            stopping=self._stopping,
            recorder=self._recorder,
            select_steps=make_step_selector(self._request.only),
            on_complete=self._publish_applied_config,
            tolerated=self._list_tolerated_steps(),
            postpones=self._request.is_unattended,
            is_boot=self._request.is_unattended,
        )
        result = apply_once(attempt)
        self._unfinished = [outcome.id for outcome in list_unfinished(result)]
        raise_if_stopped(result, self._stopping)
        return result

    def _wait_before_retry(self, delay: timedelta) -> bool:
        """Wait, and return True if a stop was requested.

        The retries may continue for months, so certificates can be renewed in between. With --rollback-on-failure, the
        lock stays exclusive, so that a rollback undoes only this run's changes.
        """
        if self._lock is not None and not self._request.rollback_on_failure:
            self._lock.share_with_renewal()
        return self._stopping.wait(delay.total_seconds())

    def _list_tolerated_steps(self) -> set[str] | None:
        """Return the steps that may stay pending. None allows every step that the kubelet does not need."""
        if self._request.is_started_by_rollout:
            return list_tolerated_in_trial(read_pending_steps(self._host))
        return set() if self._request.rollback_on_failure else None

    def _publish_applied_config(self, session: NodeSession) -> None:
        """Record the applied configuration for rollouts, and warn if it is not the state store's."""
        options = self._request.options
        # Only a real machine takes part in rollouts.
        if self._request.is_for_machine and options.profile is Profile.NATIVE:
            record_complete_apply(session)
        # A boot must not wait for the store.
        warn_about_ignored_store(session, options, reads_store=not self._request.is_started_by_systemd)

    def _build_timeout_error(self) -> DeadlineError:
        unfinished = format_names(self._unfinished, limit=MAX_LISTED_STEPS) or "everything"
        hint = "the completed changes are kept, and the next apply will do the rest"
        if self._request.rollback_on_failure:
            hint = "allow more time with --max-time"
        return DeadlineError(
            f"timed out after --max-time {self._request.max_time}; not done: {unfinished}", code="max-time", hint=hint
        )


@contextmanager
def _stop_after(duration: str, stopping: threading.Event) -> Iterator[threading.Event]:
    """Set `stopping` after a duration such as "10m", or never if it is "". Yield an event that shows the expiry."""
    expired = threading.Event()
    if not duration:
        yield expired
        return

    def expire() -> None:
        expired.set()
        stopping.set()

    timer = threading.Timer(parse_human_duration(duration).total_seconds(), expire)
    timer.daemon = True
    timer.start()
    try:
        yield expired
    finally:
        timer.cancel()
