"""Create the AWS resources for one control plane node and one worker, for test runs without kops.

These are the resources that `kops update cluster` would create. Tags, ports, health checks and permissions follow the
Terraform output of kops 1.37 (tests/integration/update_cluster in its repository).
"""

from __future__ import annotations

import base64
import json
from typing import Any

from tests.aws.installation import (
    BUCKET,
    CLUSTER,
    CONTROL_PLANE_GROUP,
    EXTRA_DEVICE,
    INSTANCE_TYPE,
    VOLUME_GIB,
    WORKER_GROUP,
    ZONES,
)
from tests.aws.region.account import ROOT_DEVICE
from tests.aws.region.region import IMAGE_ID, VPC_CIDR, Region
from tests.machines.harness.network import GATEWAY

CONTROLLER_PORT = 3988
CONTROL_PLANE_ROLE = f"masters.{CLUSTER}"
WORKER_ROLE = f"nodes.{CLUSTER}"
_CLUSTER_TAGS = {"KubernetesCluster": CLUSTER, f"kubernetes.io/cluster/{CLUSTER}": "owned"}
_CONTROL_PLANE_TAGS = {**_CLUSTER_TAGS, "k8s.io/role/control-plane": "1", "k8s.io/role/master": "1"}


def _allow(actions: list[str], resource: str, **condition: object) -> dict[str, object]:
    return {"Effect": "Allow", "Action": actions, "Resource": resource, **condition}


#: The part of kops' policies that concerns the node agents. kops also grants permissions for addons.
POLICIES = {
    CONTROL_PLANE_ROLE: [
        _allow(
            ["s3:GetBucketLocation", "s3:GetEncryptionConfiguration", "s3:ListBucket", "s3:ListBucketVersions"],
            f"arn:aws:s3:::{BUCKET}",
        ),
        _allow(["s3:Get*"], f"arn:aws:s3:::{BUCKET}/{CLUSTER}/*"),
        *(
            _allow(
                ["s3:DeleteObject", "s3:DeleteObjectVersion", "s3:PutObject"],
                f"arn:aws:s3:::{BUCKET}/{CLUSTER}/backups/etcd/{etcd}/*",
            )
            for etcd in ("main", "events")
        ),
        _allow(["ec2:DescribeInstances", "ec2:DescribeInstanceTypes", "ec2:DescribeVolumes"], "*"),
        _allow(
            [
                "autoscaling:DescribeAutoScalingGroups",
                "elasticloadbalancing:DescribeTargetGroupAttributes",
                "elasticloadbalancing:DescribeTargetGroups",
                "elasticloadbalancing:DescribeTargetHealth",
            ],
            "*",
        ),
        _allow(
            ["ec2:AttachVolume", "elasticloadbalancing:DeregisterTargets", "elasticloadbalancing:RegisterTargets"],
            "*",
            Condition={"StringEquals": {"aws:ResourceTag/KubernetesCluster": CLUSTER}},
        ),
    ],
    WORKER_ROLE: [_allow(["ec2:DescribeInstanceTypes"], "*")],
}


