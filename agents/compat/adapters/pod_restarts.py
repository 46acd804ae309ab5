"""The released choice of one pod to restart, which a choice of several has replaced."""

from __future__ import annotations

from collections.abc import Sequence

from nodeup.cluster.rotation._pods.selection import PodState, choose_evictions


def choose_eviction(replicas: Sequence[PodState]) -> PodState | None:
    """Return the next pod of a workload to evict, or None if no pod needs that or the workload cannot spare one."""
    return next(iter(choose_evictions(replicas)), None) if replicas else None
