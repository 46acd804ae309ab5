"""Extract released versions from the Git history. Every later version must read the data that they wrote."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.etcd_binaries import ROOT

RELEASED = "2dd289a36c5a84e6cb24953bc183f7df47c82f46"
#: The commit of each format version, oldest first.
RELEASES = (
    RELEASED,
    "9dabec59bea392db8d57cdc61487719a6817783c",
    "ec4153ae5d5c68e064497ad59abe5cb3e0ac1542",
    "f76f04b3ecfea13998faa32e6c8265ff139b4b69",
    "919c8015bd2068895ff0370ea98ab7fc715f356b",
    "6c6fa1820368cadf9e1d8186e3b7a2b7eceb0544",
    "218659ddb3c8cd7e3fa70be5effdd3b26b97eab1",
    "46ef6202ae258325448cebf9c14fb82277ec681f",
)
#: The first two releases need these functions, which conda's Python lacks. All architectures share the call numbers.
_PIDFD_CALLS = """
import ctypes, os, signal
def call(*arguments):
    if (result := ctypes.CDLL(None, use_errno=True).syscall(*arguments)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
vars(os).setdefault("pidfd_open", lambda pid, flags=0: call(434, pid, flags))
vars(signal).setdefault("pidfd_send_signal", lambda pidfd, number: call(424, pidfd, int(number), None, 0))
"""


def unpack_released(directory: Path, commit: str = RELEASED) -> Path:
    """Write the source of a release into a new directory and return it. Skip the test if the clone lacks the commit."""
    git = ["git", "-C", str(ROOT)]
    if subprocess.run([*git, "cat-file", "-e", f"{commit}^{{commit}}"], capture_output=True, check=False).returncode:
        pytest.skip(f"release commit {commit[:7]} not found in this clone: run `git fetch --unshallow`")
    directory.mkdir(parents=True)
    archive = subprocess.run([*git, "archive", commit], capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive, check=True)
    if commit in RELEASES[:2]:
        (directory / "sitecustomize.py").write_text(_PIDFD_CALLS)
    return directory
