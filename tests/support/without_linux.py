"""Run a module in a Python that lacks Linux's own calls and /proc, as on macOS: without_linux.py MODULE [ARGUMENT...].

This does not replace a run on a Mac, where some of the remaining calls behave differently.
"""

from __future__ import annotations

import ctypes
import errno
import importlib
import os
import re
import runpy
import shutil
import sys
import tempfile

_LINUX_NAMES = {
    "os": "memfd_create MFD_.* O_PATH O_TMPFILE O_DIRECT O_NOATIME fdatasync copy_file_range posix_fa.* POSIX_FADV_.* "
    "sched_[gs]et(affinity|scheduler|param) .*pidfd.* P_PIDFD .*xattr eventfd.* pipe2 splice "
    "unshare setns CLONE_.* getrandom [gs]etres[ug]id",
    "socket": "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED SO_MARK "
    "AF_NETLINK AF_PACKET",
    "select": "epoll EPOLL.*",
    "signal": "pidfd_send_signal SIGPWR SIGRT.* sigtimedwait sigwaitinfo",
    "time": "CLOCK_BOOTTIME CLOCK_TAI",
    "fcntl": "F_[GS]ETPIPE_SZ F_.*SEAL.* FICLONE.*",
    "resource": "prlimit",
    "errno": "EUCLEAN ENOMEDIUM EMEDIUMTYPE EREMOTEIO ENONET ENOKEY EKEY.* EBADE EBADFD",
}


def _refuse_linux_path(path: object) -> None:
    # The test's own directory may be in /dev/shm.
    if isinstance(path, str | os.PathLike) and re.match(r"/proc|/sys/|/dev/shm(?!/pytest-of-)", str(path)):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


class _PortableLibrary(ctypes.CDLL):
    def __getattr__(self, name: str) -> object:
        if name in {"fallocate", "prctl", "unshare", "setns", "malloc_trim", "mallopt"}:
            raise AttributeError(name)
        return super().__getattr__(name)


def remove_linux_calls() -> None:
    """Remove the names from this process. Call it before importing the project."""
    for name, patterns in _LINUX_NAMES.items():
        module = importlib.import_module(name)
        for attribute in [found for found in vars(module) if re.fullmatch(patterns.replace(" ", "|"), found)]:
            delattr(module, attribute)
    # `socket` has imported this module, which has already chosen epoll.
    importlib.reload(importlib.import_module("selectors"))
    ctypes.CDLL = _PortableLibrary
    # These modules looked for the names when they were imported.
    shutil._copyxattr = lambda *_, **__: None
    tempfile._O_TMPFILE_WORKS = False
    os.process_cpu_count = os.cpu_count


def _hide_linux_paths() -> None:
    events = {"open", "os.listdir", "os.scandir"}
    sys.addaudithook(lambda event, arguments: event in events and _refuse_linux_path(arguments[0]))
    stat = os.stat
    access = os.access
    os.stat = lambda path, **options: _refuse_linux_path(path) or stat(path, **options)
    os.access = lambda path, *more, **options: path != "/dev/shm" and access(path, *more, **options)


if __name__ == "__main__":
    remove_linux_calls()
    _hide_linux_paths()
    sys.argv.pop(0)
    sys.path[0] = os.getcwd()  # noqa: PTH109
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
