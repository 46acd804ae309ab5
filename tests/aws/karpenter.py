"""A mock of Karpenter, which launches a machine for each NodeClaim and terminates its machines that have none.

The test decides when to create or delete a NodeClaim. Machines use the launch template of the workers' group. The mock
collects garbage in every pass, so it acts on any state that the API serves while it leads. Drift,
consolidation and the registration timeout are not simulated.

Sources, under pkg/controllers: nodeclaim/lifecycle, nodeclaim/garbagecollection and node/termination of
kubernetes-sigs/karpenter, and nodeclaim/garbagecollection of aws/karpenter-provider-aws.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from agents.kube.api import Document
from tests.aws.attacher import ATTACHMENTS
from tests.aws.cluster import Cluster
from tests.aws.election import Election
from tests.aws.installation import CLUSTER, INSTANCE_TYPE, WORKER_GROUP
from tests.aws.kubernetes_api import ApiError, is_ready
from tests.aws.region.account import get_tags
from tests.machines.harness.shell import eventually

_CLAIMS = "/apis/karpenter.sh/v1/nodeclaims"
_POOLS = "/apis/karpenter.sh/v1/nodepools"
_CLASSES = "/apis/karpenter.k8s.aws/v1/ec2nodeclasses"
_NODES = "/api/v1/nodes"
_FINALIZER = "karpenter.sh/termination"
_DISRUPTED = {"key": "karpenter.sh/disrupted", "effect": "NoSchedule"}
_LABELS = {"karpenter.sh/nodepool": "default", "karpenter.k8s.aws/ec2nodeclass": "default"}
_TAGS = {**_LABELS, "eks:eks-cluster-name": CLUSTER}
_CLAIM_SPEC = {
    "nodeClassRef": {"group": "karpenter.k8s.aws", "kind": "EC2NodeClass", "name": "default"},
    "requirements": [{"key": "node.kubernetes.io/instance-type", "operator": "In", "values": [INSTANCE_TYPE]}],
}
#: The garbage collector spares younger instances.
_MIN_AGE_SECONDS = 30


class Karpenter:
    """The controller and its operator's actions. The test calls `install` once, and then `reconcile` in a loop."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._api = cluster.api
        self._ec2 = cluster.region.client("ec2")
        #: The instance of each NodeClaim by its UID, so that a failed status update launches no second one.
        self._launched: dict[str, Any] = {}
        self._launch_times: dict[str, float] = {}
        self._election = Election()

    def install(self) -> None:
        """Create the custom resources and one NodePool."""
        for path, kind in ((_CLAIMS, "NodeClaim"), (_POOLS, "NodePool"), (_CLASSES, "EC2NodeClass")):
            self._api.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", _define(path, kind))
        paths = (_CLAIMS, _POOLS, _CLASSES)
        eventually(lambda: not any(map(self._api.is_missing, paths)), within=60, what="Karpenter's resources")
        metadata = {"name": "default"}
        node_class = {"apiVersion": "karpenter.k8s.aws/v1", "kind": "EC2NodeClass", "metadata": metadata}
        self._api.request("POST", _CLASSES, node_class)
        pool = {"apiVersion": "karpenter.sh/v1", "kind": "NodePool", "metadata": metadata}
        self._api.request("POST", _POOLS, {**pool, "spec": {"template": {"spec": _CLAIM_SPEC}}})

    def create_claim(self) -> str:
        """Request a machine as the provisioner does, and return the name of the NodeClaim."""
        owner = _refer_to(self._api.get(f"{_POOLS}/default"))
        metadata = {"generateName": "default-", "labels": _LABELS, "ownerReferences": [owner]}
        claim = {"apiVersion": "karpenter.sh/v1", "kind": "NodeClaim", "metadata": metadata, "spec": _CLAIM_SPEC}
        return self._api.request("POST", _CLAIMS, claim)["metadata"]["name"]

    def wait_for_node(self, claim: str) -> str:
        """Wait until the machine of a NodeClaim is ready, and return the name of its Node."""
        path = f"{_CLAIMS}/{claim}"
        eventually(lambda: _has(self._api.get(path), "Ready"), within=600, what=f"NodeClaim {claim}", every=1)
        return self._api.get(path)["status"]["nodeName"]

    def delete_claim(self, claim: str) -> None:
        """Start to drain and terminate a machine, as consolidation does."""
        self._api.request("DELETE", f"{_CLAIMS}/{claim}")

    def wait_until_deleted(self, claim: str) -> None:
        path = f"{_CLAIMS}/{claim}"
        eventually(lambda: self._api.is_missing(path), within=240, what=f"NodeClaim {claim} to disappear", every=1)

    def reconcile(self) -> None:
        with suppress(ApiError):  # The next pass retries.
            instances = {
                _format_provider_id(instance): instance
                for instance in self._cluster.instances()
                if get_tags(instance).items() >= _TAGS.items()
            }
            claims = self._api.items(_CLAIMS)
            if not self._election.renew():
                return
            nodes = {node["spec"].get("providerID"): node for node in self._api.items(_NODES)}
            by_provider_id = {_get_provider_id(claim): claim for claim in claims}
            for provider_id in instances.keys() - by_provider_id.keys():
                self._collect_instance(instances[provider_id], nodes.get(provider_id))
            for claim in claims:
                provider_id = _get_provider_id(claim)
                with suppress(ApiError):
                    self._reconcile_claim(claim, nodes.get(provider_id), instances.get(provider_id))
            for provider_id, node in nodes.items():
                if _is_deleted(node) and _FINALIZER in node["metadata"].get("finalizers", ()):
                    self._finalize_node(node, by_provider_id.get(provider_id), instances.get(provider_id))

    def _collect_instance(self, instance: Any, node: Document | None) -> None:
        """Terminate an instance that has no NodeClaim, without a drain."""
        if time.monotonic() - self._launch_times[instance.id] > _MIN_AGE_SECONDS:
            self._terminate(instance, "it has no NodeClaim")
            if node:
                self._delete(_NODES, node)

    def _reconcile_claim(self, claim: Document, node: Document | None, instance: Any) -> None:
        if _is_deleted(claim):
            self._finalize_claim(claim, node, instance)
        elif not _has(claim, "Launched"):
            self._launch(claim)
        elif not _has(claim, "Registered"):
            if node:
                self._register(claim, node)
        elif not node or not is_ready(node):
            if not instance:
                self._delete(_CLAIMS, claim)
        elif not _has(claim, "Initialized"):
            self._patch(_NODES, node, metadata={"labels": {"karpenter.sh/initialized": "true"}})
            self._set_status(claim, ("Initialized", "Ready"))

    def _launch(self, claim: Document) -> None:
        self._patch(_CLAIMS, claim, metadata={"finalizers": [_FINALIZER]})
        uid = claim["metadata"]["uid"]
        if uid not in self._launched:
            self._launched[uid] = self._run_instance()
        self._set_status(claim, ("Launched",), providerID=_format_provider_id(self._launched[uid]))

    def _run_instance(self) -> Any:
        worker = self._cluster.instances(WORKER_GROUP)[0]
        (launched,) = self._ec2.run_instances(
            LaunchTemplate={"LaunchTemplateId": get_tags(worker)["aws:ec2launchtemplate:id"], "Version": "$Latest"},
            SubnetId=worker.subnet_id,
            MinCount=1,
            MaxCount=1,
            TagSpecifications=[
                {"ResourceType": "instance", "Tags": [{"Key": key, "Value": value} for key, value in _TAGS.items()]}
            ],
        )["Instances"]
        self._launch_times[launched["InstanceId"]] = time.monotonic()
        return next(instance for instance in self._cluster.instances() if instance.id == launched["InstanceId"])

    def _register(self, claim: Document, node: Document) -> None:
        labels = {**claim["metadata"]["labels"], "karpenter.sh/registered": "true"}
        metadata = {"labels": labels, "finalizers": [_FINALIZER], "ownerReferences": [_refer_to(claim)]}
        self._patch(_NODES, node, metadata=metadata)
        self._set_status(claim, ("Registered",), nodeName=node["metadata"]["name"])

    def _finalize_claim(self, claim: Document, node: Document | None, instance: Any) -> None:
        if node and _has(claim, "Registered"):
            self._delete(_NODES, node)
        elif instance:
            self._terminate(instance, "its NodeClaim was deleted")
        else:
            self._remove_finalizer(_CLAIMS, claim)

    def _finalize_node(self, node: Document, claim: Document | None, instance: Any) -> None:
        if claim:
            self._delete(_CLAIMS, claim)
        is_gone = not instance and not is_ready(node)
        if not is_gone and not self._drain(node):
            return
        if claim and instance:
            self._terminate(instance, "its Node was deleted and drained")
        else:
            self._remove_finalizer(_NODES, node)

    def _drain(self, node: Document) -> bool:
        """Taint a node and evict its pods. Return True once the pods and their VolumeAttachments are gone."""
        name = node["metadata"]["name"]
        taints = node["spec"].get("taints", [])
        if _DISRUPTED not in taints:
            self._patch(_NODES, node, spec={"taints": [*taints, _DISRUPTED]})
            return False
        pods = list(filter(_is_drainable, self._api.items(f"/api/v1/pods?fieldSelector=spec.nodeName%3D{name}")))
        for pod in pods:
            if not _is_deleted(pod):
                metadata = {key: pod["metadata"][key] for key in ("namespace", "name")}
                path = "/api/v1/namespaces/{namespace}/pods/{name}/eviction".format(**metadata)
                self._api.request("POST", path, {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata})
        return not pods and all(item["spec"]["nodeName"] != name for item in self._api.items(ATTACHMENTS))

    def _terminate(self, instance: Any, reason: str) -> None:
        print(f"Karpenter terminates {instance.id}, because {reason}", flush=True)
        self._ec2.terminate_instances(InstanceIds=[instance.id])

    def _set_status(self, claim: Document, conditions: Iterable[str], **fields: str) -> None:
        now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
        added = [{"type": name, "status": "True", "reason": name, "lastTransitionTime": now} for name in conditions]
        status = {**fields, "conditions": [*claim.get("status", {}).get("conditions", ()), *added]}
        self._api.request("PATCH", f"{_CLAIMS}/{claim['metadata']['name']}/status", {"status": status})

    def _remove_finalizer(self, collection: str, document: Document) -> None:
        finalizers = [name for name in document["metadata"].get("finalizers", ()) if name != _FINALIZER]
        self._patch(collection, document, metadata={"finalizers": finalizers})

    def _patch(self, collection: str, document: Document, **sections: Mapping[str, object]) -> None:
        """Change an object, unless it has changed since it was read."""
        metadata = {**sections.get("metadata", {}), "resourceVersion": document["metadata"]["resourceVersion"]}
        self._api.request("PATCH", f"{collection}/{document['metadata']['name']}", {**sections, "metadata": metadata})

    def _delete(self, collection: str, document: Document) -> None:
        if not _is_deleted(document):
            self._api.request("DELETE", f"{collection}/{document['metadata']['name']}")


