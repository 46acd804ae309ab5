"""Mark the Nodes that have outdated addon pods, replace those pods one at a time, and clear the mark."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from agents.errors import NotFoundError
from agents.kube.api import KubeApi
from agents.kube.pods import get_controller
from nodeup.cluster.rollout.coordinator._caches.node_index import NodeIndex
from nodeup.cluster.rollout.objects._internal.addon_sets import list_addons
from nodeup.cluster.rollout.objects.addons import ADDON_PODS_PATH, find_nodes_with_outdated_pods, list_addon_pods
from nodeup.cluster.rollout.objects.delivery import annotate_node
from nodeup.cluster.rollout.objects.nodes import NEEDS_UPDATE_ANNOTATION
from nodeup.cluster.rollout.objects.record import NodeStep, Rollout
from nodeup.cluster.rollout.objects.secrets import delete_if_exists


def mark_outdated_nodes(api: KubeApi, nodes: NodeIndex) -> None:
    """Set kops' mark on the nodes of the rollout that lack it although they have outdated pods."""
    for name in find_nodes_with_outdated_pods(api):
        if (node := nodes.get(name)) is not None and node.group in nodes.groups and not node.needs_addon_update:
            _mark(api, nodes, name)


def mark_before_reboot(api: KubeApi, nodes: NodeIndex, old: Rollout, new: Rollout) -> bool:
    """Mark the nodes with outdated pods that `new` would drain or reboot without approval. Return True if any has some.

    The kubelet's graceful shutdown fails every pod (pkg/kubelet/nodeshutdown), and the DaemonSet controller replaces a
    failed pod from its current template, whatever the update strategy is. Any restart reads the current ConfigMap.
    """
    steps = {(node.uid, node.step) for node in old.active}
    names = [
        node.name
        for node in (new.active if new.reboot_if_needed else ())
        if node.step in {NodeStep.DRAINING, NodeStep.APPLYING} and (node.uid, node.step) not in steps
        if not nodes[node.name].needs_addon_update and _has_outdated_kops_addon(api, node.name)
    ]
    for name in names:
        _mark(api, nodes, name)
    return bool(names)


def _mark(api: KubeApi, nodes: NodeIndex, name: str) -> None:
    with suppress(NotFoundError):
        annotate_node(api, name, {NEEDS_UPDATE_ANNOTATION: ""})
    nodes.update(name, replace(nodes[name], needs_addon_update=True))


def update_addons(api: KubeApi, node: str, *, versions: Collection[str], replaced: Collection[str]) -> str:
    """Take the next step without waiting. Return the DaemonSet whose new pod is awaited, or "" if none is left.

    Only the addons in `versions` are updated. If another one is outdated, the Node keeps its mark. `replaced` has the
    results of the earlier calls.
    """
    pods = list_addon_pods(api, node)
    outdated = {pod.daemon_set: pod for pod in pods if pod.is_outdated and pod.version in versions}
    working = {pod.daemon_set for pod in pods if pod.is_ready and not pod.is_terminating} - outdated.keys()
    awaited = sorted(set(replaced) - working) or sorted(outdated)
    if not awaited:
        if not any(pod.is_outdated for pod in pods):
            annotate_node(api, node, {NEEDS_UPDATE_ANNOTATION: None})
        return ""
    if (pod := outdated.get(awaited[0])) is not None and not pod.is_terminating:
        delete_if_exists(api, f"{ADDON_PODS_PATH}/{pod.name}", uid=pod.uid)
    return awaited[0]


def _has_outdated_kops_addon(api: KubeApi, node_name: str) -> bool:
    """Return True if a node runs an outdated pod of one of kops' addons."""
    addons = {addon.uid: addon for addon in list_addons(api) if addon.is_from_kops}
    pods = api.iter_objects(ADDON_PODS_PATH, fields=f"spec.nodeName={node_name}") if addons else ()
    return any(addon.is_outdated(pod) for pod in pods if (addon := addons.get(get_controller(pod).get("uid", ""))))
