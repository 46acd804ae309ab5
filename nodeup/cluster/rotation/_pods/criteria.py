"""Read when the keys that pods use last changed, and what the pods' controllers require of a restart."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from agents.errors import TransientError, VerificationError, none_on_error
from agents.kube.api import Document, KubeApi
from agents.pki.keypair import load_certificate, load_certificates
from agents.pki.keyset import KeysetItem
from nodeup.cluster.rollout.coordinator.node_cache import list_nodes
from nodeup.cluster.rotation._pods.selection import ROOT_CA, Controller

_CONTROLLER_MANAGER_LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"


def contains_ca(bundle: bytes, ca: KeysetItem) -> bool:
    """Return whether a PEM bundle has the certificate of a CA."""
    certificates = none_on_error(VerificationError, lambda: load_certificates(bundle)) or ()
    return bool(ca.certificate_pem) and load_certificate(ca.certificate_pem) in certificates


def list_token_secrets(api: KubeApi) -> Iterator[tuple[str, Document]]:
    """Yield each Secret that holds a long-lived token and a copy of the CA, with its name as "namespace/name"."""
    for secret in api.iter_objects("/api/v1/secrets", fields="type=kubernetes.io/service-account-token"):
        yield f"{secret['metadata']['namespace']}/{secret['metadata']['name']}", secret


def read_ca_changes(api: KubeApi, ca: KeysetItem) -> Iterator[tuple[str, datetime]]:
    """Yield when the CA bundle of each namespace last changed. Raise TransientError if one still lacks `ca`."""
    for item in api.iter_objects("/api/v1/configmaps", fields=f"metadata.name={ROOT_CA}"):
        namespace = item["metadata"]["namespace"]
        if not contains_ca(item.get("data", {}).get("ca.crt", "").encode(), ca):
            raise TransientError(
                f"ConfigMap {namespace}/{ROOT_CA} does not have CA {ca.id} yet",
                code="rotation-pods",
                hint="check kube-controller-manager, and any admission webhook for ConfigMaps",
            )
        if changed := _get_change_time(api, item):
            yield namespace, changed


def read_secret_changes(api: KubeApi) -> dict[str, datetime]:
    """Return when each token Secret last changed."""
    return {name: time for name, secret in list_token_secrets(api) if (time := _get_change_time(api, secret))}


def read_signer_since(api: KubeApi) -> datetime | None:
    """Return when the last API server started to sign with its key, which a new machine did when it joined."""
    times = [
        node.applied.keys.token_signer_since or datetime.fromisoformat(node.created)
        for node in list_nodes(api)
        if (node.is_control_plane or node.is_api_server) and node.applied and node.applied.keys
    ]
    return max(times, default=None)


def read_controllers(
    api: KubeApi, kinds: Sequence[str] = ("replicasets", "statefulsets", "daemonsets")
) -> dict[str, Controller]:
    """Return the controllers that have other than default requirements, by UID."""
    items = (i for kind in kinds for i in api.iter_objects(f"/apis/apps/v1/{kind}"))
    return {item["metadata"]["uid"]: found for item in items if (found := _parse_controller(item)) != Controller()}


def _parse_controller(item: Document) -> Controller:
    labels = {
        "controller-revision-hash": item.get("status", {}).get("updateRevision"),
        "pod-template-generation": item["metadata"]
        .get("annotations", {})
        .get("deprecated.daemonset.template.generation"),
    }
    holds_updates = item["spec"].get("updateStrategy", {}).get("type") == "OnDelete"
    size = item.get("status", {}).get("desiredNumberScheduled", 0)
    rolling = item["spec"]["updateStrategy"].get("rollingUpdate", {}) if size and not holds_updates else {}
    limit = str(rolling.get("maxUnavailable", 1))
    return Controller(
        # Kubernetes rounds a DaemonSet's percentage up. With maxSurge the limit is 0, but an eviction cannot surge.
        max_unavailable=max(math.ceil(int(limit[:-1]) * size / 100) if limit.endswith("%") else int(limit), 1),
        size=size,
        min_ready=timedelta(seconds=item["spec"].get("minReadySeconds", 0)),
        current_labels={name: value for name, value in labels.items() if value and holds_updates},
    )


def _get_change_time(api: KubeApi, item: Document) -> datetime | None:
    """Return when an object's data last changed, or None if it never did."""
    managers = item["metadata"].get("managedFields", ())
    if not (
        writes := [entry["time"] for entry in managers if "f:data" in entry.get("fieldsV1", {}) and "time" in entry]
    ):
        # Kubernetes tracks no changes of an object that is older than managedFields. A new leader writes the new CA.
        return datetime.fromisoformat(api.get(_CONTROLLER_MANAGER_LEASE)["spec"]["acquireTime"])
    return datetime.fromisoformat(max(writes)) if max(writes) > item["metadata"]["creationTimestamp"] else None
