from __future__ import annotations

import sys
import threading
from dataclasses import dataclass
from pathlib import Path

import pytest

from agents.errors import InvariantError, SpecError, TransientError
from agents.host.protocol import CommandResult
from nodeup.engine.converge import (
    LANE_LIMITS,
    SWITCH_INTERVAL_SECONDS,
    ConcurrencyLane,
    ConvergeResult,
    StepOutcome,
    StepStatus,
    converge,
    detect_drift,
    select_lane,
)
from nodeup.engine.graph import build_graph
from nodeup.engine.report import build_result_document, format_result_lines
from nodeup.resources.content import LiteralContent
from nodeup.resources.file import DAEMON_RELOAD, File
from nodeup.resources.kinds import AnyResource
from nodeup.resources.package import PackageSet
from nodeup.resources.unit import Unit
from nodeup.resources.user import User
from tests.fakes.host import FakeHost
from tests.fakes.run_context import run_context, scratch


def make_file(
    path: str, *, after: tuple[str, ...] = (), on_change: tuple[tuple[str, ...], ...] = (), text: bytes = b"text\n"
) -> File:
    return File(path=path, content=LiteralContent(text), after_files=after, on_change=on_change)


def run_converge(host: FakeHost, tmp_path: Path, *resources: AnyResource, **options: object) -> ConvergeResult:
    return converge(build_graph(resources), host, run_context(host), **options)


def statuses(result: ConvergeResult) -> dict[str, str]:
    return {outcome.id: outcome.status.value for outcome in result.outcomes}


@pytest.fixture
def host(tmp_path: Path) -> FakeHost:
    return FakeHost({"/etc/passwd": b"root:x:0:0:root:/root:/bin/bash\n"}, scratch=scratch(tmp_path))


def test_converge_creates_missing_files_and_is_idempotent(host: FakeHost, tmp_path: Path) -> None:
    first = run_converge(host, tmp_path, make_file("/a"), make_file("/b", after=("/a",)))
    host.changes.clear()
    second = run_converge(host, tmp_path, make_file("/a"), make_file("/b", after=("/a",)))

    assert first.is_complete
    assert statuses(first) == {"file:/a": "changed", "file:/b": "changed"}
    assert statuses(second) == {"file:/a": "unchanged", "file:/b": "unchanged"}
    assert host.changes == []


def test_thread_switch_interval_is_lowered_only_during_converge(host: FakeHost, tmp_path: Path) -> None:
    before = sys.getswitchinterval()
    seen = list[float]()

    run_converge(host, tmp_path, make_file("/a"), before_change=lambda *_: seen.append(sys.getswitchinterval()))

    assert seen == [pytest.approx(SWITCH_INTERVAL_SECONDS)]
    assert sys.getswitchinterval() == before


def test_files_that_a_daemon_reload_waits_for_start_first(host: FakeHost, tmp_path: Path) -> None:
    host.answer(DAEMON_RELOAD)
    others = [make_file(f"/{number}") for number in range(20)]
    drop_ins = (make_file("/first.conf"), make_file("/last.conf", after=("/first.conf",), on_change=(DAEMON_RELOAD,)))
    events = []

    result = run_converge(host, tmp_path, *others, *drop_ins, on_event=lambda step, _: events.append(step))

    assert result.is_complete
    assert events[0] == "file:/first.conf"


def test_timer_starts_after_all_other_steps_even_if_they_fail(host: FakeHost, tmp_path: Path) -> None:
    timer, service = (Unit(name=name, definition="[Unit]\n") for name in ("a.timer", "b.service"))
    host.answer(("systemctl",), exit_code=1)
    events = []

    run_converge(host, tmp_path, timer, service, on_event=lambda step, _: events.append(step))

    assert events == [service.id, service.id, timer.id, timer.id]


def test_detect_drift_changes_nothing(host: FakeHost) -> None:
    outcomes = detect_drift(build_graph([make_file("/a")]), host, run_context(host))

    assert [outcome.status for outcome in outcomes] == [StepStatus.CHANGED]
    assert host.changes == []


def test_failed_step_skips_only_its_dependents(host: FakeHost, tmp_path: Path) -> None:
    host.failures["/a"] = TransientError("the disk is full")

    result = run_converge(
        host, tmp_path, make_file("/a"), make_file("/b", after=("/a",)), make_file("/c", after=("/b",)), make_file("/d")
    )

    assert statuses(result) == {"file:/a": "failed", "file:/b": "skipped", "file:/c": "skipped", "file:/d": "changed"}
    reasons = {outcome.id: outcome.reason for outcome in result.outcomes}
    assert reasons["file:/b"] == "file:/a failed (listed in after_files)"
    assert reasons["file:/c"] == "file:/b skipped (listed in after_files)"
    assert not result.is_complete


def test_step_fails_if_command_succeeds_without_effect(host: FakeHost, tmp_path: Path) -> None:
    host.answer(("useradd",), exit_code=0)

    result = run_converge(host, tmp_path, User(name="etcd", uid=10000, shell="/bin/false"))  # noqa: S604

    (outcome,) = result.with_status(StepStatus.FAILED)
    assert outcome.error is not None
    assert outcome.error.code == "not-converged"
    assert "still differs from the desired state after it was applied: the resource does not exist" in str(
        outcome.error
    )


