"""Keep a rollout that a restore of etcd has brought back from continuing on its own. No I/O.

A backup can hold the record of a rollout that was aborted later, or whose configuration is long outdated. The backup
that a rehearsal takes always holds a running one.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

from nodeup.cluster.rollout.objects.record import NodeStep, Rollout, RolloutPhase

#: etcd-manager raises the revision by at least this much in a restore. At 1,000 writes a second, a cluster would need
#: more than eleven days for as many writes.
_REVISION_BUMP = 1_000_000_000


def was_restored(record_version: str, cluster_version: str) -> bool:
    """Return True if etcd was restored after the record was last written. Both arguments are resource versions."""
    if not (record_version.isdecimal() and cluster_version.isdecimal()):
        return False
    return int(cluster_version) - int(record_version) >= _REVISION_BUMP


def pause_after_restore(rollout: Rollout, now: datetime) -> Rollout:
    """Pause a running rollout, and release its nodes. Only an operator can know whether it is still wanted."""
    return replace(
        rollout,
        phase=RolloutPhase.PAUSED if rollout.phase is RolloutPhase.RUNNING else rollout.phase,
        active=tuple(replace(node, step=NodeStep.FINISHING, since=now, task="", message="") for node in rollout.active),
        message="etcd was restored from a backup that was taken during this rollout; resume it only if it is current",
    )
