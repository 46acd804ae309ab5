"""Turn what was read from systemd, the container runtime and the API server into health checks. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from agents.service.status import AgentStatus
from agents.values.timestamps import parse_timestamp
from nodeup.cluster.rollout.node._health.verdict import Check
from nodeup.cri.container import StaticPod
from nodeup.resources.systemctl import INVOCATION
from nodeup.resources.unit import is_running

KUBELET = "kubelet.service"
ETCD_MANAGER_PREFIX = "etcd-manager@"
#: These units must keep running. Any other unit may exit successfully.
_DAEMONS = (KUBELET, "containerd.service", "protokube.service", ETCD_MANAGER_PREFIX)
#: kubelet keeps a pod if a changed manifest means the same. It reads manifests every 20 s, and a pod may take 30 s to
#: stop, so a pod that still runs after this time is not going to be replaced.
POD_REPLACEMENT_TIMEOUT = timedelta(seconds=90)
#: etcd-manager writes its status every 10 s.
_MAX_STATUS_AGE = timedelta(seconds=30)


@dataclass(frozen=True, slots=True, kw_only=True)
class PodManifest:
    """The manifest of a static pod in kube-system."""

    name: str
    digest: str
    written: datetime
    containers: tuple[str, ...]
    #: The URLs of the containers' HTTP probes on the loopback interface.
    probes: tuple[str, ...] = ()


def check_unit(name: str, properties: Mapping[str, str]) -> Check:
    """Check a systemd unit, given its properties."""
    active = properties.get("ActiveState")
    substate = properties.get("SubState")
    has_finished = (active, properties.get("Result")) == ("inactive", "success") and not name.startswith(_DAEMONS)
    is_oneshot = properties.get("Type") == "oneshot"
    invocation = properties.get(INVOCATION, "")
    if is_running(properties) or has_finished or (is_oneshot and substate == "start"):
        return Check(name=name, instance="" if is_oneshot else invocation, log_source=name)
    return Check(
        name=name,
        problem=f"is {active}/{substate}" if properties else "has an unknown state: systemd is not responding",
        exits=frozenset({invocation} if invocation and substate == "auto-restart" else ()),
        log_source=name,
    )


def check_etcd_member(unit: str, status: AgentStatus | None, *, started: datetime, now: datetime) -> Check:
    """Check the etcd member of a manager unit that was started at `started`, given the manager's status."""
    name = f"etcd {unit.removeprefix(ETCD_MANAGER_PREFIX).removesuffix('.service')}"
    if status is None or status.updated is None or status.updated < max(started, now - _MAX_STATUS_AGE):
        return Check(name=name, problem="has no current status from its manager", log_source=unit)
    member = status.details.get("member")
    if status.state not in {"running", "degraded"}:
        reason = status.waiting[0].reason if status.waiting else status.message
        failures = member.get("restarts", 0) if isinstance(member, dict) else 0
        exits = frozenset(f"{unit}/{number}" for number in range(failures))
        return Check(name=name, problem=f"is not serving: {reason}", exits=exits, log_source=unit)
    return Check(name=name, instance=str(member.get("pid")) if isinstance(member, dict) else "", log_source=unit)


def check_etcd_alarms(unit: str, status: AgentStatus | None) -> tuple[Check, ...]:
    """Return a failing check for each type of active alarm, so that an earlier alarm does not excuse another type."""
    cluster = unit.removeprefix(ETCD_MANAGER_PREFIX).removesuffix(".service")
    member = None if status is None else status.details.get("member")
    return tuple(
        Check(name=f"the {alarm} alarm of etcd {cluster}", problem="is active", log_source=unit, is_urgent=True)
        for alarm in (member.get("alarms") or () if isinstance(member, dict) else ())
    )


def identify_pod(manifest: PodManifest, pod: StaticPod) -> str:
    """Return a value that is the same whenever this pod runs from this manifest."""
    return f"{manifest.digest}/{pod.uid}"


def is_outdated(manifest: PodManifest, pod: StaticPod, *, before: str) -> bool:
    """Return True if a pod runs from an earlier version of its manifest. `before` is as for `check_static_pod`."""
    return pod.seen is not None and pod.seen < manifest.written and identify_pod(manifest, pod) != before


def check_static_pod(manifest: PodManifest, pods: Sequence[StaticPod], *, before: str, waited: timedelta) -> Check:
    """Check that a static pod runs from the current manifest.

    `pods` are the sandboxes with the pod's name. `before` is the result of `identify_pod` before the change, and
    `waited` is the time for which the change has been complete.
    """
    name = f"pod {manifest.name}"
    pod = max(pods, key=lambda pod: pod.seen or manifest.written, default=None)
    if pod is None:
        return Check(name=name, problem="has not been started")
    if is_outdated(manifest, pod, before=before) and waited < POD_REPLACEMENT_TIMEOUT:
        return Check(name=name, problem="still runs from the previous manifest")
    own = [container for container in pod.containers if container.name in manifest.containers]
    running = {container.name: container.id for container in own if container.is_running}
    exited = [container for container in own if container.has_exited]
    missing = [container for container in manifest.containers if container not in running]
    suspect = next(iter([*(container.name for container in exited if container.name in missing), *missing]), "")
    return Check(
        name=name,
        problem=f"has no running container {suspect}" if missing else "",
        instance=",".join(sorted(running.values())),
        exits=frozenset(container.id for container in exited),
        log_source=f"/var/log/pods/kube-system_{pod.name}_{pod.uid}/{suspect or manifest.containers[0]}",
    )


def describe_lease_problem(lease: Mapping[str, Any], *, kubelet_started: datetime, now: datetime) -> str:
    """Return why the Node's Lease does not prove that the running kubelet reaches the API server, or ""."""
    spec = lease.get("spec") or {}
    renewed = parse_timestamp(spec["renewTime"], where="Lease") if spec.get("renewTime") else None
    if renewed is None or renewed < kubelet_started:
        return "has not been renewed since kubelet started"
    return "has expired" if (now - renewed).total_seconds() > (spec.get("leaseDurationSeconds") or 40) else ""


def describe_node_problem(node: Mapping[str, Any], *, kubelet_version: str, boot_id: str) -> str:
    """Return why the Node is not Ready with this kubelet and this boot, or "". An empty value is not compared."""
    status = node.get("status") or {}
    info = status.get("nodeInfo") or {}
    if kubelet_version and info.get("kubeletVersion") != kubelet_version:
        return f"reports kubelet {info.get('kubeletVersion')}, expected {kubelet_version}"
    if boot_id and info.get("bootID") != boot_id:
        return "has not been updated since the machine booted"
    ready: Mapping[str, str] = next((item for item in status.get("conditions") or () if item["type"] == "Ready"), {})
    return "" if ready.get("status") == "True" else f"is not Ready: {ready.get('message') or 'no status'}"