def test_unexpected_exception_in_step_does_not_abort_run(host: FakeHost, tmp_path: Path) -> None:
    def explode(argv: tuple[str, ...]) -> CommandResult | None:
        raise ZeroDivisionError(argv[0])

    host.answer(("useradd",), effect=explode)

    result = run_converge(host, tmp_path, User(name="etcd", uid=10000, shell="/bin/false"), make_file("/a"))  # noqa: S604

    assert statuses(result) == {"user:etcd": "failed", "file:/a": "changed"}
    (outcome,) = result.with_status(StepStatus.FAILED)
    assert isinstance(outcome.error, InvariantError)


def test_no_new_step_starts_after_stop_request(host: FakeHost, tmp_path: Path) -> None:
    stopping = threading.Event()

    def on_event(step: str, outcome: StepOutcome | None) -> None:
        if outcome is not None:
            stopping.set()

    result = run_converge(
        host, tmp_path, make_file("/a"), make_file("/b", after=("/a",)), on_event=on_event, is_stopping=stopping.is_set
    )

    assert statuses(result) == {"file:/a": "changed", "file:/b": "skipped"}
    assert result.with_status(StepStatus.SKIPPED)[0].reason == "nodeup is shutting down"


def test_spec_error_is_recorded_as_step_outcome(host: FakeHost, tmp_path: Path) -> None:
    host.make_directory("/a")

    result = run_converge(host, tmp_path, make_file("/a"))

    assert isinstance(result.outcomes[0].error, SpecError)
    assert "/a is a directory, expected a file" in str(result.outcomes[0].error)


def test_failed_on_change_command_is_retried_by_next_run(host: FakeHost, tmp_path: Path) -> None:
    host.answer(("udevadm", "trigger"), exit_code=1, stderr="no such device\n")
    file = make_file("/etc/udev/rules.d/99.rules", on_change=(("udevadm", "trigger"),))
    failed = run_converge(host, tmp_path, file)
    host.answer(("udevadm", "trigger"))

    healed = run_converge(host, tmp_path, file)
    again = run_converge(host, tmp_path, file)

    assert statuses(failed) == {file.id: "failed"}
    assert "no such device" in str(failed.outcomes[0].error)
    assert statuses(healed) == {file.id: "changed"}
    assert statuses(again) == {file.id: "unchanged"}
    assert host.commands.count(("udevadm", "trigger")) == 2


def test_on_change_command_runs_after_crash_following_file_write(host: FakeHost, tmp_path: Path) -> None:
    file = make_file("/etc/sysctl.d/99.conf", on_change=(("sysctl", "--system"),))

    def lose_power(argv: tuple[str, ...]) -> CommandResult | None:
        raise TransientError("the power is gone")

    host.answer(("sysctl", "--system"), effect=lose_power)
    run_converge(host, tmp_path, file)
    assert host.read("/etc/sysctl.d/99.conf") == b"text\n"
    host.answer(("sysctl", "--system"))

    result = run_converge(host, tmp_path, file)

    assert statuses(result) == {file.id: "changed"}
    assert "commands left pending by an interrupted run: sysctl --system" in "\n".join(format_result_lines(result))


@dataclass
class ConcurrencyCounter:
    """Records the highest number of commands that run at the same time."""

    limit: int
    now: int = 0
    most: int = 0

    def __post_init__(self) -> None:
        self.lock = threading.Lock()
        self.full = threading.Barrier(self.limit)

    def enter(self, argv: tuple[str, ...]) -> CommandResult | None:
        with self.lock:
            self.now += 1
            self.most = max(self.most, self.now)
        self.full.wait(timeout=60)
        with self.lock:
            self.now -= 1
        return None


def test_independent_steps_run_concurrently(host: FakeHost, tmp_path: Path) -> None:
    gate = ConcurrencyCounter(LANE_LIMITS[ConcurrencyLane.LOCAL])
    host.answer(("touch",), effect=gate.enter)
    files = [
        make_file(f"/f{number}", on_change=(("touch", str(number)),))
        for number in range(LANE_LIMITS[ConcurrencyLane.LOCAL])
    ]

    result = run_converge(host, tmp_path, *files)

    assert result.is_complete
    assert gate.most == LANE_LIMITS[ConcurrencyLane.LOCAL]


def test_package_steps_run_one_at_a_time() -> None:
    assert LANE_LIMITS[select_lane(PackageSet(names=("a",)))] == 1


def test_result_is_rendered_as_text_and_json(host: FakeHost, tmp_path: Path) -> None:
    host.failures["/a"] = TransientError("the disk is full", hint="df -h")

    result = run_converge(host, tmp_path, make_file("/a"), make_file("/b", after=("/a",)), make_file("/d"))

    lines = list(format_result_lines(result))
    assert lines[0].startswith("+ file /d  (5 bytes)")
    assert lines[1:4] == [
        "✗ file:/a: the disk is full",
        "    hint: df -h",
        "- file:/b: skipped, file:/a failed (listed in after_files)",
    ]
    document = build_result_document(result)
    assert document["complete"] is False
    assert {item["id"]: item["status"] for item in document["items"]} == {
        "file:/a": "failed",
        "file:/b": "skipped",
        "file:/d": "changed",
    }
