"""Find the values for which a setting that is otherwise safe needs a drain. No I/O.

Most of these rules exist because a restarted kubelet admits all of its pods again. It fails those that it rejects,
without regard to disruption budgets. Source: github.com/kubernetes/kubernetes/pull/104817.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from decimal import Decimal

from agents.values._counts import count_of
from nodeup.cluster.rollout.node._impact.change import NodeChange, describe_difference, list_packages
from nodeup.cluster.rollout.node._impact.sysctls import find_sysctl_reasons
from nodeup.planners.context import PlanContext
from nodeup.planners.kubelet import build_kubelet_section
from nodeup.spec.component_settings import try_parse_quantity, try_read_quantity
from nodeup.spec.flags import read_list_items
from nodeup.spec.kubelet_parsing import parse_eviction_pairs, split_taint
from nodeup.spec.node import NodeSpec
from nodeup.spec.section import Section

#: The kubelet's defaults. Source: k8s.io/kubelet config/v1beta1/types.go.
_DEFAULT_MAX_PODS = 110
_DEFAULT_THRESHOLDS: Mapping[str, Mapping[str, str]] = {
    "evictionHard": {
        "memory.available": "100Mi",
        "nodefs.available": "10%",
        "nodefs.inodesFree": "5%",
        "imagefs.available": "15%",
    },
    "evictionSoft": {},
}
_RESERVATIONS = ("kubeReserved", "systemReserved")


def find_disruptive_values(change: NodeChange) -> Iterator[str]:
    """Yield a message for each new value that running pods would not tolerate, or would not get."""
    old = change.current.spec
    new = change.candidate.spec
    # Source: kubernetes.io, "Version Skew Policy": in-place minor version kubelet upgrades are not supported.
    yield from describe_difference("the kubelet's minor version", _format_minor(old), _format_minor(new))
    yield from _find_admission_reasons(change)
    yield from _find_reservation_reasons(old.kubelet, new.kubelet)
    yield from _find_threshold_reasons(old.kubelet, new.kubelet)
    yield from _find_request_reasons(change)
    # Only NoExecute affects running pods. Source: TaintEffect in k8s.io/api core/v1/types.go.
    for taint in sorted(set(read_list_items(new.kubelet, "taints")) - set(read_list_items(old.kubelet, "taints"))):
        if split_taint(taint)["effect"] == "NoExecute":
            yield f"the taint {taint} would delete pods without regard to disruption budgets"
    if added := sorted(list_packages(new) - list_packages(old)):
        yield f"new packages may replace drivers or libraries that pods use: {', '.join(added)}"
    yield from find_sysctl_reasons(change)


def _find_admission_reasons(change: NodeChange) -> Iterator[str]:
    old = change.current.spec.kubelet
    new = change.candidate.spec.kubelet
    if old.number("maxPods") != new.number("maxPods"):
        # Without maxPods, the limit may follow from the machine's network interfaces.
        limit = build_kubelet_section(change.candidate).number("maxPods") or _DEFAULT_MAX_PODS
        if limit < change.pods:
            yield f"the kubelet's maxPods falls to {limit}, and the node has {count_of(change.pods, 'pod')}"
    key = "topologyManagerPolicy"
    yield from describe_difference(f"the kubelet's {key}", old.text(key) or "none", new.text(key) or "none")
    key = "allowedUnsafeSysctls"
    if removed := sorted(set(read_list_items(old, key)) - set(read_list_items(new, key))):
        yield f"the kubelet would fail the pods that use sysctls which are no longer allowed: {', '.join(removed)}"


def _find_reservation_reasons(old: Section, new: Section) -> Iterator[str]:
    """Yield the reservations that grow. With the hard eviction thresholds, they are subtracted from the capacity.

    Source: GetNodeAllocatableReservation in Kubernetes pkg/kubelet/cm/node_container_manager_linux.go.
    """
    for resource in sorted({name for key in _RESERVATIONS for name in new.section(key).fields}):
        if _sum_reserved(new, resource) > _sum_reserved(old, resource):
            yield f"more {resource} is reserved, so the kubelet would fail the pods that no longer fit"


def _sum_reserved(kubelet: Section, resource: str) -> Decimal:
    return sum(filter(None, (try_read_quantity(kubelet.section(key), resource) for key in _RESERVATIONS)), Decimal())


def _find_threshold_reasons(old: Section, new: Section) -> Iterator[str]:
    for key, defaults in _DEFAULT_THRESHOLDS.items():
        before, after = (parse_eviction_pairs(kubelet, key) or defaults for kubelet in (old, new))
        for signal, threshold in after.items():
            if _may_be_higher(threshold, before.get(signal, "0")):
                yield f"{key} changes to {signal}<{threshold}, so the kubelet may evict or fail running pods"


def _may_be_higher(threshold: str, other: str) -> bool:
    """Compare two eviction thresholds. A percentage may be higher than any quantity, and the other way round."""
    # 100% disables a threshold, as 0% does.
    new, old = (
        Decimal() if text == "100%" else try_parse_quantity(text.removesuffix("%")) for text in (threshold, other)
    )
    if threshold == other or new == 0:
        return False
    return new is None or old is None or threshold.endswith("%") != other.endswith("%") or new > old


def _find_request_reasons(change: NodeChange) -> Iterator[str]:
    """Yield the static pods that request more than before, which leaves less for the other pods."""
    old = _index_static_pods(change.current)
    for name, settings in _index_static_pods(change.candidate).items():
        if name not in old:
            yield f"{name} is added, so the kubelet may preempt pods to make room for it"
        elif any(after > before for before, after in zip(*map(_read_requests, (old[name], settings)), strict=True)):
            yield f"{name} requests more resources, so the kubelet may preempt pods to make room for it"


def _index_static_pods(context: PlanContext) -> dict[str, Section]:
    spec = context.spec
    sections = {
        "kube-proxy": spec.kube_proxy if context.runs_kube_proxy else None,
        "kube-apiserver": spec.api_server.section("KubeAPIServer"),
        "kube-controller-manager": spec.control_plane.section("KubeControllerManager"),
        "kube-scheduler": spec.control_plane.section("KubeScheduler"),
    }
    return {name: section for name, section in sections.items() if section is not None}


def _read_requests(settings: Section) -> tuple[Decimal, Decimal]:
    """Return the configured CPU and memory. A memory limit without a request is also the request."""
    memory = try_read_quantity(settings, "memoryRequest") or try_read_quantity(settings, "memoryLimit")
    return try_read_quantity(settings, "cpuRequest") or Decimal(), memory or Decimal()


def _format_minor(spec: NodeSpec) -> str:
    return f"{spec.kubernetes_version.major}.{spec.kubernetes_version.minor}"
