"""Find the pods that may lack a new CA or hold an old token, and choose which of them to restart next. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from agents.kube.api import Document
from agents.kube.pods import Pod, get_controller, has_finished, is_pod_ready, name_workload
from nodeup.cluster.rollout.keys.tokens import compute_token_deadline, list_volume_sources

#: kube-controller-manager publishes the cluster CA in every namespace under this name.
ROOT_CA = "kube-root-ca.crt"
#: A kubelet updates the volumes of a running pod every minute, with a jitter of up to half that.
_VOLUME_UPDATE_TIME = timedelta(minutes=2)
#: The controllers that are known to replace an evicted pod without loss. A Job would count it as a failure.
_REPLACING_CONTROLLERS = frozenset({"ReplicaSet", "StatefulSet", "DaemonSet", "ReplicationController"})


@dataclass(frozen=True, slots=True, kw_only=True)
class PodCriteria:
    """The times that decide whether a pod has the current keys."""

    #: When `ROOT_CA` was last written, by namespace. Empty if the CA is not checked.
    ca_written: Mapping[str, datetime] = field(default_factory=dict)
    #: Pods that were created after this time are known to have the CA. None if there is no such time.
    ca_known_since: datetime | None = None
    #: Since when all API servers sign with the remaining key. None if tokens are not checked.
    signer_since: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PodState:
    """An unfinished pod. `pod.has_controller` is True only if an eviction restarts it."""

    pod: Pod
    is_ready: bool = True
    may_lack_ca: bool = False
    #: When the kubelet will have replaced the pod's old tokens, or None if it has none.
    old_token_until: datetime | None = None

    @property
    def needs_restart(self) -> bool:
        """True if an eviction would give the pod keys that it may lack."""
        return self.pod.has_controller and (self.may_lack_ca or self.old_token_until is not None)


def judge_pods(pods: Iterable[Document], criteria: PodCriteria, now: datetime) -> list[PodState]:
    """Return the state of each pod that has not finished."""
    return [_judge(pod, criteria, now) for pod in pods if not has_finished(pod)]


def choose_eviction(replicas: Sequence[PodState]) -> PodState | None:
    """Return the next pod of a workload to evict, or None if no pod needs that or the workload cannot spare one.

    If a replacement does not become ready, not even a repeated command evicts another pod that is ready.
    """
    chosen = min((state for state in replicas if state.needs_restart), key=lambda state: state.is_ready, default=None)
    if chosen is None or any(state.pod.is_terminating for state in replicas):
        return None
    return chosen if not chosen.is_ready or all(state.is_ready for state in replicas) else None


def _judge(pod: Document, criteria: PodCriteria, now: datetime) -> PodState:
    metadata = pod["metadata"]
    is_terminating = "deletionTimestamp" in metadata
    deadline = criteria.signer_since and compute_token_deadline(pod, criteria.signer_since)
    return PodState(
        pod=Pod(
            namespace=metadata["namespace"],
            name=metadata["name"],
            uid=metadata["uid"],
            is_terminating=is_terminating,
            has_controller=get_controller(pod).get("kind") in _REPLACING_CONTROLLERS,
            workload=name_workload(pod),
        ),
        is_ready=is_pod_ready(pod) and not is_terminating,
        may_lack_ca=_may_lack_ca(pod, criteria),
        old_token_until=deadline if deadline and deadline > now else None,
    )


def _may_lack_ca(pod: Document, criteria: PodCriteria) -> bool:
    status, written = pod["status"], criteria.ca_written.get(pod["metadata"]["namespace"])
    mounts_ca = any(source.get("configMap", {}).get("name") == ROOT_CA for source in list_volume_sources(pod))
    if not (mounts_ca and written and "startTime" in status) or datetime.fromisoformat(status["startTime"]) > written:
        return False
    created = datetime.fromisoformat(pod["metadata"]["creationTimestamp"])
    if criteria.ca_known_since and created >= criteria.ca_known_since:
        return False
    containers = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    starts = [start for item in containers if (start := item.get("state", {}).get("running", {}).get("startedAt"))]
    return not starts or datetime.fromisoformat(min(starts)) <= written + _VOLUME_UPDATE_TIME
