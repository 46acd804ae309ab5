"""Find the addon pods that Kubernetes does not replace when their DaemonSet changes.

kops gives kops-controller, Cilium and node-local-dns the update strategy OnDelete, and relies on a new machine to get
new pods. A rollout keeps the machine, so it must delete these pods itself.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from agents.kube.api import Document, KubeApi
from agents.kube.pods import get_controller, is_pod_ready
from nodeup.rollout.objects.nodes import ClusterNode

ADDON_PODS_PATH = "/api/v1/namespaces/kube-system/pods"
_DAEMON_SETS_PATH = "/apis/apps/v1/namespaces/kube-system/daemonsets"
#: The API server increments the annotation when the template changes, and the controller copies it to the pod's label.
_TEMPLATE_GENERATION = "deprecated.daemonset.template.generation"
_POD_GENERATION = "pod-template-generation"
#: kops puts this label on every object of an addon.
_ADDON_LABEL = "addon.kops.k8s.io/name"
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
    generations = {item["metadata"]["uid"]: _get_generation(item) for item in _list_daemon_sets(api)}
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


def find_nodes_with_outdated_pods(api: KubeApi) -> frozenset[str]:
    """Return the nodes that run an outdated pod of one of kops' addons, whether or not kops has marked them.

    kops marks control-plane nodes by a label that they no longer have (channels/pkg/channels/addon.go), so the mark
    alone would never update kops-controller.
    """
    names = set()
    for item in _list_daemon_sets(api):
        if _ADDON_LABEL in (item["metadata"].get("labels") or {}):
            wanted = (item["spec"]["selector"].get("matchLabels") or {}).items()
            labels = ",".join(
                (*(f"{key}={value}" for key, value in wanted), f"{_POD_GENERATION}!={_get_generation(item)}")
            )
            pods = api.iter_objects(ADDON_PODS_PATH, labels=labels)
            owned = (pod for pod in pods if get_controller(pod).get("uid") == item["metadata"]["uid"])
            names |= {pod["spec"].get("nodeName") or "" for pod in owned}
    return frozenset(names - {""})


def note_outdated_addons(api: KubeApi, nodes: Iterable[ClusterNode]) -> tuple[ClusterNode, ...]:
    """Return `nodes`, with `needs_addon_update` also set on those that kops has failed to mark."""
    names = find_nodes_with_outdated_pods(api)
    return tuple(replace(node, needs_addon_update=True) if node.name in names else node for node in nodes)


def needs_drain(pods: Iterable[AddonPod]) -> bool:
    """Return True if replacing these pods could interrupt the other pods of their node."""
    return any(pod.daemon_set not in _INDEPENDENT_ADDONS for pod in pods)


def _list_daemon_sets(api: KubeApi) -> list[Document]:
    items = api.iter_objects(_DAEMON_SETS_PATH)
    return [item for item in items if (item["spec"].get("updateStrategy") or {}).get("type") == "OnDelete"]


def _get_generation(daemon_set: Document) -> str:
    return str((daemon_set["metadata"].get("annotations") or {}).get(_TEMPLATE_GENERATION, ""))
