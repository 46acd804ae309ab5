"""The state of the mock AWS account: moto's backends, corrected where moto is more lenient than EC2.

moto is not thread-safe, so every access to its state holds `Account.lock`.
Sources: the EC2 API Reference (AttachVolume, error codes) and "Amazon EC2 instance hostname types".
"""

from __future__ import annotations

import json
import re
import secrets
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from moto.autoscaling.exceptions import ValidationError
from moto.autoscaling.models import AutoScalingBackend, InstanceState, autoscaling_backends
from moto.core.responses import ActionResult
from moto.core.types import Base64EncodedString
from moto.ec2.exceptions import EC2ClientError, VolumeInUseError
from moto.ec2.models import ec2_backends
from moto.ec2.models.elastic_block_store import EBSBackend
from moto.ec2.models.fleets import Fleet
from moto.ec2.models.instances import Instance, InstanceBackend
from moto.ec2.models.launch_templates import LaunchTemplateVersion
from moto.ec2.models.subnets import SubnetBackend
from moto.ec2.models.vpcs import VPCBackend
from moto.elbv2.models import elbv2_backends
from moto.iam.exceptions import NotFoundException
from moto.iam.models import iam_backends
from moto.iam.responses import IamResponse
from moto.s3.models import FakeKey, S3Backend, s3_backends
from moto.sts.models import sts_backends

from tests.aws.region.calls import AwsError, Call, s3_permissions
from tests.aws.region.policies import is_allowed
from tests.aws.region.signatures import Credentials, Signer

ACCOUNT = "123456789012"
#: Not us-east-1, which clients fall back to when they fail to find the region.
REGION = "eu-west-1"
ROOT_DEVICE = "/dev/sda1"
#: Lifetime of an instance role's credentials.
SESSION_SECONDS = 6 * 3600
#: The type in the ARN of an EC2 resource, by the prefix of its ID, and by the operation that creates it.
_TYPES_BY_PREFIX = {"i": "instance", "lt": "launch-template", "vol": "volume"}
_CREATED_TYPES = {"CreateFleet": "fleet", "CreateLaunchTemplate": "launch-template", "RunInstances": "instance"}

_attach_volume = EBSBackend.attach_volume
_delete_subnet = SubnetBackend.delete_subnet
_delete_vpc = VPCBackend.delete_vpc
_detach_volume = EBSBackend.detach_volume
_list_object_versions = S3Backend.list_object_versions
_release_volumes = Instance.teardown_defaults
_run_instances = InstanceBackend.run_instances


