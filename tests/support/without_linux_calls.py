"""Run etcd-manager without the names that Python lacks on macOS: `python -m tests.support.without_linux_calls ARGS`.

conda's Python for Linux lacks some of them too. This does not replace a run on a Mac.
"""

from __future__ import annotations

import ctypes
import os
import re
import select
import selectors
import shutil
import signal
import socket
import sys
import tempfile
import time

#: Source: the "Availability" notes in Python's library reference.
_LINUX_ONLY = re.compile(
    r"memfd_create|MFD_.*|O_(PATH|TMPFILE|DIRECT|NOATIME)|.*pidfd.*|P_PIDFD|sched_[gs]et(affinity|scheduler|param)"
    r"|posix_f(advise|allocate)|fdatasync|copy_file_range|splice|eventfd.*|pipe2|unshare|setns|getrandom|.*xattr|waitid"
    r"|[gs]etres[ug]id|SOCK_(NONBLOCK|CLOEXEC)|TCP_(KEEPIDLE|USER_TIMEOUT|QUICKACK|CORK)|SO_PEERCRED|AF_NETLINK"
    r"|epoll|EPOLL.*|CLOCK_BOOTTIME|SIGRTM(IN|AX)|SIGPWR|sigwaitinfo|sigtimedwait"
)


class _PortableLibrary(ctypes.CDLL):
    def __getattr__(self, name: str) -> object:
        if name in {"fallocate", "prctl", "unshare", "setns", "malloc_trim", "mallopt"}:
            raise AttributeError(name)
        return super().__getattr__(name)


def remove_linux_calls() -> None:
    """Remove the names from this process. Call it before importing the project."""
    for module in (os, select, signal, socket, time):
        for name in filter(_LINUX_ONLY.fullmatch, dir(module)):
            delattr(module, name)
    ctypes.CDLL = _PortableLibrary
    # These modules look for the names when they are imported.
    selectors.DefaultSelector = selectors.PollSelector
    shutil._copyxattr = lambda *_, **__: None
    tempfile._O_TMPFILE_WORKS = False


if __name__ == "__main__":
    remove_linux_calls()
    from etcdmanager.cli import main

    sys.exit(main())
