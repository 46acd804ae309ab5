"""List a cluster's resources in AWS, independently of kops. Read-only."""

from __future__ import annotations

from typing import Any

import boto3

from examples.aws_trial_kit.trial import PREFIX, Trial

#: kops and protokube put the cluster's name in this tag.
_CLUSTER_TAG = "KubernetesCluster"
#: By kind: the EC2 operation, and the JMESPath of the IDs in its response. Subnets, route tables, security groups and
#: network interfaces cannot outlive their VPC. EC2 lists terminated instances for a while.
_TAGGED = {
    "instance": ("describe_instances", "Reservations[].Instances[] | [?State.Name != 'terminated'].InstanceId"),
    "volume": ("describe_volumes", "Volumes[].VolumeId"),
    "VPC": ("describe_vpcs", "Vpcs[].VpcId"),
    "internet gateway": ("describe_internet_gateways", "InternetGateways[].InternetGatewayId"),
    "DHCP options": ("describe_dhcp_options", "DhcpOptions[].DhcpOptionsId"),
    "launch template": ("describe_launch_templates", "LaunchTemplates[].LaunchTemplateId"),
}
#: By kind: the service, the operation and the JMESPath of names that contain the trial's name.
_NAMED = {
    "autoscaling group": ("autoscaling", "describe_auto_scaling_groups", "AutoScalingGroups[].AutoScalingGroupName"),
    "IAM role": ("iam", "list_roles", "Roles[].RoleName"),
    "instance profile": ("iam", "list_instance_profiles", "InstanceProfiles[].InstanceProfileName"),
    "queue": ("sqs", "list_queues", "QueueUrls[]"),
    "event rule": ("events", "list_rules", "Rules[].Name"),
}
#: kops shortens these names to 32 characters, which can cut off the trial's name, so their tags are read too.
_LOAD_BALANCING = {
    "load balancer": ("describe_load_balancers", "LoadBalancers[].LoadBalancerArn"),
    "target group": ("describe_target_groups", "TargetGroups[].TargetGroupArn"),
}
KINDS = (*_TAGGED, *_NAMED, *_LOAD_BALANCING)


class Inventory:
    """The resources of a trial's cluster. A failed request raises an error, so an empty list can be trusted."""

    def __init__(self, session: boto3.Session, trial: Trial) -> None:
        services = {"ec2", "elbv2", *(service for service, _, _ in _NAMED.values())}
        self._clients: dict[str, Any] = {service: session.client(service) for service in services}
        self._trial = trial

    def list_resources(self) -> list[str]:
        """Return the kind and ID of every resource."""
        return [f"{kind} {name}" for kind in KINDS for name in self.list_ids(kind)]

    def list_ids(self, kind: str) -> list[str]:
        """Return the IDs of the resources of one kind."""
        if kind in _TAGGED:
            tagged = [{"Name": f"tag:{_CLUSTER_TAG}", "Values": [self._trial.cluster]}]
            return self._search("ec2", *_TAGGED[kind], Filters=tagged)
        if kind in _NAMED:
            return [name for name in self._search(*_NAMED[kind]) if self._trial.name in name]
        return [arn for arn in self._search("elbv2", *_LOAD_BALANCING[kind]) if PREFIX in arn and self._has_tag(arn)]

    def _search(self, service: str, operation: str, path: str, **parameters: object) -> list[str]:
        pages = self._clients[service].get_paginator(operation).paginate(**parameters)
        return [name for name in pages.search(path) if name]

    def _has_tag(self, arn: str) -> bool:
        client = self._clients["elbv2"]
        try:
            (description,) = client.describe_tags(ResourceArns=[arn])["TagDescriptions"]
        except client.exceptions.LoadBalancerNotFoundException, client.exceptions.TargetGroupNotFoundException:
            return False
        return {"Key": _CLUSTER_TAG, "Value": self._trial.cluster} in description.get("Tags", ())