def _define(path: str, kind: str) -> Document:
    """Return a CustomResourceDefinition that accepts any fields."""
    group, version, plural = path.removeprefix("/apis/").split("/")
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    served = {"name": version, "served": True, "storage": True, "schema": schema, "subresources": {"status": {}}}
    spec = {"group": group, "scope": "Cluster", "names": {"kind": kind, "plural": plural}, "versions": [served]}
    return {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}


def _refer_to(owner: Document) -> Document:
    identity = {key: owner["metadata"][key] for key in ("name", "uid")}
    return {"apiVersion": owner["apiVersion"], "kind": owner["kind"], **identity, "blockOwnerDeletion": True}


def _format_provider_id(instance: Any) -> str:
    return f"aws:///{instance.availability_zone}/{instance.id}"


def _get_provider_id(claim: Document) -> str:
    return claim.get("status", {}).get("providerID", "")


def _has(claim: Document, condition: str) -> bool:
    return any(item["type"] == condition for item in claim.get("status", {}).get("conditions", ()))


def _is_deleted(document: Document) -> bool:
    return "deletionTimestamp" in document["metadata"]


def _is_drainable(pod: Document) -> bool:
    """Return False for a static pod, and for a pod that tolerates the taint of the drain."""
    is_static = any(owner["kind"] == "Node" for owner in pod["metadata"].get("ownerReferences", ()))
    return not is_static and not any(
        toleration.get("key", _DISRUPTED["key"]) == _DISRUPTED["key"]
        and toleration.get("effect", _DISRUPTED["effect"]) == _DISRUPTED["effect"]
        for toleration in pod["spec"].get("tolerations", ())
    )
