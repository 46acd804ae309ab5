"""Tests that the mock region rejects the requests that AWS rejects.

botocore signs the requests, so the verifier is checked against an independent implementation.
"""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit

import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as BotoCredentials
from moto.ec2.exceptions import EC2ClientError

from tests.aws.infrastructure import CONTROL_PLANE_ROLE, POLICIES, WORKER_ROLE
from tests.aws.installation import BUCKET, CLUSTER
from tests.aws.region.account import REGION, ROOT_DEVICE, Account, get_tags
from tests.aws.region.calls import AwsError, Call, s3_permissions
from tests.aws.region.endpoint import Endpoint
from tests.aws.region.policies import is_allowed
from tests.aws.region.signatures import Credentials, verify

pytestmark = pytest.mark.extended

KEY = Credentials(key_id="ASIAEXAMPLE", secret="secret", token="token", role=WORKER_ROLE)
KEYS = {KEY.key_id: KEY}
S3 = f"https://{BUCKET}.s3.dualstack.{REGION}.amazonaws.com"
STS = f"https://sts.{REGION}.amazonaws.com/"


def make_signed_call(method, url, body=b"", *, key=KEY, region=REGION, signer=None):
    service = "s3" if ".s3." in url else "sts"
    request = AWSRequest(method=method, url=url, data=body, headers={"host": urlsplit(url).netloc})
    signer = signer or (S3SigV4Auth if service == "s3" else SigV4Auth)
    signer(BotoCredentials(key.key_id, key.secret, key.token or None), service, region).add_auth(request)
    parts = urlsplit(request.url)
    headers = {name.lower(): value for name, value in request.headers.items()}
    return Call(method=method, path=parts.path, query=parts.query, headers=headers, body=body)


def add_header(call, name):
    return replace(call, headers={**call.headers, name: "value"})


@pytest.mark.parametrize(
    "call",
    [
        lambda: make_signed_call("POST", STS, b"Action=GetCallerIdentity"),
        lambda: make_signed_call("GET", f"{STS}?Action=GetCallerIdentity", signer=SigV4QueryAuth),
        lambda: make_signed_call("PUT", f"{S3}/a%20b/2026-01-01T00%3A00%3A00Z?partNumber=1&uploadId=x%2Fy", b"data"),
    ],
)
def test_valid_signature_is_accepted(call):
    assert verify(call(), KEYS, datetime.now(UTC)).credentials == KEY


@pytest.mark.parametrize(
    ("call", "code"),
    [
        (lambda: replace(make_signed_call("POST", STS, b"a"), body=b"b"), "SignatureDoesNotMatch"),
        (lambda: replace(make_signed_call("PUT", f"{S3}/key", b"a"), body=b"b"), "XAmzContentSHA256Mismatch"),
        (lambda: replace(make_signed_call("GET", f"{S3}/key"), path="/other"), "SignatureDoesNotMatch"),
        (lambda: make_signed_call("POST", STS, key=replace(KEY, secret="wrong")), "SignatureDoesNotMatch"),
        (lambda: make_signed_call("POST", STS, key=replace(KEY, token="")), "InvalidClientTokenId"),
        (lambda: replace(make_signed_call("POST", STS), headers={}), "AccessDenied"),
        (lambda: make_signed_call("GET", f"{S3}/key", signer=SigV4Auth), "Missing required header"),
        (lambda: add_header(make_signed_call("GET", f"{S3}/key"), "x-amz-acl"), "were not signed"),
    ],
)
def test_invalid_signature_is_rejected(call, code):
    with pytest.raises(AwsError, match=code):
        verify(call(), KEYS, datetime.now(UTC))


def test_request_signed_more_than_fifteen_minutes_ago_is_rejected():
    with pytest.raises(AwsError, match="RequestTimeTooSkewed"):
        verify(make_signed_call("POST", STS), KEYS, datetime.now(UTC) + timedelta(minutes=16))


@pytest.mark.parametrize(
    ("role", "method", "path", "allowed"),
    [
        (CONTROL_PLANE_ROLE, "GET", f"{CLUSTER}/config", True),
        (CONTROL_PLANE_ROLE, "GET", "?versions", True),
        (CONTROL_PLANE_ROLE, "PUT", f"{CLUSTER}/backups/etcd/main/x", True),
        (CONTROL_PLANE_ROLE, "PUT", f"{CLUSTER}/config", False),
        (CONTROL_PLANE_ROLE, "GET", "other.k8s.local/config", False),
        (CONTROL_PLANE_ROLE, "GET", "?versioning", False),
        (CONTROL_PLANE_ROLE, "DELETE", f"{CLUSTER}/backups/etcd/main/x?uploadId=1", False),
        (WORKER_ROLE, "GET", f"{CLUSTER}/config", False),
    ],
)
def test_s3_requests_are_limited_by_role_policy(role, method, path, allowed):
    ((action, resource),) = s3_permissions(make_signed_call(method, f"{S3}/{path}"))

    assert is_allowed([{"Statement": POLICIES[role]}], action, resource, {}) is allowed