class Infrastructure:
    def __init__(self, region: Region) -> None:
        """Create everything but the instance groups, whose user data needs the load balancer's address."""
        self._region = region
        self._ec2 = region.client("ec2")
        vpc = self._ec2.create_vpc(CidrBlock=VPC_CIDR)["Vpc"]["VpcId"]
        self._subnet = self._ec2.create_subnet(VpcId=vpc, CidrBlock=VPC_CIDR, AvailabilityZone=ZONES[0])["Subnet"][
            "SubnetId"
        ]
        for role in POLICIES:
            self._create_role(role)
        for etcd in ("main", "events"):
            tags = _tag_list({**_CONTROL_PLANE_TAGS, f"k8s.io/etcd/{etcd}": "a/a"})
            specification = [{"ResourceType": "volume", "Tags": tags}]
            self._ec2.create_volume(
                AvailabilityZone=ZONES[0], Size=VOLUME_GIB, Encrypted=True, TagSpecifications=specification
            )

        elb = region.client("elbv2")
        (balancer,) = elb.create_load_balancer(Name="api", Type="network", Subnets=[self._subnet])["LoadBalancers"]
        self._api_targets = add_listener(elb, balancer, 443)
        # The stand-in for kops-controller runs in the test process, not on the control plane.
        controller_targets = add_listener(elb, balancer, CONTROLLER_PORT, TargetType="ip")
        elb.register_targets(TargetGroupArn=controller_targets, Targets=[{"Id": GATEWAY}])

    def apply_group(self, group: str, user_data: str) -> None:
        """Create an instance group with one instance. If it exists, change the user data of its future instances."""
        is_worker = {CONTROL_PLANE_GROUP: False, WORKER_GROUP: True}[group]
        devices = (ROOT_DEVICE, EXTRA_DEVICE) if is_worker else (ROOT_DEVICE,)
        tags = {**_CLUSTER_TAGS, "k8s.io/role/node": "1"} if is_worker else _CONTROL_PLANE_TAGS
        data = {
            "ImageId": IMAGE_ID,
            "InstanceType": INSTANCE_TYPE,
            "IamInstanceProfile": {"Name": WORKER_ROLE if is_worker else CONTROL_PLANE_ROLE},
            "UserData": base64.b64encode(user_data.encode()).decode(),
            "BlockDeviceMappings": [
                {
                    "DeviceName": device,
                    "Ebs": {"VolumeSize": VOLUME_GIB, "Encrypted": True, "DeleteOnTermination": True},
                }
                for device in devices
            ],
            "TagSpecifications": [
                {"ResourceType": "instance", "Tags": _tag_list({**tags, "kops.k8s.io/instancegroup": group})}
            ],
        }
        if any(
            template["LaunchTemplateName"] == group
            for template in self._ec2.describe_launch_templates()["LaunchTemplates"]
        ):
            version = self._ec2.create_launch_template_version(LaunchTemplateName=group, LaunchTemplateData=data)[
                "LaunchTemplateVersion"
            ]
            self._ec2.modify_launch_template(LaunchTemplateName=group, DefaultVersion=str(version["VersionNumber"]))
            return
        self._ec2.create_launch_template(LaunchTemplateName=group, LaunchTemplateData=data)
        # Source: kops pkg/model/names.go.
        name = f"{group}.{CLUSTER}" if is_worker else f"{group}.masters.{CLUSTER}"
        self._region.client("autoscaling").create_auto_scaling_group(
            AutoScalingGroupName=name, LaunchTemplate={"LaunchTemplateName": group, "Version": "$Latest"}, MinSize=1,
            MaxSize=1, VPCZoneIdentifier=self._subnet, TargetGroupARNs=[] if is_worker else [self._api_targets],
        )  # fmt: skip

    def _create_role(self, name: str) -> None:
        iam = self._region.client("iam")
        trust = {"Effect": "Allow", "Principal": {"Service": "ec2.amazonaws.com"}, "Action": "sts:AssumeRole"}
        iam.create_role(RoleName=name, AssumeRolePolicyDocument=_policy_document([trust]))
        iam.put_role_policy(RoleName=name, PolicyName=name, PolicyDocument=_policy_document(POLICIES[name]))
        iam.create_instance_profile(InstanceProfileName=name)
        iam.add_role_to_instance_profile(InstanceProfileName=name, RoleName=name)


def add_listener(elb: Any, balancer: dict[str, Any], port: int, *, delay: int = 30, **settings: object) -> str:
    """Add a listener and its target group to a load balancer, and return the target group's ARN.

    `delay` is the deregistration delay in seconds. The defaults are those of kops' target group for the API.
    """
    defaults = {
        "TargetType": "instance",
        "HealthCheckIntervalSeconds": 10,
        "HealthCheckTimeoutSeconds": 5,
        "HealthyThresholdCount": 2,
        "UnhealthyThresholdCount": 2,
        "Tags": _tag_list(_CLUSTER_TAGS),
    }
    (group,) = elb.create_target_group(
        Name=f"tcp-{port}", Protocol="TCP", Port=port, VpcId=balancer["VpcId"], **defaults | settings
    )["TargetGroups"]
    arn = str(group["TargetGroupArn"])
    attributes = {
        "deregistration_delay.connection_termination.enabled": "true",
        "deregistration_delay.timeout_seconds": str(delay),
    }
    elb.modify_target_group_attributes(TargetGroupArn=arn, Attributes=_tag_list(attributes))
    forward = {"Type": "forward", "TargetGroupArn": arn}
    elb.create_listener(
        LoadBalancerArn=balancer["LoadBalancerArn"], Protocol="TCP", Port=port, DefaultActions=[forward]
    )
    return arn


def _policy_document(statements: list[Any]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def _tag_list(tags: dict[str, str]) -> list[dict[str, str]]:
    return [{"Key": key, "Value": value} for key, value in tags.items()]
