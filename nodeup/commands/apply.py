"""The `nodeup apply` subcommand, which configures the machine to match its specification and checks the result."""

from __future__ import annotations

import argparse
import os
import random
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING

from agents.errors import AccessError, AgentError, DeadlineError, SpecError
from agents.exit_codes import ExitCode
from nodeup.commands.options import add_plan_options, build_session_options
from nodeup.commands.result import show_result
from nodeup.paths import STATE_DIRECTORY

if TYPE_CHECKING:
    from datetime import timedelta

    from agents.clock import Clock
    from agents.host.protocol import Host
    from nodeup.engine.converge import ConvergeResult
    from nodeup.engine.graph import StepGraph
    from nodeup.engine.recorder import ChangeRecorder
    from nodeup.session.model import NodeSession
    from nodeup.session.options import SessionOptions
    from nodeup.status.lock import ApplyLock
    from nodeup.status.progress import ProgressReporter

#: Maximum number of unfinished steps to list by name in a message.
_MAX_LISTED_STEPS = 8


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's options to the parser."""
    add_plan_options(parser)
    parser.add_argument(
        "--only",
        default="",
        metavar="WHAT,…",
        help=(
            "apply only these resources and their inputs, selected by kind (files, services, packages, certificates, "
            "obsolete, …), by path, or by part of a name"
        ),
    )
    parser.add_argument(
        "--max-time",
        default="",
        metavar="DURATION",
        help="do not start new steps after this duration, e.g. 10m (exit code 8)",
    )
    parser.add_argument(
        "--rollback-on-failure",
        action="store_true",
        help="restore files and units to their previous state if the last attempt fails",
    )
    parser.add_argument(
        "--lift-hold",
        action="store_true",
        help="remove the block on further applies that `nodeup rollback --hold` set, then apply",
    )
    parser.add_argument(
        "--accept-stored-config",
        action="store_true",
        help=(
            "apply the configuration that the state store has now, instead of the approved one or the one in user "
            "data, and keep it at later boots; there is no health check and no comparison with other nodes"
        ),
    )
    parser.add_argument(
        "--retries",
        type=int,
        default=0,
        metavar="N",
        help="retry up to N times after the first attempt, or until success if N is -1 (default 0)",
    )
    # `nodeup rollout execute` passes this option. That process holds the apply lock for the whole trial.
    parser.add_argument("--trial", action="store_true", help=argparse.SUPPRESS)
    # nodeup-warm-pool.service passes this option. The apply is left to nodeup's own unit.
    parser.add_argument("--when-in-service", action="store_true", help=argparse.SUPPRESS)
    # The timer that retries pending steps passes this option.
    parser.add_argument("--pending", action="store_true", help=argparse.SUPPRESS)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Apply the plan, with retries. After SIGTERM or Ctrl-C, running steps finish but no new step starts."""
    if vars(arguments).get("when_in_service"):
        return _apply_when_in_service()
    if vars(arguments).get("pending"):
        return _retry_pending_steps(arguments)
    with _prepare_keys_at_first_boot():
        return _apply_now(arguments)


def _prepare_keys_at_first_boot() -> AbstractContextManager[None]:
    """Start generating keys if systemd runs nodeup on a new machine. Call this before the slow imports."""
    if "INVOCATION_ID" not in os.environ or os.path.exists(STATE_DIRECTORY):  # noqa: PTH110 - does not raise
        return nullcontext()
    from nodeup._spare_keys import generate_spare_keys

    return generate_spare_keys()


def _apply_now(arguments: argparse.Namespace) -> ExitCode:
    from agents.clock import SystemClock
    from agents.service.signals import stop_on_signals
    from nodeup.commands._stored_config import accept_stored_config
    from nodeup.run.attempt import create_recorder
    from nodeup.run.cpu_priority import lower_priority_if_configured
    from nodeup.run.hold import lift_hold, refuse_if_hold_file_exists
    from nodeup.run.loop import StopRequested
    from nodeup.session.options import open_host
    from nodeup.status.lock import hold_apply_lock
    from nodeup.status.progress import CONSOLE, ProgressReporter

    options = build_session_options(arguments)
    _check_usage(arguments, options)
    host, clock = open_host(options), SystemClock()
    stopping, is_unit = stop_on_signals(), _is_started_by_systemd(options)
    progress = ProgressReporter(host, clock, console=CONSOLE if is_unit else None)
    with nullcontext() if vars(arguments).get("trial") else hold_apply_lock(host, clock) as lock:
        if arguments.lift_hold:
            lift_hold(host)
        refuse_if_hold_file_exists(host)
        if options.root is None:
            _remove_old_versions()
        if is_unit:
            lower_priority_if_configured(host)
        if vars(arguments).get("accept_stored_config"):
            accept_stored_config(host, clock, options)
        recorder = create_recorder(host, clock, "apply")
        try:
            with _time_limit(arguments.max_time, stopping) as is_expired:
                result = _apply_with_retries(arguments, progress, stopping, recorder, lock, is_expired)
        except StopRequested as stop:
            sys.stderr.write(f"{stop}\n")
            return ExitCode.INTERRUPTED
        except AgentError as error:
            if arguments.rollback_on_failure and recorder.has_changes:
                rollback_message = _roll_back(host, clock, recorder, progress, on_machine=options.root is None)
                error.hint = f"{rollback_message}; {error.hint}" if error.hint else rollback_message
                progress.report_failure(error)
            raise
    return _finish(arguments, options, result)


def _finish(arguments: argparse.Namespace, options: SessionOptions, result: ConvergeResult) -> ExitCode:
    """Print the result. If steps are pending, raise their error, unless a boot or a rollout waits for this run."""
    if not result.is_complete:
        _leave_pending(arguments, options, result)
    show_result(arguments, result)
    return ExitCode.OK


def _leave_pending(arguments: argparse.Namespace, options: SessionOptions, result: ConvergeResult) -> None:
    from agents.clock import SystemClock
    from nodeup.commands._retry import schedule_retry
    from nodeup.run.loop import select_primary_error
    from nodeup.session.options import open_host

    schedule_retry(open_host(options), SystemClock(), options)
    if not _is_unattended(arguments, options) and not vars(arguments).get("trial"):
        error = select_primary_error(result)
        error.hint = error.hint or "the kubelet does not need the failed steps; `nodeup status` lists them as pending"
        raise error


def _retry_pending_steps(arguments: argparse.Namespace) -> ExitCode:
    from agents.clock import SystemClock
    from agents.service.signals import stop_on_signals
    from nodeup.commands._retry import retry_pending_steps
    from nodeup.session.options import open_host

    options = build_session_options(arguments)
    retry_pending_steps(open_host(options), SystemClock(), options, stop_on_signals())
    return ExitCode.OK


def _is_unattended(arguments: argparse.Namespace, options: SessionOptions) -> bool:
    return _is_started_by_systemd(options) and arguments.retries < 0


def _list_tolerated_steps(arguments: argparse.Namespace, host: Host) -> set[str] | None:
    """Return the only steps that may stay pending, or None if every step that the kubelet does not need may."""
    from agents._pending_steps import read_pending_steps
    from nodeup.run._pending import list_tolerated_in_trial

    if vars(arguments).get("trial"):
        return list_tolerated_in_trial(read_pending_steps(host))
    return set() if arguments.rollback_on_failure else None


def _apply_when_in_service() -> ExitCode:
    from agents.clock import SystemClock
    from agents.clouds.select import create_metadata_client
    from agents.host.local import LocalHost
    from nodeup.install import UNIT
    from nodeup.run.warm_pool import apply_when_in_service

    apply_when_in_service(create_metadata_client("aws", os.environ), LocalHost(), SystemClock(), unit=UNIT)
    return ExitCode.OK


def _check_usage(arguments: argparse.Namespace, options: SessionOptions) -> None:
    if options.root is None and os.geteuid() != 0:
        raise AccessError(
            "nodeup apply changes the machine and needs root",
            hint="run it as root, or write the files to a directory with `nodeup render --out DIR`",
        )
    if vars(arguments).get("accept_stored_config") and (arguments.only or arguments.rollback_on_failure):
        raise SpecError(
            "--accept-stored-config cannot be combined with --only or --rollback-on-failure",
            code="usage",
            hint="the next boot would apply the whole accepted configuration anyway",
        )


def _is_started_by_systemd(options: SessionOptions) -> bool:
    """Return whether systemd started this run and the run configures the real machine, not a --root directory."""
    return "INVOCATION_ID" in os.environ and options.root is None


def _remove_old_versions() -> None:
    import nodeup
    from nodeup.run.old_versions import find_running_copy, remove_old_copies

    home = find_running_copy(str(nodeup.__file__))
    if home is not None:
        remove_old_copies(home)


def _apply_with_retries(
    arguments: argparse.Namespace,
    progress: ProgressReporter,
    stopping: threading.Event,
    recorder: ChangeRecorder,
    lock: ApplyLock | None,
    is_expired: Callable[[], bool],
) -> ConvergeResult:
    """Apply the plan, retrying as often as --retries allows.

    The apply lock is released between attempts so that certificates can be renewed, because the retries may continue
    for months.

    Raises:
        DeadlineError: If --max-time is exceeded. The message lists the unfinished steps.
    """
    from agents.clock import SystemClock
    from nodeup.run.attempt import renew_recorder_if_superseded, run_attempt
    from nodeup.run.loop import StopRequested, run_with_retries
    from nodeup.session.options import open_host

    options = build_session_options(arguments)
    choose = _make_step_selector(arguments.only)
    missing: list[str] = []
    record = _make_completion_recorder(options)

    def attempt_once() -> ConvergeResult:
        nonlocal recorder
        if lock is not None:
            lock.acquire_exclusive()
        recorder = renew_recorder_if_superseded(open_host(options), SystemClock(), recorder)
        return run_attempt(
            options,
            progress,
            stopping,
            recorder,
            choose=choose,
            missing=missing,
            on_complete=record,
            tolerated=_list_tolerated_steps(arguments, open_host(options)),
            postpones=_is_unattended(arguments, options),
        )

    def pause(duration: timedelta) -> bool:
        if lock is not None and not arguments.rollback_on_failure:
            # With --rollback-on-failure, the apply lock is not released between attempts, so that a rollback undoes
            # only this run's changes.
            lock.share_with_renewal()
        return stopping.wait(duration.total_seconds())

    try:
        return run_with_retries(
            attempt_once,
            retries=arguments.retries,
            progress=progress,
            clock=SystemClock(),
            random=random.random,
            pause=pause,
            unattended=_is_unattended(arguments, options),
        )
    except StopRequested as stop:
        if not is_expired():
            raise
        listed = ", ".join(missing[:_MAX_LISTED_STEPS]) + (
            f" and {len(missing) - _MAX_LISTED_STEPS} more" if len(missing) > _MAX_LISTED_STEPS else ""
        )
        error = DeadlineError(
            f"timed out after --max-time {arguments.max_time}; not done: {listed or 'everything'}",
            code="max-time",
            hint="the completed changes are kept, and the next apply will do the rest",
        )
        progress.report_failure(error)
        raise error from stop


def _make_completion_recorder(options: SessionOptions) -> Callable[[NodeSession], None]:
    """Return the function that publishes the applied configuration, and warns if it is not the state store's."""
    from nodeup.cluster.rollout.node.applied import record_complete_apply
    from nodeup.commands._stored_config import warn_about_ignored_store
    from nodeup.planners.context import Profile

    def record(session: NodeSession) -> None:
        # Only a real machine takes part in rollouts.
        if options.root is None and options.profile is Profile.NATIVE:
            record_complete_apply(session)
        # A boot must not wait for the store.
        warn_about_ignored_store(session, options, reads_store=not _is_started_by_systemd(options))

    return record