@pytest.mark.parametrize(
    ("tags", "allowed"), [({"KubernetesCluster": CLUSTER}, True), ({"KubernetesCluster": "other"}, False), ({}, False)]
)
def test_attach_volume_is_allowed_only_with_cluster_tag(tags, allowed):
    context = {f"aws:ResourceTag/{key}": value for key, value in tags.items()}

    assert (
        is_allowed([{"Statement": POLICIES[CONTROL_PLANE_ROLE]}], "ec2:AttachVolume", "volume/vol-1", context)
        is allowed
    )


def test_mock_aws_endpoint_enforces_iam_policies_and_bucket_regions():
    account = Account()
    endpoint = Endpoint(account)
    administrator = account.administrator
    location = (
        f"<CreateBucketConfiguration><LocationConstraint>{REGION}</LocationConstraint></CreateBucketConfiguration>"
    ).encode()
    with account.patch_moto():
        account.keys |= KEYS
        account._iam.create_role(WORKER_ROLE, "{}", "/", None, "", [], "3600")
        account._iam.put_role_policy(
            WORKER_ROLE, "policy", json.dumps({"Version": "2012-10-17", "Statement": POLICIES[WORKER_ROLE]})
        )
        assert endpoint.respond(make_signed_call("PUT", f"{S3}/", location, key=administrator), "").status == 200

        denied = endpoint.respond(make_signed_call("GET", f"{S3}/key"), "")
        elsewhere = endpoint.respond(
            make_signed_call("GET", f"https://{BUCKET}.s3.amazonaws.com/key", key=administrator, region="us-east-1"), ""
        )

    assert (denied.status, account.denied) == (403, [f"{WORKER_ROLE} s3:GetObject arn:aws:s3:::{BUCKET}/key"])
    assert (elsewhere.status, elsewhere.headers["x-amz-bucket-region"]) == (301, REGION)


def test_route_table_can_be_deleted_after_its_subnet():
    account = Account()
    with account.patch_moto():
        vpc = account.ec2.create_vpc("10.0.0.0/16")
        subnet = account.ec2.create_subnet(vpc.id, "10.0.0.0/24")
        table = account.ec2.create_route_table(vpc.id)
        account.ec2.associate_route_table(table.id, subnet_id=subnet.id)

        account.ec2.delete_subnet(subnet.id)
        account.ec2.delete_route_table(table.id)
        account.ec2.delete_vpc(vpc.id)

        assert vpc.id not in account.ec2.vpcs


def test_root_volume_has_the_tags_of_the_launch_template():
    account = Account()
    data = {
        "BlockDeviceMappings": [{"DeviceName": ROOT_DEVICE, "Ebs": {"VolumeSize": 8}}],
        "TagSpecifications": [{"ResourceType": "volume", "Tags": [{"Key": "KubernetesCluster", "Value": CLUSTER}]}],
    }
    with account.patch_moto():
        template = {"LaunchTemplateId": account.ec2.create_launch_template("nodes", "", data, {}).id}

        account.ec2.run_instances(
            "ami-1", 1, None, [], launch_template=template, tags={}, is_instance_type_default=True
        )

        assert [get_tags(volume) for volume in account.ec2.volumes.values()] == [{"KubernetesCluster": CLUSTER}]


def test_volume_of_a_running_instance_is_in_use_until_its_disk_is_unplugged():
    account = Account()
    with account.patch_moto():
        first, second = account.ec2.run_instances("ami-1", 2, None, [], is_instance_type_default=True).instances
        volume = account.ec2.create_volume(1, first.availability_zone)
        account.ec2.attach_volume(volume.id, first.id, "/dev/xvdaa")
        with pytest.raises(EC2ClientError, match=r"InvalidAttachment\.NotFound"):
            account.ec2.detach_volume(volume.id, second.id, "")

        attachment = account.ec2.detach_volume(volume.id, first.id, "")

        with pytest.raises(EC2ClientError, match="VolumeInUse"):
            account.ec2.attach_volume(volume.id, second.id, "/dev/xvdaa")
        account.finish_detaching(attachment)
        account.ec2.attach_volume(volume.id, second.id, "/dev/xvdaa")
