"""Tests that the mock's load balancers treat their targets as the User Guide for Network Load Balancers says."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from types import SimpleNamespace
from urllib.parse import urlencode
from xml.etree.ElementTree import fromstring

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as BotoCredentials

from tests.aws.infrastructure import CONTROL_PLANE_ROLE, POLICIES
from tests.aws.installation import CLUSTER
from tests.aws.region.account import REGION, Account
from tests.aws.region.balancer import passes_health_check
from tests.aws.region.calls import Call
from tests.aws.region.endpoint import Endpoint
from tests.aws.region.server import Response, serve_http
from tests.aws.region.signatures import Credentials
from tests.aws.region.targets import PROPAGATION_SECONDS, REGISTRATION_SECONDS, Target, Targets

pytestmark = pytest.mark.extended

KEY = Credentials(key_id="ASIAEXAMPLE", secret="secret", token="token", role=CONTROL_PLANE_ROLE)
HOST = f"elasticloadbalancing.{REGION}.amazonaws.com"
INTERVAL = 30
DELAY = 300


class Group:
    """A target group with default settings and the two instances of an autoscaling group. Time passes in `wait`."""

    def __init__(self, account: Account) -> None:
        self.account = account
        self.now = 0
        self.targets = Targets(account, lambda: self.now)
        self.failing: set[str] = set()
        vpc = account.ec2.create_vpc("10.0.0.0/16")
        self.model = account.elb.create_target_group("web", vpc_id=vpc.id, protocol="TCP", port=80, target_type=None)
        self.model.load_balancer_arns.append("balancer")
        self.arn = self.model.arn
        account.elb.add_tags([self.arn], [{"Key": "KubernetesCluster", "Value": CLUSTER}])
        instances = account.ec2.run_instances("ami-1", 2, None, [], is_instance_type_default=True).instances
        self.first, self.second = (instance.id for instance in instances)
        account.autoscaling.autoscaling_groups["nodes"] = SimpleNamespace(
            target_group_arns=[self.arn], instance_states=[SimpleNamespace(instance=item) for item in instances]
        )
        account.keys[KEY.key_id] = KEY
        account._iam.create_role(KEY.role, "{}", "/", None, "", [], "3600")
        policy = json.dumps({"Version": "2012-10-17", "Statement": POLICIES[KEY.role]})
        account._iam.put_role_policy(KEY.role, "policy", policy)
        self._endpoint = Endpoint(account)
        self.targets.update()

    def wait(self, seconds: int) -> None:
        for _ in range(seconds):
            self.now += 1
            self.targets.update()
            for group, target in self.targets.start_checks():
                self.targets.record_check(group, target, passed=target.id not in self.failing)

    def call(self, action: str, **fields: object) -> Response:
        """Send a request about the first instance, with the control plane's role."""
        target = {f"Targets.member.1.{name}": value for name, value in {"Id": self.first, **fields}.items()}
        body = urlencode({"Action": action, "Version": "2015-12-01", "TargetGroupArn": self.arn, **target}).encode()
        headers = {"host": HOST, "content-type": "application/x-www-form-urlencoded"}
        request = AWSRequest(method="POST", url=f"https://{HOST}/", data=body, headers=headers)
        SigV4Auth(BotoCredentials(KEY.key_id, KEY.secret, KEY.token), "elasticloadbalancing", REGION).add_auth(request)
        headers = {name.lower(): value for name, value in request.headers.items()}
        return self._endpoint.respond(Call(method="POST", path="/", query="", headers=headers, body=body), "")

    def describe(self, **fields: object) -> str:
        document = fromstring(self.call("DescribeTargetHealth", **fields).body)  # noqa: S314 - the mock's response
        names = ("Port", "HealthCheckPort", "State", "Reason")
        return " ".join(document.findtext(f".//{{*}}{name}", "") for name in names).strip()

    def routable(self) -> dict[str, Target]:
        return {target.id: target for target in self.targets.list_routable(self.arn)}


