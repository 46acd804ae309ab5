"""Renew a worker node's certificates through the Kubernetes API.

kops-controller does not issue certificates to a node that is Ready. The node therefore submits renewal requests with
kubelet's identity, and protokube on a control-plane node responds with copies that expire later (see
`agents.kube.renewals`). The private keys do not change. Each request's name is derived from its certificate and private
key, so a retry finds the response to the first attempt, but no other client can predict the name.
"""

from __future__ import annotations

import hmac
import itertools
import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import timedelta

from agents.clock import Clock
from agents.errors import ConflictError, DeadlineError, RefusedError, SpecError, TransientError, none_on_error
from agents.host.protocol import Host
from agents.kube.access import read_kubeconfig_access
from agents.kube.api import KubeApi
from agents.kube.renewals import create_renewal_request, get_renewal_request
from agents.secret import Secret
from agents.waiting import delays_within, poll, retry
from nodeup.bootstrap import state

log = logging.getLogger(__name__)


KUBECONFIG = "/var/lib/kubelet/kubeconfig"
#: Time to wait for the renewed certificates. Control-plane nodes poll every 10 seconds and renew one node every 20
#: seconds.
RENEWAL_TIMEOUT = timedelta(minutes=1)
_POLL_INTERVAL = timedelta(seconds=2)
_REPLACE_HINT = "replace the machine, or delete its Node and then run `nodeup apply`"


def can_request_renewal(host: Host, clock: Clock) -> bool:
    """Return whether the node can authenticate to the cluster, which requires a currently valid kubelet certificate."""
    from agents.pki.expiry import get_not_after, get_not_before

    kubelet = state.read_certificates(host, ("kubelet",)).get("kubelet")
    return kubelet is not None and get_not_before(kubelet[0]) <= clock.now() < get_not_after(kubelet[0])


def renew_through_cluster(host: Host, clock: Clock, names: frozenset[str], *, attempt: str = "") -> None:
    """Request renewal of the named certificates and save the results.

    Pass `attempt` to move the certificates to a new CA. A call with another `attempt` does not reuse the earlier
    responses, which a previous CA may have signed.

    Raises:
        DeadlineError: If no control-plane node responds in time.
        RefusedError: If a request is denied or a renewed certificate is unusable.
    """
    saved_request = state.read_request(host)
    current = state.read_certificates(host, sorted(names))
    if saved_request is None or current.keys() != names:
        missing = ", ".join(sorted(names - current.keys())) or "request"
        raise SpecError(
            f"cannot renew certificates: this machine has no saved {missing}",
            hint="to request the certificates, run: nodeup apply",
        )
    # A new CA signs only for a node whose kubelet certificate was just renewed. That copy is saved only if it is named.
    proof = state.read_certificates(host, ("kubelet",)) if attempt else {}
    with KubeApi(read_kubeconfig_access(host, KUBECONFIG)) as api:
        responses = _request_and_wait(api, clock, proof | current, saved_request.node_name, attempt)
    issued = {name: responses[name] for name in current}
    pairs = {name: (pem, current[name][1]) for name, pem in issued.items()}
    validation = state.validate_certificates(replace(saved_request, names=tuple(sorted(names))), pairs, now=clock.now())
    if defects := validation.summary:
        raise RefusedError(
            f"the renewed certificates are unusable: {defects}", code="renewal-defects", hint=_REPLACE_HINT
        )
    state.write_certificates(host, issued)


def _request_and_wait(
    api: KubeApi, clock: Clock, current: Mapping[str, tuple[bytes, Secret]], node: str, attempt: str
) -> dict[str, bytes]:
    """Request renewal of all certificates, wait until all are issued, and return them keyed by name."""
    delays = delays_within(clock, RENEWAL_TIMEOUT, _POLL_INTERVAL)

    def send[Result](call: Callable[[], Result]) -> Result:
        # protokube repeats a routine renewal, but a rollout would stop because one API server restarts.
        return retry(call, on=TransientError, delays=delays if attempt else (), sleep=clock.sleep)

    requests = send(lambda: {name: _submit_request(api, name, pair, node, attempt) for name, pair in current.items()})
    responses = poll(
        lambda: send(lambda: {name: get_renewal_request(api, request) for name, request in requests.items()}),
        until=lambda found: all(each.issued for each in found.values()) or any(each.denied for each in found.values()),
        delays=delays,
        sleep=clock.sleep,
    )
    for name, response in responses.items():
        if response.denied:
            raise RefusedError(
                f"renewal of {name} was denied: {response.denied}", code="renewal-denied", hint=_REPLACE_HINT
            )
    if missing := sorted(name for name, response in responses.items() if not response.issued):
        raise DeadlineError(
            f"timed out after {RENEWAL_TIMEOUT} waiting for a control-plane node to renew {', '.join(missing)}",
            code="renewal-unanswered",
            hint=(
                "nodes are renewed one at a time by protokube on the control plane: "
                "run `protokube status` on a control-plane node; to list the pending requests: kubectl get csr"
            ),
        )
    return {name: response.issued for name, response in responses.items()}


def _submit_request(api: KubeApi, name: str, pair: tuple[bytes, Secret], node: str, attempt: str) -> str:
    """Create a renewal request for a certificate unless it already exists, and return the request's name.

    A name is public once it has been used, so another client can take it after Kubernetes deletes the request. The next
    name in the sequence is then used.
    """
    from agents.pki.renewal_protocol import build_renewal_csr

    pem, key = pair
    csr = build_renewal_csr(pem, key)
    names = (
        f"{name}-{hmac.digest(key.reveal(), b'%d:%b' % (number, pem + attempt.encode()), 'sha256').hex()[:32]}"
        for number in itertools.count()
    )
    return next(request for request in names if _create_or_reuse_request(api, request, pem, csr, node))


def _create_or_reuse_request(api: KubeApi, name: str, pem: bytes, csr: bytes, node: str) -> bool:
    """Create the request and return True, or return False if its name belongs to another client's request.

    `node` is this node's name. If it is "" because the name is unknown, a request of any node is reused.
    """
    try:
        create_renewal_request(api, name, pem, csr)
    except ConflictError:
        existing = none_on_error(SpecError, lambda: get_renewal_request(api, name))
        if existing is None or not existing.node or node not in {"", existing.node} or existing.certificate != pem:
            log.warning("the renewal request %s was created by another client; using a different name", name)
            return False
        log.info("the renewal request %s already exists", name)
    return True
