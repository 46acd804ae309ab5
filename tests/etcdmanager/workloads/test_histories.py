"""Restore a cluster after random histories, and judge the result by the workloads that run.

The slow test reads these variables:

    HISTORIES=200     the number of histories, which are played in rounds of 25 (default: 25)
    FIRST_SEED=1000   the seed of the first history (default: random)
    RESTORE_EXACT=1   restore with --exact, to see whether it repairs a history that has not converged

A seed determines its history's steps. The first seed of a round also determines how the machines change.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from tests.etcdmanager.workloads.rounds import play_round

pytestmark = [pytest.mark.etcd, pytest.mark.kubernetes, pytest.mark.timeout(900)]

ROUND_SIZE = 25
HISTORIES = int(os.environ.get("HISTORIES", ROUND_SIZE))
FIRST_SEED = int(os.environ.get("FIRST_SEED", random.randrange(1_000_000)))
#: A change to the steps or their weights gives each seed another history, so choose the seeds again afterwards.
PINNED_SEEDS = (
    432,  # a deleted Database, and a StatefulSet that is deleted without its replaced pod
    127,  # runaway Jobs, a finished Workflow, a broken image and a switchover
    510,  # autoscaling, and an operator that deletes ConfigMaps
    54,  # a later version that an autoscaler, which the backup lacks, has scaled
    1150,  # a later version of a Rollout, a bad webhook, and a Deployment that is deleted without its pods
)


def test_workloads_survive_a_restore_after_pinned_histories(tmp_path: Path) -> None:
    failures = play_round(tmp_path, PINNED_SEEDS)

    assert not failures, failures


@pytest.mark.slow
@pytest.mark.parametrize("offset", range(0, HISTORIES, ROUND_SIZE))
def test_workloads_survive_a_restore_after_random_histories(tmp_path: Path, offset: int) -> None:
    seeds = range(FIRST_SEED, FIRST_SEED + HISTORIES)[offset : offset + ROUND_SIZE]
    options = ["--exact"] if os.environ.get("RESTORE_EXACT") else []
    print(f"FIRST_SEED={seeds[0]} HISTORIES={len(seeds)}")

    failures = play_round(tmp_path, seeds, *options)

    assert not failures, failures
