"""Create the cluster that kops creates by default, with the real addons in place of the mocks.

ADDON_IMAGES is a directory with an archive of each image in `ARCHIVES`, as `crane pull` writes it. The cluster differs
from kops' defaults in that it has Karpenter, and that Cilium's L7 proxy is off.

Cilium attaches its programs to the root of the cgroup namespace and to the devices of the network namespace in which it
runs. Each machine has its own of both, and its own copy of the kernel's global sysctls.
"""

from __future__ import annotations

import os
import re
import tarfile
from pathlib import Path

from tests.aws.encrypted_cluster import DISCOVERY_BUCKET
from tests.aws.installation import CLUSTER, INSTANCE_TYPE, WORKER_GROUP
from tests.aws.region.account import REGION
from tests.aws.upstream_installation import UpstreamInstallation
from tests.kubernetes.images import add_all
from tests.kubernetes.kops_site import REGISTRY
from tests.machines.harness.shell import host

ADDON_IMAGES = os.environ.get("ADDON_IMAGES", "")
KARPENTER_GROUP = "karpenter"
#: The archive of each image, by the end of the image's repository.
ARCHIVES = {
    "cilium/cilium": "cilium.tar",
    "cilium/operator": "cilium-operator.tar",
    "coredns/coredns": "coredns.tar",
    "provider-aws/cloud-controller-manager": "cloud-controller-manager.tar",
    "provider-aws/aws-ebs-csi-driver": "aws-ebs-csi-driver.tar",
    "sig-storage/csi-attacher": "csi-attacher.tar",
    "sig-storage/csi-node-driver-registrar": "csi-node-driver-registrar.tar",
    "sig-storage/csi-provisioner": "csi-provisioner.tar",
    "sig-storage/csi-resizer": "csi-resizer.tar",
    "sig-storage/livenessprobe": "livenessprobe.tar",
    "karpenter/controller": "karpenter.tar",
}


class DefaultStack(UpstreamInstallation):
    """One control-plane node, one worker of an autoscaling group and one of Karpenter, all with upstream's agents."""

    has_real_addons = True

    def create(self) -> None:
        self.create_spec(workers=1, networking="cilium", version=self.kubernetes_versions[1])
        location = {"LocationConstraint": REGION}
        self._region.client("s3").create_bucket(Bucket=DISCOVERY_BUCKET, CreateBucketConfiguration=location)
        with self.editing("cluster") as spec:
            spec["networking"]["cilium"]["enableL7Proxy"] = False
            spec["containerd"]["registryMirrors"]["quay.io"] = [f"http://{REGISTRY}"]
            # Karpenter requires that addons have their own roles.
            spec["karpenter"] = {"enabled": True}
            spec["iam"]["useServiceAccountExternalPermissions"] = True
            spec["serviceAccountIssuerDiscovery"] = {
                "discoveryStore": f"s3://{DISCOVERY_BUCKET}/{CLUSTER}",
                "enableAWSOIDCProvider": True,
            }
        self.copy_group(WORKER_GROUP, KARPENTER_GROUP, manager="Karpenter", machineType=INSTANCE_TYPE, maxSize=3)
        self.update()

    def _push_original(self, reference: str) -> str:
        """Put the real image into the mirror if there is one, with one more layer for the region's CA."""
        archive = ARCHIVES.get(reference.partition("/")[2].partition(":")[0])
        if archive is None:
            return super()._push_original(reference)
        name = re.sub(r"^[^/]+", REGISTRY, reference)
        layer = self._bed.directory / "ca.tar"
        with tarfile.open(layer, "w") as file:
            add_all(file, {"etc/ssl/certs/ca-certificates.crt": self._region.ca_file})
        host(self._crane, "push", Path(ADDON_IMAGES) / archive, name, "--insecure", timeout=600)
        host(self._crane, "mutate", name, "--append", layer, "--insecure", timeout=600)
        return name