class Account:
    """One account with one region."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.ec2: Any = ec2_backends[ACCOUNT][REGION]
        self.autoscaling: Any = autoscaling_backends[ACCOUNT][REGION]
        self.elb: Any = elbv2_backends[ACCOUNT][REGION]
        self._iam: Any = iam_backends[ACCOUNT]["aws"]
        self._s3: Any = s3_backends[ACCOUNT]["aws"]
        self._sts: Any = sts_backends[ACCOUNT]["aws"]
        self.administrator = Credentials(key_id="AKIAADMINISTRATOR000", secret=secrets.token_hex(20))
        self.keys = {self.administrator.key_id: self.administrator}
        #: Every request that a role's policy denied, as "ROLE ACTION RESOURCE". Roles without a policy are omitted.
        self.denied: list[str] = []
        #: IDs of instances with a pending RebootInstances request. The hypervisor removes an ID after the reboot.
        self.reboots: set[str] = set()
        self._sessions: dict[str, Credentials] = {}

    @contextmanager
    def patch_moto(self) -> Iterator[None]:
        """Patch moto to behave like EC2 for the duration of the block, and discard its state afterwards."""
        replacements = (
            (EBSBackend, "attach_volume", _strict_attach_volume),
            (EBSBackend, "detach_volume", _strict_detach_volume),
            (Fleet, "create_on_demand_requests", _launch_fleet_instance),
            (IamResponse, "list_instance_profiles", _list_instance_profiles),
            (InstanceBackend, "run_instances", _run_instances_and_tag_volumes),
            (S3Backend, "list_object_versions", _list_versions_without_copies),
            (SubnetBackend, "delete_subnet", _delete_subnet_and_association),
            (VPCBackend, "delete_vpc", _delete_vpc_and_keep_dhcp_options),
            (AutoScalingBackend, "describe_warm_pool", _describe_warm_pool),
            # moto reports the template's newest version for every instance, so kops would never see one that needs an
            # update.
            (InstanceState, "launch_template", property(lambda state: _launch_template(state.instance))),
            # moto would add a second root volume to that of the launch template.
            (Instance, "setup_defaults", lambda _: None),
            # Volumes stay in use until the machine is off. The hypervisor then calls release_volumes.
            (Instance, "teardown_defaults", lambda _: None),
            (Instance, "reboot", lambda instance: self.reboots.add(instance.id)),
            # kops selects resource-based host names.
            (Instance, "private_dns_name", property(lambda instance: f"{instance.id}.{REGION}.compute.internal")),
            # moto stores the user data of later template versions as a plain string, and then fails to launch
            # instances.
            (
                LaunchTemplateVersion,
                "user_data",
                property(lambda version: Base64EncodedString(str(version.data["UserData"]))),
            ),
        )
        with ExitStack() as stack:
            for backend in (self.ec2, self.autoscaling, self.elb, self._iam, self._s3, self._sts):
                stack.callback(backend.reset)
            for owner, name, replacement in replacements:
                stack.enter_context(patch.object(owner, name, replacement))
            yield

    def instances(self) -> list[Any]:
        """Return the running instances."""
        with self.lock:
            return list(self.ec2.all_running_instances())

    def release_volumes(self, instance: Any) -> None:
        """Detach the volumes of a terminated instance, and delete those that are deleted on termination."""
        with self.lock:
            _release_volumes(instance)

    def finish_detaching(self, attachment: Any) -> None:
        """Make a volume available after the hypervisor has unplugged its disk."""
        with self.lock:
            if attachment.volume.attachment is attachment:
                _detach_volume(self.ec2, attachment.volume.id, attachment.instance.id, attachment.device)

    def has_bucket(self, name: str) -> bool:
        with self.lock:
            return name in self._s3.buckets

    def instance_credentials(self, instance: Any) -> Credentials:
        """Return the credentials of the role in an instance's launch template.

        As on EC2, the session name is the instance ID.
        """
        with self.lock:
            if instance.id not in self._sessions:
                launched = _launch_template(instance)
                version = self.ec2.get_launch_template(launched["LaunchTemplateId"]).get_version(launched["Version"])
                profile = version.data["IamInstanceProfile"]["Name"]
                (role,) = self._iam.get_instance_profile(profile).roles
                self._sessions[instance.id] = self.start_session(role.name, instance.id)
            return self._sessions[instance.id]

    def start_session(self, role: str, name: str) -> Credentials:
        """Return new temporary credentials of a role."""
        session = self._sts.assume_role(REGION, name, self._iam.get_role(role).arn, None, SESSION_SECONDS, None)
        credentials = Credentials(
            key_id=session.access_key_id, secret=session.secret_access_key, token=session.session_token, role=role
        )
        self.keys[credentials.key_id] = credentials
        return credentials

    def get_trust_policy(self, role: str) -> dict[str, Any]:
        return json.loads(self._iam.get_role(role).assume_role_policy_document)

    def read_object(self, bucket: str, key: str) -> bytes:
        return self._s3.get_object(bucket, key).value

    def authorize(self, call: Call, signer: Signer) -> None:
        """Raise AwsError unless the signer's role allows the request."""
        role = signer.credentials.role
        if not role or call.operation == "GetCallerIdentity":
            return
        try:
            policies = [json.loads(text) for text in self._iam.get_role(role).policies.values()]
        except NotFoundException:
            raise AwsError(403, "AccessDenied", f"Role {role} was deleted") from None
        requested = {f"aws:RequestTag/{key}": value for key, value in call.request_tags.items()}
        for action, resource in self._permissions(call, signer.service):
            if not is_allowed(policies, action, resource, requested | self._resource_tags(resource)):
                if policies:  # kops deletes a role's policies before the role, while its machines are still running.
                    self.denied.append(f"{role} {action} {resource}")
                code = "UnauthorizedOperation" if signer.service == "ec2" else "AccessDenied"
                raise AwsError(403, code, f"Role {role} is not authorized to perform: {action} on resource: {resource}")

    def _permissions(self, call: Call, service: str) -> list[tuple[str, str]]:
        if service == "s3":
            return s3_permissions(call)
        if service == "elasticloadbalancing" and not call.operation.startswith("Describe"):
            return [(f"{service}:{call.operation}", call.parameters.get("TargetGroupArn", "*"))]
        resources = self._list_ec2_resources(call) if service == "ec2" else []
        arns = [f"arn:aws:ec2:{REGION}:{ACCOUNT}:{resource}" for resource in resources]
        return [(f"{service}:{call.operation}", arn) for arn in arns or ["*"]]

    def _list_ec2_resources(self, call: Call) -> list[str]:
        """Return TYPE/ID for each instance, launch template and volume that a request changes or creates."""
        if call.operation.startswith("Describe"):
            return []
        if created := _CREATED_TYPES.get(call.operation):
            return [f"{created}/new"]
        fields = call.parameters
        ids = [
            fields[name]
            for name in fields
            if re.fullmatch(r"(Instance|LaunchTemplate|Resource|Volume)Id(\.\d+)?", name)
        ]
        if template := self.ec2.launch_template_name_to_ids.get(fields.get("LaunchTemplateName")):
            ids.append(template)
        return [f"{kind}/{item}" for item in ids if (kind := _TYPES_BY_PREFIX.get(item.partition("-")[0]))]

    def _resource_tags(self, arn: str) -> dict[str, str]:
        if arn.startswith("arn:aws:elasticloadbalancing:"):
            return {f"aws:ResourceTag/{key}": value for key, value in self.elb.describe_tags([arn])[arn].items()}
        tags = self.ec2.tags.get(arn.rpartition("/")[2], {}) if arn.startswith("arn:aws:ec2:") else {}
        return {f"{prefix}:ResourceTag/{key}": value for key, value in tags.items() for prefix in ("aws", "ec2")}


