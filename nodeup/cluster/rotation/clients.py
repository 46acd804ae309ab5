"""Find the clients that a step of a rotation would lock out: pods, token Secrets, the kubeconfig and IRSA."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from agents.clock import Clock
from agents.errors import NotFoundError, TransientError, VerificationError, none_on_error
from agents.kube.api import KubeApi
from agents.pki.expiry import get_not_before
from agents.pki.keypair import get_common_name, is_signed_by, load_certificate, load_certificates
from agents.pki.keyset import KeysetItem
from agents.stores.url import open_store
from agents.values.names import format_names
from agents.values.timestamps import format_second
from nodeup.cluster.rollout.coordinator.node_cache import list_nodes
from nodeup.cluster.rollout.keys.fingerprints import SERVICE_ACCOUNT
from nodeup.cluster.rollout.keys.tokens import compute_key_id, find_jwks_problems, read_key_id
from nodeup.cluster.rotation._pod_restarts import restart_pods
from nodeup.cluster.rotation._pods import ROOT_CA, PodCriteria, PodState, judge_pods
from nodeup.cluster.rotation.keysets import KeysetChange
from nodeup.cluster.rotation.observe import ClusterLocation
from nodeup.cluster.rotation.plan import StoredKeys
from nodeup.cluster.rotation.retry import retry_transient
from nodeup.cluster.rotation.steps import Step
from nodeup.spec.node import CLUSTER_CA

#: Source: kops pkg/model/issuerdiscovery.go.
_JWKS = "openid/v1/jwks"


@dataclass(frozen=True, slots=True, kw_only=True)
class Obstacle:
    """Clients that are not ready for a step."""

    problem: str
    fix: str
    #: The pods or Secrets, as "namespace/name".
    objects: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.problem}: {format_names(self.objects)}" if self.objects else self.problem


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOptions:
    """The operator's decisions about the clients."""

    restarts_pods: bool = False
    ignores_pods: bool = False
    ignores_tokens: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Clients:
    """The clients of a cluster whose nodes have `keys`, before one step."""

    api: KubeApi
    clock: Clock
    cluster: ClusterLocation
    options: ClientOptions
    keys: StoredKeys
    #: The changes of the step. Without any, the clients are compared with the keys as they are.
    changes: Sequence[KeysetChange]
    is_abort: bool = False

    def find_obstacles(self) -> list[Obstacle]:
        """Return what must be done before the step."""
        checks = (self._check_kubeconfig, self._check_jwks, self._check_pods, self._check_token_secrets)
        return retry_transient(self.clock, lambda: [obstacle for check in checks for obstacle in check()])

    def restart_pods(self, report: Callable[[str], None]) -> None:
        """Restart the pods that are an obstacle, if the operator has asked for that."""
        if self.options.restarts_pods:
            criteria = retry_transient(self.clock, self._read_criteria)
            restart_pods(self.api, self.clock, lambda: self._list_pods(criteria), report)

    def _check_kubeconfig(self) -> Iterator[Obstacle]:
        access, export = self.api.access, f"kops export kubeconfig {self.cluster.name}"
        for new in self._list_items(Step.PROMOTE, CLUSTER_CA):
            # Without the cluster's CA, the kubeconfig is for a load balancer that has its own certificate.
            if _contains(access.authority, self.keys.keysets[CLUSTER_CA].primary) and not _contains(
                access.authority, new
            ):
                yield Obstacle(
                    problem="your kubeconfig does not trust the new CA",
                    fix=f"run {export}, and give its certificate-authority-data to every other client of the API",
                )
        dropped = self._list_items(Step.RETIRE, CLUSTER_CA)
        if access.certificate and any(is_signed_by(access.certificate, item.certificate_pem) for item in dropped):
            yield Obstacle(
                problem="your client certificate is from the CA that is about to be distrusted",
                fix=f"run {export} --admin (with --auth-plugin, delete ~/.kube/cache/kops-authentication), and "
                "replace the certificate of every other client of the API",
            )

    def _check_jwks(self) -> Iterator[Obstacle]:
        keyset = self.keys.keysets.get(SERVICE_ACCOUNT)
        if keyset is None or self.is_abort or not (url := self.cluster.open_state().discovery_store_url):
            return
        store = open_store(url, environment=self.cluster.environment)
        jwks = none_on_error(NotFoundError, lambda: store.read(_JWKS))
        # kops does not publish a key from its early releases, whose certificate has another name.
        named = tuple(
            i
            for i in keyset.items
            if i.certificate_pem and get_common_name(load_certificate(i.certificate_pem)) == SERVICE_ACCOUNT
        )
        checked = replace(keyset, items=(*named, *self._list_items(Step.PROMOTE, SERVICE_ACCOUNT)))
        for problem in dict.fromkeys(find_jwks_problems(jwks, checked) if jwks else ["is missing"]):
            yield Obstacle(
                problem=f"{url}/{_JWKS}, with which IRSA verifies tokens, {problem}",
                fix="run kops update cluster --yes, or apply its Terraform output",
            )

    def _check_pods(self) -> Iterator[Obstacle]:
        pods = self._list_pods(self._read_criteria())
        for has_controller, restart in (
            (True, "add --restart-pods"),
            (False, "recreate them or let them finish (--restart-pods skips Jobs, bare pods and unknown controllers)"),
        ):
            group = [state for state in pods if state.pod.has_controller is has_controller]
            if lacking := tuple(str(state.pod) for state in group if state.may_lack_ca):
                yield Obstacle(
                    problem="these pods may have read ca.crt before it had the new CA",
                    fix=f"{restart}, or add --ignore-pods if they reload the file or do not use the API",
                    objects=lacking,
                )
            if holders := {str(state.pod): state.old_token_until for state in group if state.old_token_until}:
                yield Obstacle(
                    problem="these pods may hold tokens from the key that is about to be distrusted",
                    fix=f"{restart}, or wait until {format_second(max(holders.values()))} for new tokens",
                    objects=tuple(holders),
                )

    def _check_token_secrets(self) -> Iterator[Obstacle]:
        if (keyset := self.keys.keysets.get(SERVICE_ACCOUNT)) is None or self.options.ignores_tokens:
            return
        distrusted = [item for item in keyset.items if item.distrusted_at and item.certificate_pem]
        dropped = self._list_items(Step.RETIRE, SERVICE_ACCOUNT) if self.changes else distrusted
        if not dropped:
            return
        # A token without a key ID is older than any new key.
        ids = {*map(compute_key_id, dropped)} | (
            {""} if any(i.age_sort_key < keyset.primary.age_sort_key for i in dropped) else set()
        )
        if names := tuple(
            f"{secret['metadata']['namespace']}/{secret['metadata']['name']}"
            for secret in self.api.iter_objects("/api/v1/secrets", fields="type=kubernetes.io/service-account-token")
            if (token := secret.get("data", {}).get("token")) and read_key_id(base64.b64decode(token)) in ids
        ):
            yield Obstacle(
                problem=f"these Secrets have tokens that {'are about to become' if self.changes else 'are'} invalid",
                fix="""reissue each with kubectl patch secret NAME -n NAMESPACE -p '{"data":{"token":null}}' and """
                "update its users, or add --ignore-tokens",
                objects=names,
            )

    def _list_pods(self, criteria: PodCriteria) -> list[PodState]:
        if not (criteria.ca_written or criteria.signer_since):
            return []
        return judge_pods(self.api.iter_objects("/api/v1/pods"), criteria, self.clock.now())

    def _read_criteria(self) -> PodCriteria:
        since = self._read_signer_since() if self._list_items(Step.RETIRE, SERVICE_ACCOUNT) else None
        if (keyset := self.keys.keysets.get(CLUSTER_CA)) is None or self.options.ignores_pods or self.is_abort:
            return PodCriteria(signer_since=since)
        (ca,) = self._list_items(Step.PROMOTE, CLUSTER_CA) or (keyset.primary,)
        is_rotating = any(change.keyset == CLUSTER_CA for change in self.changes)
        return PodCriteria(
            ca_written=dict(self._list_ca_writes(ca)),
            # The distrust wrote the ConfigMaps again. Only a pod that is older than the CA, as after a restore, counts.
            ca_known_since=None if is_rotating else ca.created_at or get_not_before(ca.certificate_pem),
            signer_since=since,
        )

    def _list_ca_writes(self, ca: KeysetItem) -> Iterator[tuple[str, datetime]]:
        for item in self.api.iter_objects("/api/v1/configmaps", fields=f"metadata.name={ROOT_CA}"):
            metadata = item["metadata"]
            if not _contains(item.get("data", {}).get("ca.crt", "").encode(), ca):
                raise TransientError(
                    f"ConfigMap {metadata['namespace']}/{ROOT_CA} does not have CA {ca.id} yet",
                    code="rotation-pods",
                    hint="check kube-controller-manager, and any admission webhook for ConfigMaps",
                )
            managers = metadata.get("managedFields", ())
            writes = [entry["time"] for entry in managers if "f:data" in entry.get("fieldsV1", {}) and "time" in entry]
            # The first version of a ConfigMap cannot be outdated, because pods wait for it.
            if not writes or max(writes) > metadata["creationTimestamp"]:
                yield metadata["namespace"], datetime.fromisoformat(max(writes)) if writes else self.clock.now()

    def _read_signer_since(self) -> datetime | None:
        """Return when the last API server started to sign with its key, which a new machine did when it joined."""
        times = [
            node.applied.keys.token_signer_since or (None if self.is_abort else datetime.fromisoformat(node.created))
            for node in list_nodes(self.api)
            if (node.is_control_plane or node.is_api_server) and node.applied and node.applied.keys
        ]
        return max(filter(None, times), default=None)

    def _list_items(self, step: Step, keyset: str) -> list[KeysetItem]:
        return [item for one in self.changes if (one.step, one.keyset) == (step, keyset) for item in one.items]


def _contains(bundle: bytes, ca: KeysetItem) -> bool:
    certificates = none_on_error(VerificationError, lambda: load_certificates(bundle)) or ()
    return load_certificate(ca.certificate_pem) in certificates
