"""Tests for protokube's main loop, with a directory as the machine's root."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from agents.errors import NotFoundError, none_on_error
from agents.host.rooted import RootedHost
from agents.service.daemon import Daemon
from agents.service.status import get_status_path, read_status
from protokube import loop
from protokube.loop import ProtokubeDaemon
from protokube.spec import ProtokubeConfig
from tests.fakes.clock import FakeClock
from tests.machines.harness.shell import eventually


class FastClock(FakeClock):
    """A clock that runs 100 times faster than real time."""

    def now(self) -> datetime:
        return super().now() + timedelta(seconds=self.monotonic())

    def monotonic(self) -> float:
        return 100 * time.monotonic()


def test_status_file_keeps_updating_after_clock_is_set_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = FastClock()
    host = RootedHost(tmp_path)
    monkeypatch.setattr(loop, "SystemClock", lambda: clock)

    def updated() -> datetime | None:
        status = none_on_error(NotFoundError, lambda: read_status(host, get_status_path("protokube")))
        return status.updated if status is not None else None

    def watched(daemon: Daemon, running: asyncio.AbstractEventLoop) -> None:
        try:
            before = eventually(updated, within=60, what="a status", every=0.05)
            clock.jump(-timedelta(days=1))
            eventually(
                lambda: ((now := updated()) is not None and now < before) or None,
                within=60,
                what="a new status",
                every=0.05,
            )
        finally:
            running.call_soon_threadsafe(daemon.stopping.set)

    async def run() -> None:
        daemon = Daemon("protokube")
        watcher = asyncio.get_running_loop().run_in_executor(None, watched, daemon, asyncio.get_running_loop())
        await ProtokubeDaemon(ProtokubeConfig(cluster_name="c"), host).run(daemon)
        await watcher

    asyncio.run(run())


def test_worker_does_not_load_the_code_for_volumes_or_peers() -> None:
    program = """
import sys
from agents.host.local import LocalHost
from protokube.loop import ProtokubeDaemon
from protokube.spec import ProtokubeConfig, RenewalSettings
ProtokubeDaemon(ProtokubeConfig(cluster_name="c", node_name="node-0", certificates=RenewalSettings()), LocalHost())
print(*sys.modules)
"""
    root = Path(__file__).parents[2]
    result = subprocess.run([sys.executable, "-c", program], cwd=root, capture_output=True, text=True, check=True)
    loaded = set(result.stdout.split())
    assert "protokube.health.component" in loaded
    assert not loaded & {"protokube.volumes.controller", "protokube.peer_controller", "agents.redaction"}