def get_tags(resource: Any) -> dict[str, str]:
    return {tag["key"]: tag["value"] for tag in resource.get_tags()}


def _launch_template(instance: Any) -> dict[str, str]:
    """Return the template and version that an instance was launched from."""
    tags = get_tags(instance)
    return {"LaunchTemplateId": tags["aws:ec2launchtemplate:id"], "Version": tags["aws:ec2launchtemplate:version"]}


def _run_instances_and_tag_volumes(backend: Any, *args: Any, **kwargs: Any) -> Any:
    """Apply the launch template's volume tags. kops sets them for root volumes, and moto would ignore them."""
    if template := kwargs.get("launch_template"):
        for specification in backend._get_template_from_args(template).data.get("TagSpecifications", ()):
            if specification["ResourceType"] == "volume":
                kwargs["tags"]["volume"] = {tag["Key"]: tag["Value"] for tag in specification["Tags"]}
    return _run_instances(backend, *args, **kwargs)


def _launch_fleet_instance(fleet: Any, _capacity: float) -> None:
    """Launch the one instance that Karpenter requests. moto would ignore the template's role, groups and disks."""
    spec = fleet.launch_specs[0]
    interfaces = fleet.ec2_backend._get_template_from_args(spec.launch_template_spec).data.get("NetworkInterfaces", ())
    groups = [group for interface in interfaces for group in interface["Groups"]]
    (instance,) = fleet.ec2_backend.run_instances(
        spec.image_id, 1, None, groups, launch_template=spec.launch_template_spec, instance_type=spec.instance_type,
        is_instance_type_default=False, region_name=REGION, subnet_id=spec.subnet_id, tags=spec.tag_specifications,
    ).instances  # fmt: skip
    fleet.on_demand_instances.append({"id": instance.id, "instance": instance, "launch_spec": spec})
    fleet.fulfilled_capacity += 1


