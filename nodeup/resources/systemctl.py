"""Query and control systemd units through systemctl. The resources interpret the results.

A request is repeated if systemd drops it while it re-executes itself. Concurrent steps share queries and reloads. Each
query starts a process, and a reload runs all generators and blocks systemd, while a control-plane node has twenty
units.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from threading import Lock

from agents.errors import NotFoundError, RefusedError, TransientError
from agents.host.assignments import parse_properties
from agents.host.exit_reason import cut_stack_trace, ends_with_stack_trace
from agents.host.protocol import CommandResult, Host
from agents.waiting import poll
from nodeup.failure_causes import is_dropped_request

#: systemd's default start timeout is 90 s, but user hooks are oneshot units that may need to pull an image first.
START_DEADLINE = timedelta(minutes=5)
QUERY_DEADLINE = timedelta(seconds=20)

#: The property that shows whether a oneshot unit has run since boot.
STARTED = "ExecMainStartTimestampMonotonic"
#: The property that holds the time at which the unit became active. For a Type=notify unit, this is when it reported
#: ready.
ACTIVE_SINCE = "ActiveEnterTimestampMonotonic"
#: Names of two systemd properties. NRestarts counts the automatic restarts since the last manual start. InvocationID
#: selects the log lines of the current or last invocation.
RESTARTS = "NRestarts"
INVOCATION = "InvocationID"
#: The properties that show whether a start was skipped because of a failed Condition…= setting, and when the conditions
#: were checked.
_CONDITION = ("ConditionResult", "ConditionTimestampMonotonic")
_PROPERTIES = (
    STARTED,
    ACTIVE_SINCE,
    RESTARTS,
    INVOCATION,
    "LoadState",
    "ActiveState",
    "SubState",
    "Result",
    "Type",
    "UnitFileState",
    "NeedDaemonReload",
    "TriggeredBy",
    "Job",
    *_CONDITION,
)
#: The number of log lines to search for the message that precedes a stack trace.
_MAX_STACK_TRACE_LINES = 500

#: systemd accepts requests again as soon as it has executed itself, which takes about a second.
_DELAYS = tuple(timedelta(seconds=seconds) for seconds in (0.1, 0.5, 1, 2, 4))
#: This directory exists if systemd is the init system (sd_booted(3)).
_SYSTEMD_DIRECTORY = "/run/systemd/system"


def show_unit_properties(host: Host, name: str) -> dict[str, str] | None:
    """Return a unit's systemd properties, or None if the host cannot run commands or has no systemd."""
    properties = show_many_units(host, (name,))
    return properties[name] if properties else None


def show_many_units(host: Host, names: Sequence[str]) -> dict[str, dict[str, str]]:
    """Return the properties of several units from one query, keyed by requested name, or {} if the query fails."""
    text = query_systemctl(host, "show", f"--property={','.join(_PROPERTIES)}", *names) if names else None
    if text is None:
        return {}
    # systemctl prints one block for each name, in the order of the arguments.
    blocks = text.strip("\n").split("\n\n")
    return dict(zip(names, map(parse_properties, blocks), strict=False))


def query_systemctl(host: Host, *arguments: str) -> str | None:
    """Return systemctl's output, or None if systemctl is unavailable or fails."""
    try:
        result = run_command(host, ["systemctl", *arguments], timeout=QUERY_DEADLINE)
    except RefusedError, NotFoundError:
        return None
    return result.stdout if result.ok else None


def systemctl(host: Host, *arguments: str) -> None:
    """Run a systemctl command and wait for it. Raise TransientError with its output if it fails."""
    result = run_command(host, ["systemctl", *arguments], timeout=START_DEADLINE)
    if not result.ok:
        raise TransientError(
            result.failure_message, hint=f"journalctl -u {arguments[-1]} -n 50" if len(arguments) > 1 else ""
        )


