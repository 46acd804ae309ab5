"""Select the recorded changes that the rollback of a trial undoes. No I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from nodeup.cluster.rollout.node._journal.steps import Baseline
from nodeup.engine.undo_records import RecordedChange, RecordedRun

#: Source: `nodeup.planners.etcd_binaries`.
_ETCD_BINARY = re.compile(r".*/etcd-v[^/]+/etcd(ctl|utl)?")


def select_runs_to_undo(runs: Sequence[RecordedRun], baseline: Baseline) -> tuple[RecordedRun, ...]:
    """Return the runs since the baseline, adjusted so that undoing them leaves a working node.

    New etcd binaries are kept, because a member may have been upgraded already and could not start without them. A unit
    that nodeup had started before the trial keeps running, even if a run after a reboot found it stopped.
    """

    def adjust(change: RecordedChange) -> RecordedChange:
        is_stopped_by_boot = change.was_running is False and change.unit in baseline.units
        return replace(change, was_running=True) if is_stopped_by_boot else change

    return tuple(
        replace(run, changes=tuple(adjust(change) for change in run.changes if not _adds_etcd_binary(change)))
        for run in runs
        if run.id > baseline.last_run
    )


def _adds_etcd_binary(change: RecordedChange) -> bool:
    return change.before is None and _ETCD_BINARY.fullmatch(change.path) is not None
