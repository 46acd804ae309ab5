"""A cluster of five machines with everything that a key rotation has to take care of."""

from __future__ import annotations

import json

from tests.aws.cluster import Cluster
from tests.aws.installation import CLUSTER, WORKER_GROUP
from tests.aws.kops_installation import KopsInstallation
from tests.aws.region.account import REGION
from tests.aws.workstation import Workstation
from tests.support.kube_api_server import write_encryption_config

DISCOVERY_BUCKET = "kops-discovery"
CLIENT_IMAGE = "registry.k8s.io/api-client:1"


class EncryptedInstallation(KopsInstallation):
    """Three control-plane nodes and two workers, with encryption at rest and a published JWKS."""

    #: The version under which kops' images are first published, if a test upgrades kops.
    first_version = ""

    def create(self) -> None:
        self.use_release(self.first_version or self.version)
        self.create_spec(workers=2)
        location = {"LocationConstraint": REGION}
        self._region.client("s3").create_bucket(Bucket=DISCOVERY_BUCKET, CreateBucketConfiguration=location)
        with self.editing("cluster") as spec:
            spec["encryptionConfig"] = True
            spec["serviceAccountIssuerDiscovery"] = {"discoveryStore": f"s3://{DISCOVERY_BUCKET}/{CLUSTER}"}
        with self.editing("instancegroup", WORKER_GROUP) as spec:
            spec |= {"maxSize": 4, "rollingUpdate": {"maxUnavailable": 2}}
        path = write_encryption_config(self._bed.directory / "encryption.json", b"a")
        self.kops("create", "secret", "encryptionconfig", f"--filename={path}")
        self._push(CLIENT_IMAGE)
        self.grow_control_plane()


def prepare(cluster: Cluster) -> Workstation:
    """Wait for the cluster, and start two pods that are ready only while they can call the API."""
    cluster.wait_until_healthy(within=900)
    cluster.wait_for_reports()
    workstation = Workstation(cluster, cluster.installation)
    labels = {"app": "client"}
    probe = {"httpGet": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 2, "failureThreshold": 10}
    container = {"name": "client", "image": CLIENT_IMAGE, "command": ["/api-client"], "readinessProbe": probe}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    spec = {"replicas": 2, "selector": {"matchLabels": labels}, "template": template}
    cluster.api.request(
        "POST", "/apis/apps/v1/namespaces/default/deployments", {"metadata": {"name": "client"}, "spec": spec}
    )
    workstation.run("kubectl", "create", "pdb", "client", "--selector=app=client", "--min-available=1")
    assert_pods_reach_api(workstation)
    return workstation


def assert_pods_reach_api(workstation: Workstation) -> None:
    workstation.run("kubectl", "rollout", "status", "deployment/client", "--timeout=2m")


def list_boots(cluster: Cluster) -> dict[str, str]:
    return {name: node["status"]["nodeInfo"]["bootID"] for name, node in cluster.nodes().items()}


def list_keys(workstation: Workstation) -> set[str]:
    """Return the trusted keys. No rotation may be in progress."""
    items = json.loads(workstation.run("nodeup", "rotate", "--json"))["items"]
    return {item["id"] for item in items if item["state"] != "retired"}