def _list_instance_profiles(response: Any) -> ActionResult:
    """Apply the path prefix. Karpenter deletes the profiles that this returns, and moto would return those of kops."""
    prefix = response._get_param("PathPrefix", "/")
    profiles = response.backend.get_instance_profiles()
    return ActionResult({"InstanceProfiles": [profile for profile in profiles if profile.path.startswith(prefix)]})


def _list_versions_without_copies(backend: Any, *args: Any, **kwargs: Any) -> Any:
    """List object versions in place. moto would copy the content of the whole bucket while the account is locked."""
    with patch.object(FakeKey, "__deepcopy__", lambda key, _: key, create=True):
        return _list_object_versions(backend, *args, **kwargs)


def _describe_warm_pool(backend: Any, group_name: str) -> Any:
    """Reject an unknown group, as AWS does.

    kops sends this request before it creates the group, and moto would crash.
    """
    if group_name not in backend.autoscaling_groups:
        raise ValidationError(f"AutoScalingGroup name not found - no such group: {group_name}")
    return backend.autoscaling_groups[group_name].get_warm_pool()


def _delete_subnet_and_association(backend: Any, subnet_id: str) -> Any:
    """Also free the subnet's route table. `kops delete cluster` relies on that, and moto would keep the association."""
    for table in backend.route_tables.values():
        table._associations = {name: target for name, target in table._associations.items() if target != subnet_id}
    return _delete_subnet(backend, subnet_id)


def _delete_vpc_and_keep_dhcp_options(backend: Any, vpc_id: str) -> Any:
    """Leave the VPC's DHCP options. `kops delete cluster` deletes them afterwards, and moto would delete them here."""
    with patch.object(backend, "delete_dhcp_options_set"):
        return _delete_vpc(backend, vpc_id)


def _strict_attach_volume(
    backend: Any,
    volume_id: str,
    instance_id: str,
    device_path: str,
    delete_on_termination: bool = False,  # noqa: FBT002 - moto's signature
) -> Any:
    volume = backend.get_volume(volume_id)
    instance = backend.get_instance(instance_id)
    if volume.attachment is not None:
        raise VolumeInUseError(volume_id, volume.attachment.instance_id)
    if instance.state != "running":
        raise EC2ClientError("IncorrectState", f"Instance '{instance_id}' is not 'running'.")
    if volume.availability_zone != instance.availability_zone:
        raise EC2ClientError(
            "InvalidVolume.ZoneMismatch", f"The volume '{volume_id}' is not in the zone of instance '{instance_id}'"
        )
    if device_path in instance.block_device_mapping:
        raise EC2ClientError("InvalidParameterValue", f"Attachment point {device_path} is already in use")
    attachment: Any = _attach_volume(backend, volume_id, instance_id, device_path, delete_on_termination)
    if device_path != ROOT_DEVICE:
        attachment.status = "attaching"  # until the hypervisor has plugged in the disk
    return attachment


def _strict_detach_volume(backend: Any, volume_id: str, instance_id: str, device_path: str) -> Any:
    attachment = backend.get_volume(volume_id).attachment
    if attachment is None:
        raise EC2ClientError("IncorrectState", f"Volume '{volume_id}' is in the 'available' state.")
    if attachment.instance.id != instance_id:
        raise EC2ClientError("InvalidAttachment.NotFound", f"Volume '{volume_id}' is not attached to '{instance_id}'")
    if attachment.instance.state != "running":
        return _detach_volume(backend, volume_id, instance_id, device_path)
    attachment.status = "detaching"  # until the hypervisor has unplugged the disk
    return attachment
