"""A fork server that starts managers quickly, because Python's startup dominates a short-lived process.

    python -m tests.crashes.forked

stdin is a socket. Each start request on it is one JSON message, with file descriptors for a response socket and a log.
"""

from __future__ import annotations

import importlib
import json
import os
import pkgutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import IO, Any, Protocol

_MAX_JOB_BYTES = 1 << 17


class ProcessStarter(Protocol):
    """The subset of the `subprocess.Popen` constructor that is used to start managers."""

    def __call__(
        self,
        argv: Sequence[str],
        *,
        stdout: IO[bytes],
        stderr: int,
        env: Mapping[str, str],
        cwd: os.PathLike[str],
        start_new_session: bool,
    ) -> subprocess.Popen[bytes]: ...


class ForkedProcess(subprocess.Popen[bytes]):
    """A `Popen`-compatible handle for a process that the fork server started."""

    _child_created = False

    def __init__(self, answers: socket.socket, argv: Sequence[str]) -> None:
        # Do not call `Popen.__init__`, which would start a process.
        self._answers = answers
        self.args = list(argv)
        self.returncode = None
        self.pid = int(answers.recv(20))

    def poll(self) -> int | None:
        """Return the exit status, or None if the process is still running."""
        return self._read_exit_status(socket.MSG_DONTWAIT)

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit, and return its exit status."""
        self._answers.settimeout(timeout)
        status = self._read_exit_status(0)
        assert status is not None
        return status

    def kill(self) -> None:
        """Send SIGKILL to the process if it is still running."""
        if self.poll() is None:
            os.kill(self.pid, signal.SIGKILL)

    def _read_exit_status(self, flags: int) -> int | None:
        if self.returncode is None:
            try:
                self.returncode = int(self._answers.recv(20, flags))
            except BlockingIOError:
                return None
            self._answers.close()
        return self.returncode


@dataclass(frozen=True, slots=True)
class _ForkServerClient:
    control: socket.socket

    def __call__(
        self, argv: Sequence[str], *, stdout: IO[bytes], env: Mapping[str, str], **_: object
    ) -> subprocess.Popen[bytes]:
        client_socket, server_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with server_socket:
            job = json.dumps({"argv": list(argv), "env": dict(env)}).encode()
            socket.send_fds(self.control, [job], [server_socket.fileno(), stdout.fileno()])
        return ForkedProcess(client_socket, argv)


@contextmanager
def fork_server(*packages: str) -> Iterator[ProcessStarter]:
    """Start a fork server with these packages imported, and yield a callable that starts `python -m MODULE …` in it."""
    client_socket, server_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with (
        client_socket,
        server_socket,
        subprocess.Popen([sys.executable, "-m", "tests.crashes.forked", *packages], stdin=server_socket.fileno()),
    ):
        server_socket.close()
        try:
            assert client_socket.recv(20) == b"ready"
            yield _ForkServerClient(client_socket)
        finally:
            # Closing the socket makes the fork server exit.
            client_socket.close()


def main() -> None:
    """Serve start requests until the client closes the socket."""
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    control = socket.socket(fileno=os.dup(0))
    for package in sys.argv[1:]:
        for module in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
            importlib.import_module(module.name)
    importlib.import_module("grpc.aio")
    # The exit status of the supervising children is not needed, so let the kernel reap them.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    control.send(b"ready")
    while True:
        job, descriptors, _, _ = socket.recv_fds(control, _MAX_JOB_BYTES, 2)
        if not job:
            return
        if os.fork() == 0:
            control.close()
            _supervise_job(json.loads(job), *descriptors)
        for descriptor in descriptors:
            os.close(descriptor)


def _supervise_job(job: Mapping[str, Any], answers: int, log: int) -> None:
    """Start the job, then send its PID and later its exit status to the client."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    pid = os.fork()
    if pid == 0:
        os.close(answers)
        _run_job(job, log)
    os.close(log)
    os.write(answers, str(pid).encode())
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    os.write(answers, str(status).encode())
    os._exit(0)


def _run_job(job: Mapping[str, Any], log: int) -> None:
    os.setsid()
    for stream in (1, 2):
        os.dup2(log, stream)
    os.close(log)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.environ.clear()
    os.environ.update(job["env"], GRPC_ENABLE_FORK_SUPPORT="0")
    _python, _m, module, *arguments = job["argv"]
    sys.argv = [module, *arguments]
    sys.exit(importlib.import_module(module).main())


if __name__ == "__main__":
    main()
