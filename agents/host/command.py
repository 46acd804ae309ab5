"""Run a command without a shell, with a clean environment, an output limit and a timeout.

The timeout also applies to the command's child processes.
"""

from __future__ import annotations

import logging
import os
import selectors
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import IO

from agents.errors import DeadlineError
from agents.host.os_errors import convert_os_error
from agents.host.protocol import CommandResult

log = logging.getLogger(__name__)

#: The PATH of a login shell on the supported distributions, plus Flatcar's directories for added programs.
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin:/opt/kops/bin"
_PROXY_VARIABLES = ("http_proxy", "https_proxy", "no_proxy", "all_proxy")
#: Limit for each of stdout and stderr, so that a verbose command cannot exhaust the node's memory. The middle of longer
#: output is dropped.
OUTPUT_LIMIT_BYTES = 8 << 20
#: Time between SIGTERM and SIGKILL after a timeout. It lets apt and dpkg leave their database consistent.
_KILL_GRACE_PERIOD = timedelta(seconds=5)
#: Interval for checking whether the process has exited. Polling is needed because a leftover child may keep the output
#: pipes open.
_POLL_SECONDS = 0.05
_CHUNK_BYTES = 1 << 16
#: Processes that survived SIGKILL because they are stuck in the kernel, keyed by command line. This is global, because
#: the processes affect every caller in this program.
_STUCK_PROCESSES: dict[tuple[str, ...], subprocess.Popen[bytes]] = {}


def build_clean_environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return a minimal environment: PATH, LANG, this process's proxy variables, and `extra`."""
    proxies = {name: value for name, value in os.environ.items() if name.lower() in _PROXY_VARIABLES}
    return {"PATH": _PATH, "LANG": "C.UTF-8", **proxies, **(extra or {})}


def run_command(
    argv: Sequence[str],
    *,
    timeout: timedelta,
    stdin: bytes | None = None,
    environment: Mapping[str, str] | None = None,
) -> CommandResult:
    """Run a command and wait for it. This implements `Host.run`.

    The command runs in a new session. On timeout its process group receives SIGTERM, and SIGKILL five seconds later. A
    child process that the command leaves behind does not delay the return, even if it keeps stdout open. A process
    killed by signal N has the exit code -N.

    Never use preexec_fn here. It forks while other threads hold locks, which was observed to cause random SIGABRTs.

    A command is not started while an earlier process of the same command is stuck in the kernel. Otherwise, polling a
    dead disk every few seconds would leave another stuck process each time.

    Raises:
        DeadlineError: If the command times out, or an earlier process of the same command is stuck.
    """
    _raise_if_previous_run_is_stuck(tuple(argv))
    started = time.monotonic()
    try:
        process = subprocess.Popen(
            list(argv),
            stdin=subprocess.DEVNULL if stdin is None else subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=build_clean_environment(environment),
            start_new_session=True,
        )
    except OSError as error:
        raise convert_os_error(error, wanted="run", path=argv[0]) from error
    pump = _PipePump(process, stdin or b"")
    try:
        finished = pump.run(deadline=started + timeout.total_seconds())
    finally:
        _terminate_process_group(process, argv)
        pump.close()
    stdout = pump.stdout.decode_text()
    stderr = pump.stderr.decode_text()
    if not finished:
        last_output = (stderr.strip() or stdout.strip())[-300:]
        raise DeadlineError(
            f"`{' '.join(argv)}` timed out after {timeout} and was killed; last output: {last_output or '(nothing)'}"
        )
    duration = timedelta(seconds=time.monotonic() - started)
    return CommandResult(
        argv=tuple(argv), exit_code=process.returncode, stdout=stdout, stderr=stderr, duration=duration
    )


