"""Tests that one `systemctl show` call serves all queries that arrived before it started."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from agents.host.protocol import CommandResult
from nodeup.resources.unit_state_batcher import UnitStateBatcher
from tests.fakes.host import FakeHost
from tests.fakes.systemd import FakeSystemd, FakeUnit

NAMES = [f"{letter}.service" for letter in "abcdefg"]


def test_concurrent_unit_queries_are_batched_into_next_call() -> None:
    host = FakeHost()
    batcher = UnitStateBatcher()
    systemd = FakeSystemd(host, units={name: FakeUnit(active=f"{name[0]}-state") for name in NAMES})
    started = threading.Event()
    release = threading.Event()

    def hold(argv: tuple[str, ...]) -> CommandResult:
        started.set()
        assert release.wait(60)
        return systemd.answer(argv)

    host.answer(("systemctl", "show"), effect=hold)
    with ThreadPoolExecutor(8) as pool:
        first = pool.submit(batcher.show, host, "a.service")
        assert started.wait(60)
        later = [pool.submit(batcher.show, host, name) for name in NAMES]
        until = time.monotonic() + 60
        while len(batcher._next_batch.names) < len(NAMES) and time.monotonic() < until:
            time.sleep(0.001)
        release.set()
        assert [(one.result(60) or {})["ActiveState"] for one in later] == [f"{name[0]}-state" for name in NAMES]
        assert first.result(60)

    assert len(host.commands) == 2


def test_sequential_unit_queries_are_not_cached() -> None:
    host = FakeHost()
    batcher = UnitStateBatcher()
    systemd = FakeSystemd(host, units={"a.service": FakeUnit()})
    batcher.show(host, "a.service")
    systemd.unit("a.service").active = "active"

    assert (batcher.show(host, "a.service") or {})["ActiveState"] == "active"


def test_unit_state_is_none_without_systemd() -> None:
    assert UnitStateBatcher().show(FakeHost(), "a.service") is None
