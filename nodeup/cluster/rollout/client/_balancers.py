"""Plan how a rollout keeps load balancers from sending requests to a node that cannot serve them.

On AWS, the coordinator takes a node out of its target groups and watches their health. For any other balancer, it can
only wait for a fixed time. The plan says which requests may be dropped.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from agents.clouds.select import _create_target_groups_client
from agents.errors import AgentError
from agents.kube.api import KubeApi
from agents.values.names import format_names
from nodeup.cluster.rollout.client._membership import find_aws_region
from nodeup.cluster.rollout.client.groups import StoredGroup
from nodeup.cluster.rollout.client.plan_model import GroupPlan, RolloutPlan
from nodeup.cluster.rollout.coordinator._traffic import interrupts_api
from nodeup.cluster.rollout.objects.nodes import ClusterNode
from nodeup.spec.boot import Role
from nodeup.spec.section import Section

#: Enough for a controller to see a Node, and for the health checks that kops and the cloud controllers configure.
_DELAY = timedelta(minutes=1)
#: AWS documents "a few minutes" for the registration with a Network Load Balancer.
_NLB_DELAY = timedelta(minutes=3)
#: The host name of a Network Load Balancer. A Classic one has the region before "elb".
_NLB_HOST = re.compile(r"\.elb\.[a-z0-9-]+\.amazonaws\.com")
_PERMISSIONS = (
    "elasticloadbalancing:DescribeTargetGroups, DescribeTargetHealth, DeregisterTargets and RegisterTargets, and "
    "autoscaling:DescribeAutoScalingGroups"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Exposure:
    """The load balancers that may send traffic to the nodes of an instance group."""

    has_target_groups: bool
    #: Classic Load Balancers, and those of other clouds.
    has_others: bool
    #: The balancers that a Node's label does not affect, because no controller manages them.
    fixed_groups: tuple[str, ...]
    fixed_others: tuple[str, ...]


def add_balancers(
    api: KubeApi,
    plan: RolloutPlan,
    stored: Mapping[str, StoredGroup],
    nodes: Sequence[ClusterNode],
    environment: Mapping[str, str],
) -> RolloutPlan:
    """Return the plan with the settings for load balancers in its record, and with the requests that it may drop."""
    groups = [group for group in plan.groups if group.is_included and _is_disrupted(group)]
    if not groups:
        return plan
    cluster = stored[groups[0].target.name].cluster_spec
    if cluster.text("cloudProvider") in {"", "metal"}:
        return plan
    hosts = _list_service_hosts(api) if any(group.target.role is Role.NODE for group in groups) else []
    exposures = {group.target.name: find_exposure(stored[group.target.name], hosts, nodes) for group in groups}
    plan = apply_exposures(plan, exposures, cluster, nodes)
    arns = {arn for item in exposures.values() for arn in item.fixed_groups if arn.startswith("arn:")}
    if not (arns and plan.rollout.balancer_region):
        return plan
    return replace(plan, dropped_requests=(*plan.dropped_requests, *_check_target_groups(plan, arns, environment)))


def find_exposure(group: StoredGroup, service_hosts: Sequence[str], nodes: Sequence[ClusterNode]) -> Exposure:
    """Return a group's balancers. `service_hosts` has the host name, or "", of each Service's load balancer."""
    cluster = group.cluster_spec
    is_aws = cluster.text("cloudProvider") == "aws"
    external = group.spec.sections("externalLoadBalancers")
    groups = [arn for item in external if (arn := item.text("targetGroupArn"))]
    others = [name for item in external if (name := item.text("loadBalancerName"))]
    if group.target.role is Role.NODE:
        has_controller = bool(cluster.section("awsLoadBalancerController").boolean("enabled"))
        is_nlb = [bool(_NLB_HOST.search(host)) for host in service_hosts]
    else:
        has_controller = False
        is_nlb = []
        # A single API server has no peer to take its requests.
        if cluster.section("api").has("loadBalancer") and sum(node.has_api_server for node in nodes) > 1:
            is_classic = cluster.section("api").section("loadBalancer").text("class") == "Classic"
            (groups if is_aws and not is_classic else others).append("the API's load balancer")
    return Exposure(
        has_target_groups=bool(groups) or has_controller or any(is_nlb),
        has_others=bool(others) or not all(is_nlb),
        fixed_groups=tuple(groups),
        fixed_others=tuple(others),
    )


def apply_exposures(
    plan: RolloutPlan, exposures: Mapping[str, Exposure], cluster: Section, nodes: Sequence[ClusterNode]
) -> RolloutPlan:
    """Record the region or the delays for the coordinator, and list the balancers that a node cannot leave."""
    obstacle = _find_obstacle(plan, cluster, nodes)
    uses_api = not obstacle and any(item.has_target_groups for item in exposures.values())

    def choose_delay(name: str, role: Role) -> timedelta:
        if (exposure := exposures.get(name)) is None:
            return timedelta()
        if exposure.has_target_groups and obstacle:
            return _NLB_DELAY if role is Role.NODE else _DELAY
        return _DELAY if exposure.has_others else timedelta()

    rollout = replace(
        plan.rollout,
        balancer_region=find_aws_region(cluster) if uses_api else "",
        groups=tuple(replace(item, balancer_delay=choose_delay(item.name, item.role)) for item in plan.rollout.groups),
    )
    lines = []
    if obstacle and (groups := sorted({name for item in exposures.values() for name in item.fixed_groups})):
        lines.append(f"{format_names(groups)}: {obstacle}")
    if others := sorted({name for item in exposures.values() for name in item.fixed_others}):
        lines.append(f"{format_names(others)}: a rollout can deregister nodes only from target groups on AWS")
    if not obstacle and _has_isolated_zones(cluster, exposures):
        lines.append(
            "the API's load balancer: a zone whose only API server is out refuses the clients that have cached its "
            "address; set api.loadBalancer.crossZoneLoadBalancing"
        )
    return replace(plan, rollout=rollout, dropped_requests=tuple(lines))


def _is_disrupted(group: GroupPlan) -> bool:
    return any(item.drain_reasons or (item.preview and interrupts_api(item.preview)) for item in group.cohorts)


def _list_service_hosts(api: KubeApi) -> list[str]:
    services = (item for item in api.iter_objects("/api/v1/services") if item["spec"].get("type") == "LoadBalancer")
    statuses = ((item.get("status") or {}).get("loadBalancer") or {} for item in services)
    return [entry.get("hostname", "") for status in statuses for entry in status.get("ingress") or ()]


def _find_obstacle(plan: RolloutPlan, cluster: Section, nodes: Sequence[ClusterNode]) -> str:
    """Return why the coordinator cannot use the API of the target groups, or ""."""
    # An older coordinator would drop the targets from the record, and never put them back.
    if plan.rollout.agents:
        return "nodes stay registered in a rollout that replaces the agents; install those in a rollout of their own"
    if not all(node.applied.drains_balancers for node in nodes if node.is_control_plane and node.applied):
        return "the control plane's agents are too old to deregister nodes; upgrade them first with --agents URL"
    # With this setting, kops gives the permissions to the cloud controller's own role (pkg/model/iam/iam_builder.go).
    policy = cluster.section("additionalPolicies").text("master")
    is_granted = re.search(r"elasticloadbalancing:(\*|Deregister)", policy)
    if cluster.section("iam").boolean("useServiceAccountExternalPermissions") and not is_granted:
        return f"the control plane's role may not deregister nodes; allow {_PERMISSIONS} in additionalPolicies.master"
    return ""


def _has_isolated_zones(cluster: Section, exposures: Mapping[str, Exposure]) -> bool:
    """Return True if each zone of the API's balancer uses only its own targets. Without DNS, kops turns that off."""
    is_affected = any(not name.startswith("arn:") for item in exposures.values() for name in item.fixed_groups)
    has_dns = cluster.section("topology").section("dns").text("type") != "None"
    is_crossing = cluster.section("api").section("loadBalancer").boolean("crossZoneLoadBalancing")
    return is_affected and has_dns and not is_crossing


def _check_target_groups(plan: RolloutPlan, arns: set[str], environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a line for each of the user's own target groups that a node may be unable to leave."""
    cluster = plan.rollout.cluster
    client = _create_target_groups_client(plan.rollout.balancer_region, environment)
    tag = f"the tag KubernetesCluster={cluster}"
    try:
        replacing = client.list_replacing_groups(cluster)
        for arn in sorted(arns):
            if arn in replacing:
                yield f"{arn}: nodes stay registered, because ELB health checks would make Auto Scaling terminate them"
            elif client.read_tags(arn).get("KubernetesCluster") != cluster:
                yield f"{arn}: kops allows the control plane to deregister nodes only if you add {tag}"
    except AgentError as error:
        yield f"{format_names(sorted(arns))}: nodes can leave only if there is {tag}, which cannot be checked: {error}"
