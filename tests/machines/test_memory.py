"""Measure the memory of the agents on a control plane whose state store is a versioned bucket.

Run with `-s` to see the figures.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from agents.stores.protocol import PROBE_PREFIX
from tests.machines.control_plane_node import UNITS, ControlPlaneNode
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually

#: A leader first deletes old versions five minutes after it starts.
pytestmark = [pytest.mark.machine, pytest.mark.slow, pytest.mark.timeout(1200)]

#: This limit is just above what the agents use, so that it catches growth.
BUDGET_MIB = 160
#: The leader sweeps only probes and the documents that managers rewrite.
LEFTOVERS = [f"backups/etcd/{cluster}/control/{PROBE_PREFIX}leftover" for cluster in ("main", "events")]


def measure_agents(machine: Machine, when: str) -> float:
    """Print the proportional set size of each agent, and return the sum in MiB."""
    sizes = {}
    for unit in UNITS:
        rollup = machine.run(f"cat /proc/$(systemctl show -p MainPID --value {unit})/smaps_rollup").stdout
        sizes[unit] = int(rollup.partition("\nPss:")[2].split()[0]) / 1024
    total = sum(sizes.values())
    print(f"\n{when}: {total:.1f} MiB;", ", ".join(f"{unit} {size:.1f}" for unit, size in sizes.items()), flush=True)
    return total


def test_agents_stay_within_memory_budget_after_deleting_old_versions(executable: Path) -> None:
    with Bed("memory") as bed:
        node = ControlPlaneNode(bed, executable)
        node.site.enable_versioning()
        for key in LEFTOVERS:
            for content in ("old", "new"):
                node.site.write_object(key, content)
            assert node.site.count_versions(key) == 2
        node.boot()
        node.wait_until_running()
        measure_agents(node.machine, "after the boot")

        eventually(
            lambda: all(node.site.count_versions(key) == 1 for key in LEFTOVERS),
            within=420,
            what="the deletion of old versions",
            every=5,
        )

        assert measure_agents(node.machine, "after old versions were deleted") <= BUDGET_MIB
