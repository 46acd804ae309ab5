"""Released constants and helpers that have no counterpart in the current code."""

from __future__ import annotations

import urllib.request
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from datetime import timedelta
from importlib import import_module
from pathlib import Path

from agents.compat import aliases
from agents.net._internal.urllib_opener import ProxyHandler
from agents.net.http import HTTPResponse
from agents.values.versions import Version
from etcdmanager.daemon.leader import actions
from etcdmanager.daemon.status.counters import Measurement
from etcdmanager.etcd.watch import WatchBatch
from etcdmanager.stored.backups.scratch_directory import scratch_directory

LAST_BEFORE_3_6 = Version(major=3, minor=5, patch=26)
POLL = timedelta(milliseconds=500)
STATIC_PODS = "/etc/kubernetes/manifests/"
RACY_NS = 2_000_000_000
CERTIFICATES_INTERVAL = timedelta(hours=1)
RestoreWork = actions.PrepareRestore | actions.Fence | actions.CommitRestore | actions.VerifyRestored
RestoreRecord = actions.TakeOverClaim | actions.NoteReplaced | actions.PassPointOfNoReturn
Tell = Callable[[Measurement], None]
MOVED = aliases.MODULES


def work_room(parent: Path, *, prefix: str) -> AbstractAsyncContextManager[Path]:
    """Return `scratch_directory(parent)`. `prefix` is ignored, because cleanup relies on one fixed prefix."""
    del prefix
    return scratch_directory(parent)


def merge_busy_batches(stream: AsyncGenerator[WatchBatch, None]) -> AsyncGenerator[WatchBatch, None]:
    """Return the same changes in the same order. `watch_all` now merges batches, if it is given `merges_batches`."""
    return stream


def open_url(request: urllib.request.Request, environment: Mapping[str, str], *, timeout: float) -> HTTPResponse:
    """Send a urllib request through the proxy that the environment selects."""
    response: HTTPResponse = urllib.request.build_opener(ProxyHandler(environment)).open(request, timeout=timeout)
    return response


def keep(package: str) -> None:
    """Make the old module paths in the `MOVED` table of `<package>.moved` importable."""
    aliases.MODULES.update(import_module(f"{package}.moved").MOVED)


def found_in(*modules: str) -> Callable[[str], object]:
    """Return a module `__getattr__` that looks a name up in other modules, importing them on demand."""

    def get_attribute(name: str) -> object:
        for module in () if name.startswith("__") else map(import_module, modules):
            if hasattr(module, name):
                return getattr(module, name)
        raise AttributeError(name)

    return get_attribute