@pytest.fixture
def group() -> Iterator[Group]:
    account = Account()
    with account.patch_moto():
        created = Group(account)
        with created.targets.patch_moto():
            yield created


@pytest.fixture
def healthy(group: Group) -> Group:
    group.wait(REGISTRATION_SECONDS + 4 * INTERVAL)
    return group


def test_new_targets_get_connections_after_registration_and_are_healthy_after_the_threshold(group):
    assert (group.describe(), group.routable()) == ("80 80 initial Elb.RegistrationInProgress", {})
    group.wait(REGISTRATION_SECONDS + 3 * INTERVAL)
    assert (group.describe(), len(group.routable())) == ("80 80 initial Elb.InitialHealthChecking", 2)
    group.wait(INTERVAL)
    assert group.describe() == "80 80 healthy"


def test_unhealthy_target_loses_its_connections_unless_the_group_fails_open(healthy):
    first, second = (healthy.routable()[name] for name in (healthy.first, healthy.second))
    healthy.failing.add(first.id)
    healthy.wait(INTERVAL)
    assert first.id in healthy.routable()
    healthy.wait(INTERVAL)
    assert (healthy.describe(), [*healthy.routable()]) == ("80 80 unhealthy Target.FailedHealthChecks", [second.id])
    healthy.failing.add(second.id)
    healthy.wait(2 * INTERVAL)
    assert (first.resets, second.resets, len(healthy.routable())) == (1, 0, 2)


@pytest.mark.parametrize(("termination", "resets"), [("true", 1), ("false", 0)])
def test_deregistered_target_drains_and_stays_out_until_it_is_registered(healthy, termination, resets):
    healthy.model.attributes["deregistration_delay.connection_termination.enabled"] = termination
    healthy.call("DeregisterTargets")
    target = healthy.routable()[healthy.first]
    healthy.wait(PROPAGATION_SECONDS)
    healthy.call("DeregisterTargets")
    assert (healthy.describe(), target.resets) == ("80 80 draining Target.DeregistrationInProgress", 0)
    assert [*healthy.routable()] == [healthy.second]
    healthy.wait(DELAY - PROPAGATION_SECONDS)
    assert (healthy.describe(), target.resets) == ("80 80 unused Target.NotRegistered", resets)
    healthy.call("RegisterTargets")
    healthy.wait(REGISTRATION_SECONDS)
    assert (healthy.describe(), [*healthy.routable()]) == ("80 80 initial Elb.InitialHealthChecking", [healthy.second])


def test_target_with_a_port_override_is_deregistered_only_with_that_port(group):
    group.model.health_check_port = "10256"
    group.call("RegisterTargets", Port=8080)
    group.call("DeregisterTargets")
    assert group.describe(Port=8080) == "8080 10256 initial Elb.RegistrationInProgress"


@pytest.mark.parametrize("action", ["RegisterTargets", "DeregisterTargets"])
def test_control_plane_may_change_only_target_groups_with_the_cluster_tag(group, action):
    assert group.call(action).status == 200
    group.account.elb.remove_tags([group.arn], ["KubernetesCluster"])
    assert (group.call(action).status, group.call("DescribeTargetHealth").status) == (403, 200)


@pytest.mark.parametrize(
    ("protocol", "path", "passes"),
    [("TCP", None, True), ("HTTP", "/ready", True), ("HTTP", None, False)],
)
def test_health_check_uses_its_own_port_protocol_and_path(protocol, path, passes):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    settings = SimpleNamespace(
        health_check_port=port, health_check_protocol=protocol, health_check_path=path, health_check_timeout_seconds=5
    )
    with serve_http("127.0.0.1", port, lambda call, _: Response(200 if call.path == "/ready" else 503, b"")):
        assert passes_health_check(settings, Target(id="a", address=("127.0.0.1", 0), next_check=0)) is passes