class _PipePump:
    """Writes a process's stdin and collects its output, until the process exits or the deadline passes."""

    def __init__(self, process: subprocess.Popen[bytes], stdin: bytes) -> None:
        self._process = process
        self._unsent = memoryview(stdin)
        self._selector = selectors.DefaultSelector()
        self.stdout = _BoundedOutput()
        self.stderr = _BoundedOutput()
        for stream, output in ((process.stdin, None), (process.stdout, self.stdout), (process.stderr, self.stderr)):
            if stream is not None:
                os.set_blocking(stream.fileno(), False)
                event = selectors.EVENT_WRITE if output is None else selectors.EVENT_READ
                self._selector.register(stream, event, (stream, output))

    def run(self, *, deadline: float) -> bool:
        """Transfer data until the process exits. Return False if the deadline passes first."""
        while self._selector.get_map():
            exited = self._process.poll() is not None
            remaining = deadline - time.monotonic()
            if remaining <= 0 and not exited:
                return False
            ready = self._selector.select(0 if exited else min(remaining, _POLL_SECONDS))
            if exited and not ready:
                return True
            for key, _ in ready:
                self._transfer_chunk(*key.data)
        try:
            self._process.wait(max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            return False
        return True

    def close(self) -> None:
        """Close the pipes. A process that still holds the other end gets SIGPIPE or end of file."""
        for key in self._selector.get_map().values():
            key.data[0].close()
        self._selector.close()

    def _transfer_chunk(self, stream: IO[bytes], excerpt: _BoundedOutput | None) -> None:
        try:
            if excerpt is None:
                self._unsent = self._unsent[os.write(stream.fileno(), self._unsent[:_CHUNK_BYTES]) :]
                done = not self._unsent
            else:
                chunk = os.read(stream.fileno(), _CHUNK_BYTES)
                excerpt.add(chunk)
                done = not chunk
        except BlockingIOError:
            done = False
        except BrokenPipeError:
            # The process did not read all of its input. Its exit code shows whether that is a failure.
            done = True
        if done:
            self._selector.unregister(stream)
            stream.close()


class _BoundedOutput:
    """A buffer that keeps the start and the end of a stream, each about half of `OUTPUT_LIMIT_BYTES`."""

    def __init__(self) -> None:
        self._head = bytearray()
        self._tail = bytearray()
        self._dropped = 0

    def add(self, piece: bytes) -> None:
        half = OUTPUT_LIMIT_BYTES // 2
        free_bytes = half - len(self._head)
        self._head += piece[:free_bytes]
        self._tail += piece[free_bytes:]
        # Trim only when the tail has doubled, so that each byte is moved a constant number of times.
        if len(self._tail) > 2 * half:
            self._dropped += len(self._tail) - half
            del self._tail[: len(self._tail) - half]

    def decode_text(self) -> str:
        gap = f"\n[{self._dropped} bytes omitted]\n".encode() if self._dropped else b""
        return bytes(self._head + gap + self._tail).decode(errors="replace")


def _raise_if_previous_run_is_stuck(argv: tuple[str, ...]) -> None:
    process = _STUCK_PROCESSES.get(argv)
    if process is None:
        return
    if process.poll() is not None:
        _STUCK_PROCESSES.pop(argv, None)
        return
    raise DeadlineError(
        (
            f"refusing to run `{' '.join(argv)}` again: its previous process {process.pid} was killed but is stuck in "
            "the kernel"
        ),
        hint=(
            "the usual cause is an unresponsive disk or network file system: see `dmesg`; if it does not recover, "
            "only a reboot removes the process"
        ),
    )


def _terminate_process_group(process: subprocess.Popen[bytes], argv: Sequence[str]) -> None:
    """Terminate a process and its process group, if the process is still running.

    The process is not reaped until SIGKILL has been sent, so that its process group ID cannot be reused in between.
    """
    if process.poll() is not None:
        return
    os.killpg(process.pid, signal.SIGTERM)
    kill_at = time.monotonic() + _KILL_GRACE_PERIOD.total_seconds()
    while time.monotonic() < kill_at and not _has_exited(process):
        time.sleep(_POLL_SECONDS)
    # On macOS, this fails if the group is empty or has only zombies.
    with suppress(PermissionError, ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    try:
        process.wait(_KILL_GRACE_PERIOD.total_seconds())
    except subprocess.TimeoutExpired:
        log.warning("process %d (%s) did not exit after SIGKILL and is stuck in the kernel", process.pid, process.args)
        _STUCK_PROCESSES[tuple(argv)] = process


def _has_exited(process: subprocess.Popen[bytes]) -> bool:
    """Return True if a child has exited, without reaping it."""
    return os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT | os.WNOHANG) is not None
