"""The steps of `nodeup apply`, in the order in which `_apply_node` calls them."""

from __future__ import annotations

import os
import sys
from contextlib import AbstractContextManager, nullcontext

import nodeup
from agents.clock import SystemClock
from agents.errors import AccessError, AgentError, SpecError
from agents.service.signals import stop_on_signals
from agents.values.durations import parse_human_duration
from nodeup.commands._apply.attempts import AttemptLoop
from nodeup.commands._apply.request import ApplyRequest
from nodeup.commands._apply.stored_config import accept_stored_config
from nodeup.engine.converge import ConvergeResult
from nodeup.engine.recorder import ChangeRecorder
from nodeup.engine.undo_records import read_runs
from nodeup.run.attempt import create_recorder
from nodeup.run.cpu_priority import lower_priority_if_configured
from nodeup.run.hold import lift_hold, refuse_if_hold_file_exists
from nodeup.run.loop import StopRequested, select_primary_error
from nodeup.run.old_versions import find_running_copy, remove_old_copies
from nodeup.session.options import open_host
from nodeup.status.lock import ApplyLock, hold_apply_lock
from nodeup.status.progress import CONSOLE, ProgressReporter


def require_root_and_valid_options(request: ApplyRequest) -> None:
    """Raise an error if the user lacks the privileges for the request, or its options are invalid."""
    if request.is_for_machine and os.geteuid() != 0:
        raise AccessError(
            "nodeup apply changes the machine and needs root",
            hint="run it as root, or write the files to a directory with `nodeup render --out DIR`",
        )
    if request.accept_stored_config and (request.only or request.rollback_on_failure):
        raise SpecError(
            "--accept-stored-config cannot be combined with --only or --rollback-on-failure",
            code="usage",
            hint="the next boot would apply the whole accepted configuration anyway",
        )
    if request.max_time:
        parse_human_duration(request.max_time)


class Applier:
    """One run of `nodeup apply`. From its creation on, SIGTERM and Ctrl-C request a stop."""

    def __init__(self, request: ApplyRequest) -> None:
        self._request = request
        self._host = open_host(request.options)
        self._clock = SystemClock()
        self._stopping = stop_on_signals()
        console = CONSOLE if request.is_started_by_systemd else None
        self._progress = ProgressReporter(self._host, self._clock, console=console)

    def lock_machine(self) -> AbstractContextManager[ApplyLock | None]:
        """Hold the apply lock. In a rollout's trial, the parent process holds it, and the context's value is None."""
        if self._request.is_started_by_rollout:
            return nullcontext()
        return hold_apply_lock(self._host, self._clock)

    def lift_hold_if_requested(self) -> None:
        """Remove the block on changes that `nodeup rollback --hold` has set."""
        if self._request.lift_hold:
            lift_hold(self._host)

    def refuse_if_on_hold(self) -> None:
        """Raise RefusedError if an operator has blocked changes."""
        refuse_if_hold_file_exists(self._host)

    def remove_old_nodeup_copies(self) -> None:
        """Delete the unpacked copies of earlier executables."""
        if self._request.is_for_machine and (running := find_running_copy(str(nodeup.__file__))) is not None:
            remove_old_copies(running)

    def lower_cpu_priority_if_service(self) -> None:
        """Let the services take precedence over nodeup's unit, if the machine is already configured."""
        if self._request.is_started_by_systemd:
            lower_priority_if_configured(self._host)

    def approve_state_store_config_if_requested(self) -> None:
        """Approve the state store's current configuration, so that the attempts load it."""
        if self._request.accept_stored_config:
            accept_stored_config(self._host, self._clock, self._request.options)

    def converge_with_retries(self, lock: ApplyLock | None) -> ConvergeResult | None:
        """Apply the plan, with retries. Return None if a signal stopped the run.

        Raises:
            AgentError: If the last attempt fails. With --rollback-on-failure, the run's changes are undone first.
        """
        recorder = create_recorder(self._host, self._clock, "apply")
        try:
            return AttemptLoop(self._request, self._progress, self._stopping, recorder, lock).run()
        except StopRequested as stop:
            sys.stderr.write(f"{stop}\n")
            return None
        except AgentError as error:
            if self._request.rollback_on_failure and recorder.has_changes:
                outcome = self._roll_back(recorder)
                error.hint = f"{outcome}; {error.hint}" if error.hint else outcome
                self._progress.report_failure(error)
            raise

    def schedule_retry_of_failed_steps(self, result: ConvergeResult) -> None:
        """Set a timer that retries the failed steps which the kubelet does not need, if there are any."""
        if result.is_complete:
            return
        from nodeup.commands._apply.retry import schedule_retry

        schedule_retry(self._host, self._clock, self._request.options)

    def fail_manual_run_if_incomplete(self, result: ConvergeResult) -> None:
        """Raise the error of a pending step, unless a boot or a rollout waits for this run."""
        if result.is_complete or self._request.is_unattended or self._request.is_started_by_rollout:
            return
        error = select_primary_error(result)
        error.hint = error.hint or "the kubelet does not need the failed steps; `nodeup status` lists them as pending"
        raise error

    def _roll_back(self, recorder: ChangeRecorder) -> str:
        """Roll back this run's changes and return a message with the outcome. Errors are reported in the message."""
        self._progress.start_phase("rollback", f"before run {recorder.run.id}")
        recorder.record_end(complete=False)
        try:
            self._undo_run(recorder.run.id)
        except AgentError as error:
            return f"the rollback also failed: {error}; see `nodeup rollback --list`"
        return f"files and units were rolled back to their state before run {recorder.run.id}"

    def _undo_run(self, run_id: str) -> None:
        from nodeup.run.rollback import build_rollback_context, execute_rollback, plan_rollback

        runs = read_runs(self._host)
        target = next(run for run in runs if run.id == run_id)
        graph = plan_rollback(self._host, runs, target, on_machine=self._request.is_for_machine)
        context = build_rollback_context(self._host, self._clock)
        result = execute_rollback(graph, self._host, context, create_recorder(self._host, self._clock, "rollback"))
        if not result.is_complete:
            raise select_primary_error(result)
