"""Plan the single request to kops-controller that fetches all certificates for a node without CA keys."""

from __future__ import annotations

from collections.abc import Iterator

from nodeup.planners.context import PlanContext, Profile
from nodeup.resources.certificate import BootstrapCertificates
from nodeup.resources.kinds import AnyResource
from nodeup.spec.node import CLUSTER_CA

#: kops-controller's port.
_PORT = 3988

_CILIUM_ETCD_CA = "etcd-clients-ca-cilium"


def plan_bootstrap_client(context: PlanContext) -> Iterator[AnyResource]:
    """Plan the certificate request, except on nodes that run an API server, which sign their own certificates.

    On dedicated API server nodes, upstream plans an empty request that always succeeds. This planner does the same in
    upstream-compatible mode (the kops profile).
    """
    if context.is_control_plane or (context.has_api_server and context.profile is not Profile.KOPS):
        return
    signers = (CLUSTER_CA, *((_CILIUM_ETCD_CA,) if context.spec.config.boolean("UseCiliumEtcd") else ()))
    yield BootstrapCertificates(
        names=() if context.has_api_server else tuple(sorted(_list_certificate_names(context))),
        keypair_ids=()
        if context.has_api_server
        else tuple(sorted((signer, context.spec.keypair_id(signer)) for signer in signers)),
        authenticator=context.cloud.value,
        base_url=f"https://{context.internal_name('kops-controller')}:{_PORT}/",
        ca=context.spec.ca_bundle(CLUSTER_CA),
        cluster_name=context.cluster_name,
        use_challenge_callback=context.cloud.uses_challenge_callback,
        node_name=context.node_name,
        in_warm_pool=context.aws is not None and context.aws.lifecycle_state.startswith("Warmed:"),
    )


def _list_certificate_names(context: PlanContext) -> Iterator[str]:
    yield "kubelet"
    yield "kubelet-server"
    if context.runs_kube_proxy:
        yield "kube-proxy"
    if context.spec.networking.has("kubeRouter"):
        yield "kube-router"
    if context.spec.config.boolean("UseCiliumEtcd"):
        yield "etcd-client-cilium"
