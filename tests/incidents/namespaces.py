"""Run functions in forks that have Linux namespaces of their own.

A fork imports nothing again, which saves most of a command's CPU time. The caller must have no threads.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

_FLAGS = {"mnt": os.CLONE_NEWNS, "pid": os.CLONE_NEWPID, "net": os.CLONE_NEWNET}
_PR_SET_PDEATHSIG = 1
_LIBC = ctypes.CDLL(None, use_errno=True)


def fork(function: Callable[[], int | None]) -> int:
    """Start a child that exits with the function's result, and return its PID."""
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    status = 1
    try:
        status = function() or 0
    except SystemExit as error:
        status = int(error.code or 0)
    except Exception:  # noqa: BLE001 - the child must not return to its parent's code
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        os._exit(status)


def fork_init(function: Callable[[], int | None]) -> int:
    """Start PID 1 of new PID and mount namespaces. It ends with the caller, and all its descendants end with it."""

    def init() -> int | None:
        _check(_LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL))
        unshare("mnt")
        run("mount", "--make-rprivate", "/")
        run("mount", "-t", "proc", "proc", "/proc")
        return function()

    with restoring("pid"):
        unshare("pid")
        return fork(init)


def unshare(kind: str) -> None:
    os.unshare(_FLAGS[kind])


def enter(path: str) -> None:
    """Enter the namespace at a path. A PID namespace applies only to later children."""
    with Path(path).open("rb") as namespace:
        os.setns(namespace)


@contextmanager
def restoring(kind: str) -> Iterator[None]:
    """Return to the current namespace of this kind when the block exits."""
    with Path(f"/proc/self/ns/{kind}").open("rb") as namespace:
        try:
            yield
        finally:
            os.setns(namespace)


def redirect_output(path: Path) -> None:
    with path.open("ab") as file, Path(os.devnull).open("rb") as nothing:
        os.dup2(nothing.fileno(), 0)
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)


def run(*argv: object, stdin: str = "") -> None:
    result = subprocess.run([*map(str, argv)], input=stdin, capture_output=True, text=True, check=False, timeout=60)
    assert result.returncode == 0, f"{result.args} failed: {result.stderr}"


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
