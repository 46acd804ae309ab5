"""Start the agents' commands as forks of a server that has imported them. Imports are most of a short command's time.

Each command is still a process of its own, with its own environment, directory and streams. A test of the startup
itself, such as imports, locales or memory, must use `subprocess`. So must a test that has entered a namespace.
"""

from __future__ import annotations

import atexit
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import IO

ROOT = Path(__file__).resolve().parents[2]
#: The package to import for each module that can run in a fork.
_PACKAGES = {"nodeup.cli": "nodeup", "etcdmanager.cli": "etcdmanager", "tests.nodeup.bundle.offline": "nodeup"}
#: These variables take effect when an interpreter starts, so a fork cannot have other values than the server.
_STARTUP_VARIABLE = re.compile(r"PYTHON(?!UNBUFFERED)|LD_|LC_|LANG$|TZ$")
_SERVER_ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": ""}
_lock = threading.Lock()


class ForkedProcess(subprocess.Popen[bytes]):
    """A `Popen`-compatible handle for a process that the server started."""

    _child_created = False

    def __init__(self, responses: socket.socket, argv: Sequence[str]) -> None:
        # Do not call `Popen.__init__`, which would start a process.
        self._responses = responses
        self.args = list(argv)
        self.returncode = None
        self.pid = int(responses.recv(20))

    def poll(self) -> int | None:
        """Return the exit status, or None if the process is still running."""
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit, and return its exit status."""
        if self.returncode is None:
            self._responses.settimeout(timeout)
            try:
                self.returncode = int(self._responses.recv(20))
            except BlockingIOError, TimeoutError:
                raise subprocess.TimeoutExpired(self.args, timeout) from None
            self._responses.close()
        return self.returncode


def start_process(
    argv: Sequence[object],
    *,
    stdout: IO[bytes],
    stderr: IO[bytes] | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
) -> subprocess.Popen[bytes]:
    """Start a command in a new session and without input, as a fork if possible. stderr defaults to stdout."""
    words = list(map(str, argv))
    env = dict(os.environ if env is None else env)
    stderr = stderr or stdout
    package = _PACKAGES.get(words[2]) if words[:2] == [sys.executable, "-m"] else None
    if not package or _needs_own_interpreter(env):
        return subprocess.Popen(
            words, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, env=env, cwd=cwd, start_new_session=True
        )
    umask = re.search(r"Umask:\s*(\d+)", Path("/proc/self/status").read_text())[1]
    job = {"argv": words, "env": env, "cwd": str(cwd or Path.cwd()), "umask": int(umask, 8)}
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with _lock, theirs, Path(os.devnull).open() as stdin:
        descriptors = [file.fileno() for file in (theirs, stdin, stdout, stderr)]
        socket.send_fds(_start_server(package), [json.dumps(job).encode()], descriptors)
    return ForkedProcess(ours, words)


def run_process(
    argv: Sequence[object],
    *,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    timeout: float | None = None,
    merge_stderr: bool = False,
) -> subprocess.CompletedProcess[str]:
    """Run a command as `start_process` does, and return its exit status and output."""
    with tempfile.TemporaryFile("a+") as stdout, tempfile.TemporaryFile("a+") as stderr:
        process = start_process(argv, stdout=stdout, stderr=None if merge_stderr else stderr, env=env, cwd=cwd)
        try:
            process.wait(timeout)
        finally:
            process.kill()
            process.wait()
        stdout.seek(0)
        stderr.seek(0)
        return subprocess.CompletedProcess(process.args, process.returncode, stdout.read(), stderr.read())


def _needs_own_interpreter(environment: Mapping[str, str]) -> bool:
    return any(_STARTUP_VARIABLE.match(name) for name, _ in environment.items() - _SERVER_ENVIRONMENT.items())


@cache
def _start_server(package: str) -> socket.socket:
    """Start a server that runs until this process exits, and return its socket."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        argv = [sys.executable, "-m", "tests.support.fork_server", package]
        server = subprocess.Popen(argv, stdin=theirs, stdout=subprocess.DEVNULL, env=_SERVER_ENVIRONMENT, cwd=ROOT)
    atexit.register(server.wait)
    atexit.register(ours.close)
    return ours
