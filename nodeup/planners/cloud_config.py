"""Plan /etc/kubernetes/cloud.config, which the cloud controllers on the control plane mount."""

from __future__ import annotations

import json
from collections.abc import Iterator

from agents.secret import Secret
from nodeup.planners.context import PlanContext
from nodeup.planners.openstack_config import render_openstack_lines
from nodeup.resources.content import LiteralContent, SecretLiteral
from nodeup.resources.file import File
from nodeup.resources.kinds import AnyResource
from nodeup.spec.boot import CloudProvider
from nodeup.spec.flags import read_list_items

_PATH = "/etc/kubernetes/cloud.config"
IN_TREE_CLOUD_CONFIG = "/etc/kubernetes/in-tree-cloud.config"


def plan_cloud_config(context: PlanContext) -> Iterator[AnyResource]:
    """Plan cloud.config, except on workers with an external cloud provider (today, all workers).

    Azure has the file only up to kops 1.35. Later releases put its settings in a Secret.
    """
    if context.cloud is CloudProvider.AZURE and not context.follows_kops_up_to(35):
        return
    if not context.has_api_server and context.spec.kubelet.text("cloudProvider") == "external":
        return
    yield _build_file(context, _PATH)
    if uses_in_tree_volume_plugin(context):
        yield _build_file(context, IN_TREE_CLOUD_CONFIG)


def uses_in_tree_volume_plugin(context: PlanContext) -> bool:
    """Return True if kube-controller-manager runs a cloud's built-in volume plugin, which reads a separate file."""
    plugin = context.spec.control_plane.section("KubeControllerManager").text("externalCloudVolumePlugin")
    return bool(plugin) and context.follows_kops_up_to(35)


def _build_file(context: PlanContext, path: str) -> File:
    if context.cloud is CloudProvider.OPENSTACK:
        # The file contains credentials, so it gets mode 0600. Upstream leaves it world-readable.
        secret = Secret(_render_global_section(render_openstack_lines(context)))
        return File(path=path, content=SecretLiteral(secret), mode=0o600)
    if context.cloud is CloudProvider.AZURE:
        return File(path=path, content=LiteralContent(_render_azure_settings(context).encode()))
    # As in upstream, only the external AWS provider gets NodeIPFamilies.
    lines = (line for line in _render_lines(context) if path == _PATH or not line.startswith("NodeIPFamilies"))
    return File(path=path, content=LiteralContent(_render_global_section(lines).encode()))


def _render_azure_settings(context: PlanContext) -> str:
    config = context.spec.config
    settings = {
        "subscriptionId": config.text("AzureSubscriptionID"),
        "tenantId": config.text("AzureTenantID"),
        "cloudConfigType": "file",
        "vmType": "vmss",
        "resourceGroup": config.text("AzureResourceGroup"),
        "location": config.text("AzureLocation"),
        "routeTableName": config.text("AzureRouteTableName"),
        "vnetName": context.spec.networking.text("networkID") or context.cluster_name,
        "useInstanceMetadata": True,
        "useManagedIdentityExtension": True,
        "disableAvailabilitySetNodes": True,
    }
    return json.dumps({key: value for key, value in settings.items() if value}, separators=(",", ":"))


def _render_global_section(lines: Iterator[str]) -> str:
    return "[global]\n" + "\n".join(lines) + "\n"


#: Pairs of (name in cloud.config, configuration key) for each cloud, in file order. A missing key produces no line, and
#: a list produces one line per item.
_SETTINGS_BY_CLOUD = {
    CloudProvider.GCE: (
        ("node-tags", "nodeTags"),
        ("node-instance-prefix", "nodeInstancePrefix"),
        ("multizone", "multizone"),
    ),
    CloudProvider.AWS: (
        ("DisableSecurityGroupIngress", "disableSecurityGroupIngress"),
        ("ElbSecurityGroup", "elbSecurityGroup"),
        ("NLBSecurityGroupMode", "nlbSecurityGroupMode"),
        ("NodeIPFamilies", "nodeIPFamilies"),
    ),
}


def _render_lines(context: PlanContext) -> Iterator[str]:
    config = context.spec.config
    for name, key in _SETTINGS_BY_CLOUD.get(context.cloud, ()):
        values = read_list_items(config, key) if isinstance(config.raw(key), list) else (config.text(key),)
        yield from (f"{name} = {value}" for value in values if value)
