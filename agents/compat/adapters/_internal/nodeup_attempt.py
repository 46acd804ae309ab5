"""The released `run_attempt`, which took separate arguments instead of a request, and filled in a list."""

from __future__ import annotations

import threading
from collections.abc import Callable

from nodeup.engine.converge import ConvergeResult
from nodeup.engine.graph import StepGraph
from nodeup.engine.recorder import ChangeRecorder
from nodeup.run._internal.apply_once import AttemptRequest, apply_once, raise_if_stopped
from nodeup.run._internal.pending import list_unfinished
from nodeup.session.model import NodeSession
from nodeup.session.options import SessionOptions
from nodeup.status.progress import ProgressReporter


def run_attempt(  # noqa: PLR0913 - the released signature
    options: SessionOptions,
    progress: ProgressReporter,
    stopping: threading.Event,
    recorder: ChangeRecorder,
    choose: Callable[[NodeSession], StepGraph] | None = None,
    missing: list[str] | None = None,
    *,
    on_complete: Callable[[NodeSession], None] = lambda _session: None,
) -> ConvergeResult:
    """Build the plan and apply it once. `missing` receives the ids of the failed and skipped steps.

    Raises:
        StopRequested: If a shutdown was requested and the attempt is incomplete. `missing` is still filled in.
    """
    request = AttemptRequest(
        options=options,
        progress=progress,
        stopping=stopping,
        recorder=recorder,
        select_steps=choose,
        on_complete=on_complete,
    )
    result = apply_once(request)
    if missing is not None:
        missing[:] = [outcome.id for outcome in list_unfinished(result)]
    raise_if_stopped(result, stopping)
    return result
