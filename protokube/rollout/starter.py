"""Keep a transient unit running for as long as it has work."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta

from agents.clock import Clock
from agents.errors import AgentError, TransientError
from agents.host.protocol import Host
from protokube.rollout.units import StartHistory, TransientUnit, build_start_command, is_start_due, record_start

log = logging.getLogger(__name__)

#: systemd does not respond during a daemon-reload, which can take several seconds.
_COMMAND_TIMEOUT = timedelta(seconds=30)
#: A second or third start is normal, because the watch can lag behind the unit's final status.
_MAX_NORMAL_ATTEMPTS = 3


class UnitStarter:
    """Starts one transient unit, with a backoff if the unit exits before its work is done. It never stops the unit."""

    def __init__(self, host: Host, clock: Clock, unit: TransientUnit, nodeup: str, options: Sequence[str] = ()) -> None:
        self._host = host
        self._clock = clock
        self._unit = unit
        self._start_command = build_start_command(unit, nodeup, options)
        self._history = StartHistory()
        #: A message for the operator if the unit cannot be started or keeps exiting, otherwise "".
        self.problem = ""

    def reconcile(self, work: str) -> None:
        """Start the unit unless it is running. `work` describes the reason for running it, and "" means no work."""
        now = self._clock.monotonic()
        if not work:
            self._history = StartHistory()
            self.problem = ""
        elif is_start_due(self._history, work, now):
            try:
                self._start_unless_running(work, now)
            except AgentError as error:
                problem = f"cannot start {self._unit.name}: {error}"
                if problem != self.problem:
                    log.warning("%s", problem)
                self.problem = problem

    def _start_unless_running(self, work: str, now: float) -> None:
        # A unit that is still exiting counts as running, so a later pass starts it for the new work.
        state = self._run(("systemctl", "show", "--property=ActiveState", "--value", self._unit.name))
        if state not in {"inactive", "failed"}:
            self.problem = ""
            return
        self._history = record_start(self._history, work, now)
        self._run(self._start_command)
        log.info("started %s for %s", self._unit.name, work)
        is_failing = self._history.attempts > _MAX_NORMAL_ATTEMPTS
        self.problem = f"{self._unit.name} keeps exiting; see `journalctl -u {self._unit.name}`" if is_failing else ""

    def _run(self, argv: tuple[str, ...]) -> str:
        result = self._host.run(argv, timeout=_COMMAND_TIMEOUT)
        if not result.ok:
            raise TransientError(f"{argv[0]} exited with {result.exit_code}: {result.output_tail}")
        return result.stdout.strip()
