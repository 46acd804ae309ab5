"""Tests for lowering nodeup's CPU priority at boot."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from nodeup.engine.ownership import OwnershipManifest, write_manifest
from nodeup.run.cpu_priority import NICENESS, lower_priority_if_configured
from tests.fakes.host import FakeHost


@pytest.mark.parametrize(("settled", "told"), [("20261224T120000Z", [NICENESS]), ("", [])], ids=["made before", "new"])
def test_priority_is_lowered_only_on_already_configured_machine(settled: str, told: list[int]) -> None:
    host = FakeHost()
    nice = list[int]()
    write_manifest(host, OwnershipManifest(settled=settled))

    lower_priority_if_configured(host, nice.append)

    assert nice == told


@pytest.mark.skipif(not Path("/proc/self/autogroup").exists(), reason="this kernel has no scheduler autogroups")
def test_lower_cpu_priority_applies_to_whole_autogroup() -> None:
    program = (
        f"from nodeup.run.cpu_priority import lower_cpu_priority; lower_cpu_priority({NICENESS}); "
        "print(open('/proc/self/autogroup').read())"
    )

    said = subprocess.run(
        [sys.executable, "-c", program], start_new_session=True, capture_output=True, text=True, check=True
    ).stdout

    assert said.split()[1:] == ["nice", str(NICENESS)]
