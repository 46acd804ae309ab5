"""Find the addon pods that Kubernetes does not replace when their DaemonSet changes.

kops gives kops-controller, Cilium and node-local-dns the update strategy OnDelete, and relies on a new machine to get
new pods. A rollout keeps the machine, so it must delete these pods itself.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from agents.kube.api import KubeApi
from agents.kube.pods import get_controller, is_pod_ready

ADDON_PODS_PATH = "/api/v1/namespaces/kube-system/pods"
_DAEMON_SETS_PATH = "/apis/apps/v1/namespaces/kube-system/daemonsets"
#: The API server increments the annotation when the template changes, and the controller copies it to the pod's label.
_TEMPLATE_GENERATION = "deprecated.daemonset.template.generation"
_POD_GENERATION = "pod-template-generation"
#: No running pod depends on these addons. kops-controller serves only nodes that join.
_INDEPENDENT_ADDONS = frozenset({"kops-controller"})


@dataclass(frozen=True, slots=True, kw_only=True)
class AddonPod:
    """A pod of a DaemonSet in kube-system whose update strategy is OnDelete."""

    name: str
    uid: str
    daemon_set: str
    is_outdated: bool = True
    is_ready: bool = True
    is_terminating: bool = False


def list_addon_pods(api: KubeApi, node_name: str) -> tuple[AddonPod, ...]:
    """Return a node's pods that only a deletion updates."""
    generations = {
        item["metadata"]["uid"]: (item["metadata"].get("annotations") or {}).get(_TEMPLATE_GENERATION)
        for item in api.iter_objects(_DAEMON_SETS_PATH)
        if (item["spec"].get("updateStrategy") or {}).get("type") == "OnDelete"
    }
    return tuple(
        AddonPod(
            name=pod["metadata"]["name"],
            uid=pod["metadata"]["uid"],
            daemon_set=owner["name"],
            is_outdated=(pod["metadata"].get("labels") or {}).get(_POD_GENERATION) != generations[owner["uid"]],
            is_ready=is_pod_ready(pod),
            is_terminating="deletionTimestamp" in pod["metadata"],
        )
        for pod in api.iter_objects(ADDON_PODS_PATH, fields=f"spec.nodeName={node_name}")
        if (owner := get_controller(pod)).get("uid") in generations
    )


def find_outdated_pods(api: KubeApi, node_name: str) -> tuple[AddonPod, ...]:
    """Return the addon pods on a node that are older than their DaemonSet's template."""
    return tuple(pod for pod in list_addon_pods(api, node_name) if pod.is_outdated)


def needs_drain(pods: Iterable[AddonPod]) -> bool:
    """Return True if replacing these pods could interrupt the other pods of their node."""
    return any(pod.daemon_set not in _INDEPENDENT_ADDONS for pod in pods)
