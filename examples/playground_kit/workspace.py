"""The playground's directory, and a process that removes the playground however its own process ends."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from examples.demo_kit.report import check

#: The playground's processes inherit this variable, whose value is the directory.
MARKER = "PLAYGROUND"
_ROOT = Path(__file__).resolve().parents[2]
#: Each etcd preallocates 128 MiB for its log. A restore keeps the old data, and verifies the new data in a copy.
_NEEDED_BYTES = 2 << 30
#: `etcd-manager` takes keys and directories from the files here, whichever cluster it acts on.
_NODE_CONFIGURATION = Path("/etc/node-agents")


def require_suitable_machine() -> None:
    """Raise DemoCheckError if the playground could not run here, or could not stay apart from a real cluster."""
    check(
        not _NODE_CONFIGURATION.exists(),
        f"this machine has {_NODE_CONFIGURATION}, which etcd-manager would read; use one that is not part of a cluster",
    )
    parent = tempfile.gettempdir()
    status = os.statvfs(parent)
    free_bytes = status.f_bavail * status.f_frsize
    advice = "set TMPDIR to another directory"
    check(not status.f_flag & os.ST_NOEXEC, f"{parent} is mounted with noexec; {advice}")
    check(free_bytes >= _NEEDED_BYTES, f"{parent} has {free_bytes >> 20} of {_NEEDED_BYTES >> 20} MiB free; {advice}")


@contextmanager
def creating_workspace() -> Iterator[Path]:
    """Yield a new directory. Afterwards, or if this process is killed, delete it and end the marked processes."""
    directory = Path(tempfile.mkdtemp(prefix="node-agents-playground-"))
    command = (sys.executable, "-m", __name__, directory)
    # In a session of its own, the process gets no signal from the terminal.
    with subprocess.Popen(command, stdin=subprocess.PIPE, cwd=_ROOT, start_new_session=True):
        try:
            yield directory
        finally:
            signal.signal(signal.SIGINT, signal.SIG_IGN)


def _remove(directory: str) -> None:
    # A process may start another one until it is killed.
    while processes := list(_find_marked(directory)):
        for process in processes:
            with suppress(psutil.Error):
                process.kill()
    shutil.rmtree(directory, ignore_errors=True)


def _find_marked(directory: str) -> Iterator[psutil.Process]:
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            variables = process.environ()
            # A manager passes none of its own variables on to etcd.
            if variables.get(MARKER) == directory or variables.get("ETCD_DATA_DIR", "").startswith(f"{directory}/"):
                yield process


if __name__ == "__main__":
    sys.stdin.read()  # Only the playground's process has the other end of the pipe.
    _remove(sys.argv[1])
