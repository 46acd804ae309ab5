"""Tests for `run_command` with real processes."""

from __future__ import annotations

import os
import sys
import time
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from agents.errors import AccessError, DeadlineError, NotFoundError
from agents.host import command
from agents.host.command import run_command
from agents.host.protocol import CommandResult
from tests.machines.harness.shell import eventually

LONG = timedelta(minutes=1)


class _FileTriggeredClock:
    """A monotonic clock that jumps ahead by one hour once a given file exists.

    A test's process can therefore take as long as it needs before the deadline expires.
    """

    sleep = staticmethod(time.sleep)

    def __init__(self, file: Path) -> None:
        self._file = file
        self._looks = 0

    def monotonic(self) -> float:
        # The first call after the file appears does not jump yet, so the caller can still read pending output.
        self._looks = self._looks + 1 if self._file.exists() else 0
        return time.monotonic() + (3600 if self._looks > 1 else 0)


@pytest.fixture
def reached(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the file that a process creates when it is ready for its deadline to expire."""
    monkeypatch.setattr(command, "time", _FileTriggeredClock(tmp_path / "reached"))
    return tmp_path / "reached"


def _run_python(program: str, *, timeout: timedelta = LONG, stdin: bytes | None = None) -> CommandResult:
    return run_command([sys.executable, "-c", program], timeout=timeout, stdin=stdin)


def test_run_command_returns_stdout_stderr_and_exit_code_separately() -> None:
    result = _run_python("import sys; print('out'); print('err', file=sys.stderr); sys.exit(7)")
    assert (result.stdout, result.stderr, result.exit_code, result.ok) == ("out\n", "err\n", 7, False)


def test_exit_code_of_killed_process_is_negative_signal_number() -> None:
    assert _run_python("import os, signal; os.kill(os.getpid(), signal.SIGKILL)").exit_code == -9


def test_stdin_and_stdout_larger_than_pipe_buffer_do_not_deadlock() -> None:
    content = b"0123456789abcdef" * 60_000
    result = run_command(["cat"], timeout=LONG, stdin=content)
    assert result.stdout.encode() == content


def test_command_succeeds_without_reading_its_stdin() -> None:
    assert run_command(["true"], timeout=LONG, stdin=b"x" * 1_000_000).ok


def test_stdin_is_empty_by_default() -> None:
    assert run_command(["cat"], timeout=LONG).stdout == ""


def test_invalid_utf8_output_is_decoded_with_replacement_character() -> None:
    assert _run_python("import os; os.write(1, b'a\\xffb')").stdout == "a\ufffdb"


def test_oversized_output_is_truncated_in_the_middle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command, "OUTPUT_LIMIT_BYTES", 1000)
    result = _run_python("print('begin' + 'x' * 1_000_000 + 'end')")
    assert result.stdout.startswith("begin")
    assert result.stdout.endswith("end\n")
    assert "bytes omitted" in result.stdout
    assert len(result.stdout) < 3000


def test_command_inherits_only_proxy_environment_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "geheim")
    monkeypatch.setenv("https_proxy", "http://proxy:3128")
    result = run_command(["env"], timeout=LONG, environment={"EXTRA": "1"})
    names = {line.partition("=")[0] for line in result.stdout.splitlines()}
    assert names - {"HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY", "http_proxy", "no_proxy", "all_proxy"} == {
        "PATH",
        "LANG",
        "EXTRA",
        "https_proxy",
    }


def test_missing_executable_raises_not_found_error() -> None:
    with pytest.raises(NotFoundError, match="no-such-program"):
        run_command(["no-such-program"], timeout=LONG)


def test_non_executable_file_raises_access_error(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("text")
    with pytest.raises(AccessError):
        run_command([str(tmp_path / "text")], timeout=LONG)


def test_timeout_kills_child_processes_too(reached: Path) -> None:
    with pytest.raises(DeadlineError, match="timed out after") as timed_out:
        run_command(["sh", "-c", f"sleep 600 & echo $!; touch {reached}; wait"], timeout=LONG)
    # The child was killed, but may take a moment to exit.
    eventually(lambda: _has_exited(int(str(timed_out.value).split()[-1])), within=60, what="the child process to exit")


def _has_exited(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().split()[2] == "Z"
    except FileNotFoundError, ProcessLookupError:
        return True


def test_process_that_ignores_sigterm_is_killed(reached: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command, "_KILL_GRACE_PERIOD", timedelta(seconds=0.2))
    with pytest.raises(DeadlineError, match=r"last output: [0-9]+") as timed_out:
        run_command(["sh", "-c", f"trap '' TERM; echo $$; touch {reached}; while true; do sleep 1; done"], timeout=LONG)
    eventually(lambda: _has_exited(int(str(timed_out.value).split()[-1])), within=60, what="the process to exit")


def test_command_is_not_rerun_while_its_previous_process_is_unkillable(
    reached: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(command, "_KILL_GRACE_PERIOD", timedelta(seconds=0.1))
    argv = ["sh", "-c", f"echo $$; touch {reached}; exec sleep 600"]
    with monkeypatch.context() as kernel:
        kernel.setattr(os, "killpg", lambda *_: None)
        with pytest.raises(DeadlineError, match="timed out after") as first:
            run_command(argv, timeout=LONG)
    pid = int(str(first.value).split()[-1])

    with pytest.raises(DeadlineError, match=f"its previous process {pid} was killed but is stuck"):
        run_command(argv, timeout=LONG)
    assert not _has_exited(pid)
    reached.unlink()
    assert run_command(["true"], timeout=LONG).ok

    os.kill(pid, 9)
    eventually(lambda: _has_exited(pid), within=60, what="the process to exit")
    with pytest.raises(DeadlineError, match="timed out after"):
        run_command(argv, timeout=LONG)


def test_background_child_holding_output_pipes_does_not_block_run_command() -> None:
    result = run_command(["sh", "-c", "sleep 600 & echo $!"], timeout=LONG)
    assert not _has_exited(int(result.stdout))
    os.kill(int(result.stdout), 9)


def test_failure_message_is_one_line_with_shell_quoted_command() -> None:
    failed = CommandResult(
        argv=("grep", "a b", "/x"), exit_code=2, stdout="half\n", stderr="grep: /x:\n  No such file\n"
    )

    assert failed.failure_message == "`grep 'a b' /x` exited with 2: grep: /x: No such file"
    assert replace(failed, stderr=" \n").output_tail == "half"
