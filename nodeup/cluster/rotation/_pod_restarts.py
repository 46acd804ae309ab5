"""Restart pods through the Eviction API, one pod of each workload at a time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial

from agents.clock import Clock
from agents.errors import DeadlineError
from agents.kube.api import KubeApi
from agents.kube.drain import evict_pod
from agents.values.durations import format_age
from agents.values.names import format_names
from nodeup.cluster.rotation._pods import PodState, choose_eviction
from nodeup.cluster.rotation.retry import retry_transient

#: Limits the image pulls and the load on the network plugin, and the damage if no new pod can start.
_PARALLEL_WORKLOADS = 10
#: The default progressDeadlineSeconds of a Deployment.
_PROGRESS_TIMEOUT = timedelta(minutes=10)
_POLL_INTERVAL = timedelta(seconds=2)


def restart_pods(
    api: KubeApi, clock: Clock, list_pods: Callable[[], Sequence[PodState]], report: Callable[[str], None]
) -> None:
    """Return once no pod needs a restart, and every workload has as many ready pods as before.

    Raises:
        DeadlineError: If no pod could be evicted for `_PROGRESS_TIMEOUT`.
    """
    # The number of ready pods that each workload had before its last eviction, until it has them again.
    recovering: dict[str, int] = {}
    reported, last_eviction = set[str](), clock.monotonic()
    while True:
        workloads = _group_by_workload(retry_transient(clock, list_pods))
        recovering = {name: ready for name, ready in recovering.items() if _count_ready(workloads[name]) < ready}
        pending = [name for name, replicas in workloads.items() if any(state.needs_restart for state in replicas)]
        if not pending and not recovering:
            return
        if clock.monotonic() - last_eviction >= _PROGRESS_TIMEOUT.total_seconds():
            raise DeadlineError(
                f"cannot restart the pods of {format_names(sorted(recovering) or pending)}: for "
                f"{format_age(_PROGRESS_TIMEOUT)}, a pod was not ready or its eviction was refused",
                code="rotation-pods",
                hint="fix the workload or its PodDisruptionBudget, or restart it yourself, and run this command again",
            )
        for name in pending:
            chosen = choose_eviction(workloads[name])
            if chosen is None or name in recovering or len(recovering) >= _PARALLEL_WORKLOADS:
                continue
            after = retry_transient(clock, partial(evict_pod, api, chosen.pod))
            if after is None or not after.refusal:
                report(f"evicted pod {chosen.pod}")
                recovering[name], last_eviction = _count_ready(workloads[name]), clock.monotonic()
            elif name not in reported:
                report(f"cannot evict pod {chosen.pod} yet: {after.refusal}")
                reported.add(name)
        clock.sleep(_POLL_INTERVAL)


def _group_by_workload(pods: Sequence[PodState]) -> defaultdict[str, list[PodState]]:
    workloads = defaultdict(list)
    for state in pods:
        workloads[state.pod.workload].append(state)
    return workloads


def _count_ready(replicas: Sequence[PodState]) -> int:
    return sum(state.is_ready for state in replicas)
