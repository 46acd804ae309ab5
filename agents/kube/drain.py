"""Cordon and drain a node through the Eviction API, which honors PodDisruptionBudgets.

set_unschedulable(api, node, True)
progress = evict_pods(api, node)
while not progress.is_complete:
    clock.sleep(interval)
    progress = evict_pods(api, node, previous=progress)
"""

from __future__ import annotations

from dataclasses import replace

from agents.errors import AccessError, ConflictError, NotFoundError, SpecError, TransientError
from agents.kube.api import ApiServerUnreachableError, KubeApi
from agents.kube.pods import DrainProgress, Pod, select_pods_to_evict


def set_unschedulable(api: KubeApi, node: str, value: bool, *, uid: str = "") -> None:  # noqa: FBT001
    """Cordon or uncordon a node. If `uid` is given, the API server rejects the change for a Node with another UID."""
    precondition = {"metadata": {"uid": uid}} if uid else {}
    api.patch(f"/api/v1/nodes/{node}", {**precondition, "spec": {"unschedulable": value or None}})


def list_pods_to_evict(api: KubeApi, node: str) -> tuple[Pod, ...]:
    """Return the pods that a drain of the node would evict."""
    return select_pods_to_evict(api.iter_objects("/api/v1/pods", fields=f"spec.nodeName={node}"))


def evict_pods(api: KubeApi, node: str, *, previous: DrainProgress | None = None) -> DrainProgress:
    """Request the eviction of the node's pods once, and return the pods that remain. This does not wait.

    Pass the result of the previous pass as `previous`. Pods that arrived after the first pass are then ignored, as in
    `kubectl drain`. Otherwise, a pod that tolerates the cordon could be recreated on the node and evicted forever.
    """
    pods = list_pods_to_evict(api, node)
    if previous is not None:
        uids = {pod.uid for pod in previous.remaining}
        pods = tuple(pod for pod in pods if pod.uid in uids)
    after = (pod if pod.is_terminating else _evict_pod(api, pod) for pod in pods)
    return DrainProgress(remaining=tuple(pod for pod in after if pod is not None))


def _evict_pod(api: KubeApi, pod: Pod) -> Pod | None:
    """Request an eviction. Return the pod's new state, or None if the pod is already gone."""
    eviction = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"namespace": pod.namespace, "name": pod.name},
        # A StatefulSet reuses the name for the replacement, which may run on another node.
        "deleteOptions": {"preconditions": {"uid": pod.uid}},
    }
    try:
        api.create(f"/api/v1/namespaces/{pod.namespace}/pods/{pod.name}/eviction", eviction)
    except NotFoundError:
        return None
    except ApiServerUnreachableError:
        raise
    except (TransientError, AccessError, ConflictError, SpecError) as error:
        # The status is 429 for an exhausted budget, 500 for overlapping budgets and 403 in a terminating namespace.
        # An admission webhook may use any status.
        return replace(pod, refusal=str(error).split(": ", 1)[-1])
    return replace(pod, is_terminating=True)