def _make_step_selector(only: str) -> Callable[[NodeSession], StepGraph] | None:
    """Return a function that restricts a plan to the --only selection, or None if --only is not set.

    The function also prints the skipped dependencies that differ from their desired state.
    """
    selectors = [selector.strip() for selector in only.split(",") if selector.strip()]
    if not selectors:
        return None

    def choose_graph(session: NodeSession) -> StepGraph:
        from nodeup.engine.selection import select_steps

        choice = select_steps(session.graph, selectors)
        for text in _describe_skipped_dependencies(session, choice.unfollowed):
            sys.stderr.write(f"{text}\n")
        return choice.graph

    return choose_graph


def _describe_skipped_dependencies(session: NodeSession, unfollowed: tuple[tuple[str, str], ...]) -> Iterator[str]:
    """Yield a message for each dependency that --only skips and that is not in its desired state."""
    from nodeup.engine.converge import StepStatus, detect_drift
    from nodeup.engine.graph import StepGraph

    dependents = dict(unfollowed)
    # Check every step of the plan in dependency order, because a file may be derived from a certificate that must be
    # read first.
    outcomes = detect_drift(
        StepGraph(steps=session.graph.steps, dependencies=session.graph.dependencies), session.host, session.context
    )
    differing = [
        outcome.id for outcome in outcomes if outcome.id in dependents and outcome.status is not StepStatus.UNCHANGED
    ]
    yield from (
        f"skipped by --only, although {dependents[name]} depends on it in a full run: {name}"
        for name in differing[:_MAX_LISTED_STEPS]
    )
    if len(differing) > _MAX_LISTED_STEPS:
        yield f"skipped by --only: {len(differing) - _MAX_LISTED_STEPS} more"


