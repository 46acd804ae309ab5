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

#: This limit is just above the agents' anonymous memory, so that it catches growth. The resident part of their
#: libraries depends on the host.
BUDGET_MIB = 123
#: The leader sweeps only probes and the documents that managers rewrite.
LEFTOVERS = [f"backups/etcd/{cluster}/control/{PROBE_PREFIX}leftover" for cluster in ("main", "events")]


def measure_agents(machine: Machine, when: str) -> float:
    """Print the proportional set size of each agent, and return the sum of its anonymous part in MiB."""
    command = "cat /proc/$(systemctl show -p MainPID --value {})/smaps_rollup"
    rollups = {unit: machine.run(command.format(unit)).stdout for unit in UNITS}
    totals = {}
    for field in ("Pss", "Pss_Anon"):
        sizes = {unit: int(rollup.partition(f"\n{field}:")[2].split()[0]) / 1024 for unit, rollup in rollups.items()}
        totals[field] = sum(sizes.values())
        details = ", ".join(f"{unit} {size:.1f}" for unit, size in sizes.items())
        print(f"\n{field} {when}: {totals[field]:.1f} MiB; {details}", flush=True)
    return totals["Pss_Anon"]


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