def read_last_log_lines(host: Host, name: str, lines: int = 5, *, invocation: str = "") -> tuple[str, ...]:
    """Return a unit's last log lines, preferring those of `invocation`. The result is empty without a journal.

    systemd's own messages about the unit are used only if the unit logged nothing. For a crash-looping unit, they would
    otherwise fill the end of `journalctl --unit`. After a Go panic, the lines end with the panic message.
    """
    matches = [[f"_SYSTEMD_INVOCATION_ID={invocation}"]] if invocation else []
    for match in (*matches, [f"_SYSTEMD_UNIT={name}"], ["--unit", name]):
        try:
            log_lines = _read_journal(host, match, lines)
            if ends_with_stack_trace(log_lines):
                log_lines = cut_stack_trace(_read_journal(host, match, _MAX_STACK_TRACE_LINES))
        except RefusedError, NotFoundError:
            return ()
        if log_lines:
            return log_lines[-lines:]
    return ()


def run_command(host: Host, argv: Sequence[str], *, timeout: timedelta) -> CommandResult:
    """Run a command once, or until systemd has received it if it is systemctl."""

    def is_final(result: CommandResult) -> bool:
        is_dropped = not result.ok and argv[0] == "systemctl" and is_dropped_request(result.stderr)
        return not is_dropped or host.stat(_SYSTEMD_DIRECTORY) is None

    return poll(lambda: host.run(argv, timeout=timeout), until=is_final, delays=_DELAYS)


class DaemonReloadBatcher:
    """A batcher for the systemd reloads of one run. Thread-safe."""

    def __init__(self) -> None:
        self._reload_lock = Lock()
        #: Sequence numbers of the last reload that started and of the last reload that succeeded.
        self._last_started = self._last_succeeded = 0
        #: The sequence number of the reload that must succeed before all postponed reload requests count as done.
        self._deferred_until = 0

    def defer_reload(self) -> None:
        """Request a reload without waiting for it. The next reload or `flush_deferred` satisfies the request."""
        self._deferred_until = self._last_started + 1

    def flush_deferred(self, host: Host) -> None:
        """Reload systemd if a deferred request is still outstanding. Raise TransientError if the reload fails."""
        self.reload(host, is_needed=lambda: self._last_succeeded < self._deferred_until)

    def reload(self, host: Host, *, is_needed: Callable[[], bool] | None = None) -> None:
        """Ensure that systemd has loaded every unit file that was written before this call.

        The method first waits for any running reload to finish. It then calls `is_needed`, if given, and skips the
        reload if that returns False, because the earlier reload may already have been sufficient.

        Raises:
            TransientError: If the reload fails.
        """
        required_sequence = self._last_started + 1
        with self._reload_lock:
            if self._last_succeeded >= required_sequence or (is_needed is not None and not is_needed()):
                return
            self._last_started += 1
            systemctl(host, "daemon-reload")
            self._last_succeeded = self._last_started


class _QueryBatch:
    """The units requested while the previous query was running, which are all queried together."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        #: The properties of each unit, keyed by name. None until the query has run.
        self.results: dict[str, dict[str, str]] | None = None


class UnitStateBatcher:
    """A batcher for the unit state queries of one run. Thread-safe."""

    def __init__(self) -> None:
        self._query_lock = Lock()
        self._lock = Lock()
        self._next_batch = _QueryBatch()

    def show(self, host: Host, name: str) -> dict[str, str] | None:
        """Return a unit's systemd properties, read no earlier than the start of this call.

        Return None if systemd cannot be queried or rejects the name.
        """
        with self._lock:
            batch = self._next_batch
            batch.names.add(name)
        with self._query_lock:
            if batch.results is None:
                with self._lock:
                    self._next_batch = _QueryBatch()
                batch.results = show_many_units(host, sorted(batch.names))
        # A single invalid name fails the whole batch, so fall back to querying this unit alone.
        return batch.results.get(name) or (show_unit_properties(host, name) if len(batch.names) > 1 else None)


def _read_journal(host: Host, match: list[str], lines: int) -> tuple[str, ...]:
    argv = ["journalctl", "--boot", "--lines", str(lines), "--no-pager", "--output", "cat", "--quiet", *match]
    result = host.run(argv, timeout=QUERY_DEADLINE)
    return tuple(line.strip()[:300] for line in result.stdout.splitlines() if line.strip()) if result.ok else ()