def _roll_back(
    host: Host, clock: Clock, recorder: ChangeRecorder, progress: ProgressReporter, *, on_machine: bool
) -> str:
    """Roll back this run's changes and return a message with the outcome. Errors are reported in the message."""
    from nodeup.engine.undo_records import read_runs
    from nodeup.run.attempt import create_recorder
    from nodeup.run.loop import select_primary_error
    from nodeup.run.rollback import build_rollback_context, execute_rollback, plan_rollback

    progress.start_phase("rollback", f"before run {recorder.run.id}")
    recorder.record_end(complete=False)
    try:
        runs = read_runs(host)
        target = next(run for run in runs if run.id == recorder.run.id)
        graph = plan_rollback(host, runs, target, on_machine=on_machine)
        result = execute_rollback(
            graph, host, build_rollback_context(host, clock), create_recorder(host, clock, "rollback")
        )
        failed = None if result.is_complete else select_primary_error(result)
    except AgentError as error:
        failed = error
    if failed is not None:
        return f"the rollback also failed: {failed}; see `nodeup rollback --list`"
    return f"files and units were rolled back to their state before run {recorder.run.id}"


@contextmanager
def _time_limit(text: str, stopping: threading.Event) -> Iterator[Callable[[], bool]]:
    """Set the `stopping` event when the time limit expires, and yield a function that reports whether it has.

    `text` is the time limit as a duration string.
    """
    if not text:
        yield lambda: False
        return
    from agents.values.durations import parse_human_duration

    expired = threading.Event()

    def end() -> None:
        expired.set()
        stopping.set()

    timer = threading.Timer(parse_human_duration(text).total_seconds(), end)
    timer.daemon = True
    timer.start()
    try:
        yield expired.is_set
    finally:
        timer.cancel()
