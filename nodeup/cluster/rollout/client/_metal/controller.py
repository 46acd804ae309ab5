"""Get the configuration of bare-metal workers from kops-controller, by authenticating as a temporary Host.

The Host's private key exists only in this process's memory, so nobody can use a Host that a crash leaves behind.
Source: kops cmd/kops-controller/pkg/server and pkg/bootstrap/pkibootstrap/pkiverifier.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import cast

from agents.clock import Clock
from agents.errors import AccessError, AgentError, NotFoundError, TransientError
from agents.kube.api import KubeApi
from agents.pki.keypair import export_public_key_pem, generate_ec_key
from agents.secret import Secret
from agents.waiting import delays_within, poll
from nodeup.bootstrap.client import ControllerClient, ControllerEndpoint
from nodeup.bootstrap.failure import BootstrapFailure, BootstrapFailureReason
from nodeup.bootstrap.messages import BootstrapRequest, NodeConfig
from nodeup.bootstrap.tokens import sign_machine_token
from nodeup.cluster.rollout.objects.nodes import HOSTS_PATH
from nodeup.cluster.rollout.objects.secrets import delete_if_exists

log = logging.getLogger(__name__)

_LABEL = "node-agents.kops.k8s.io/temporary"
#: A Host of this age does not belong to a command that is still running.
_ABANDONED_AFTER = timedelta(minutes=10)
#: kops-controller denies a new Host until its cache has it, and a new pod is Ready before it listens.
_RETRIED = frozenset({BootstrapFailureReason.DENIED, BootstrapFailureReason.UNREACHABLE})
_RETRY_FOR = timedelta(seconds=20)
_RETRY_DELAY = timedelta(milliseconds=500)


def request_worker_config(api: KubeApi, clock: Clock, endpoint: ControllerEndpoint, group: str) -> NodeConfig:
    """Return the configuration that a worker of `group` would get now. No certificate is requested."""
    client = ControllerClient(endpoint, now=clock.now)
    request = BootstrapRequest(include_node_config=True)
    body = request.serialize()
    delays = delays_within(clock, _RETRY_FOR, _RETRY_DELAY)
    with _temporary_host(api, clock, group) as (name, key):
        response = poll(
            lambda: client.ask(endpoint.servers[0], request, body, sign_machine_token(key, name, body, clock.now())),
            until=lambda result: not isinstance(result, BootstrapFailure) or result.reason not in _RETRIED,
            delays=delays,
            sleep=clock.sleep,
        )
    if isinstance(response, BootstrapFailure):
        raise TransientError(
            f"cannot get the configuration of instance group {group} from kops-controller: {response.message}",
            code="rollout-kops-controller",
            hint=f"{_suggest_fix(response)}, or select only the control plane with --instance-group",
        )
    return cast("NodeConfig", response.node_config)


def _suggest_fix(failure: BootstrapFailure) -> str:
    if failure.reason is BootstrapFailureReason.UNREACHABLE:
        return "check that kops-controller is running and that this machine can reach its port"
    return "check this machine's clock and kubectl logs --namespace kube-system --selector k8s-app=kops-controller"


@contextmanager
def _temporary_host(api: KubeApi, clock: Clock, group: str) -> Iterator[tuple[str, Secret]]:
    name = f"nodeup-rollout-{secrets.token_hex(8)}"
    key = generate_ec_key()
    host = {
        "apiVersion": "kops.k8s.io/v1alpha2",
        "kind": "Host",
        "metadata": {"name": name, "labels": {_LABEL: "true"}},
        "spec": {"instanceGroup": group, "publicKey": export_public_key_pem(key).decode()},
    }
    try:
        _delete_abandoned_hosts(api, clock.now())
        api.create(HOSTS_PATH, host)
    except (AccessError, NotFoundError) as error:
        error.hint = "use an admin kubeconfig, and check that the Host resource type and namespace kops-system exist"
        raise
    try:
        yield name, key
    finally:
        try:
            api.delete(f"{HOSTS_PATH}/{name}")
        except AgentError as error:
            log.warning("cannot delete the temporary Host %s, whose key no longer exists: %s", name, error)


def _delete_abandoned_hosts(api: KubeApi, now: datetime) -> None:
    for metadata in [host["metadata"] for host in api.iter_objects(HOSTS_PATH, labels=f"{_LABEL}=true")]:
        if now - datetime.fromisoformat(metadata["creationTimestamp"]) > _ABANDONED_AFTER:
            delete_if_exists(api, f"{HOSTS_PATH}/{metadata['name']}")
