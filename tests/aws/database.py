"""A StatefulSet with one pod that stores records on an EBS volume, and a client that remembers its records."""

from __future__ import annotations

import itertools
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.aws.cluster import Cluster
from tests.aws.ebs_driver import DRIVER, ZONE_LABEL
from tests.aws.installation import CLUSTER, VOLUME_GIB, ZONES
from tests.aws.kubernetes_api import ApiError, is_ready
from tests.aws.storage import start_ebs_driver
from tests.kubernetes.addons import CONTAINER
from tests.kubernetes.cluster_check import CORE, NAMESPACE, run_curl
from tests.machines.harness.shell import eventually

_NAME = "database"
_POD = f"{CORE}/pods/{_NAME}-0"


class Database:
    """After `install`, the cluster's check also requires that the pod has its disk and all acknowledged records."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._ec2 = cluster.region.client("ec2")
        # kops allows the EBS driver to attach only volumes with this tag.
        tags = [{"ResourceType": "volume", "Tags": [{"Key": "KubernetesCluster", "Value": CLUSTER}]}]
        volume = self._ec2.create_volume(AvailabilityZone=ZONES[0], Size=VOLUME_GIB, TagSpecifications=tags)
        self._volume = volume["VolumeId"]
        #: The argument of the pod's process. The volume's ID tells it from the processes of other tests.
        self._file = f"/data/{self._volume}"
        self._address = ""
        self._numbers = itertools.count()
        self._acknowledged: set[str] = set()

    def install(self, node: str) -> None:
        """Run the EBS driver for the rest of the cluster's life, and start the pod on a node."""
        start_ebs_driver(self._cluster)
        check = self._cluster.check
        zone = {"matchExpressions": [{"key": ZONE_LABEL, "operator": "In", "values": [ZONES[0]]}]}
        source = {
            "csi": {"driver": DRIVER, "volumeHandle": self._volume, "fsType": "ext4"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [zone]}},
        }
        claim = f"disk-{_NAME}-0"
        check.add_claim(claim, source)
        template = {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": f"{NAMESPACE}-{claim}",
            "resources": {"requests": {"storage": f"{VOLUME_GIB}Gi"}},
        }
        container = {**CONTAINER, "args": [self._file], "volumeMounts": [{"name": "disk", "mountPath": "/data"}]}
        with self._scheduling_only_on(node):
            check.add_server(
                "statefulsets",
                _NAME,
                {"containers": [container], "terminationGracePeriodSeconds": 10},
                serviceName=_NAME,
                volumeClaimTemplates=[{"metadata": {"name": "disk"}, "spec": template}],
            )
        self._address = self._cluster.api.get(f"{CORE}/services/{_NAME}")["spec"]["clusterIP"]
        check.conditions.append(self._find_problems)

    def move(self, node: str) -> None:
        """Replace the pod with one on this node, which may be the same. The StatefulSet does not change."""
        api = self._cluster.api
        with self._scheduling_only_on(node):
            pods = f"{CORE}/pods?labelSelector=app%3D{_NAME}"
            uid = api.request("DELETE", _POD)["metadata"]["uid"]
            eventually(
                lambda: all(pod["metadata"]["uid"] != uid for pod in api.items(pods)),
                within=120,
                what="the database to stop",
                every=0.5,
            )

    def write(self) -> bool:
        """Store a new record through the Service, and return True if the pod has acknowledged it."""
        record = f"record-{next(self._numbers)}"
        if self._request("--data", record).returncode:
            return False
        self._acknowledged.add(record)
        return True

    def count_processes(self) -> int:
        """Return the number of copies that run now. The machines' processes are also processes of the host."""
        count = 0
        for path in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # The process has exited.
                count += (path / "cmdline").read_bytes() == f"/hello\0{self._file}\0".encode()
        return count

    @contextmanager
    def _scheduling_only_on(self, node: str) -> Iterator[None]:
        """Cordon the other nodes during the block, and until the pod is assigned to this node."""
        others = [name for name, item in self._cluster.nodes().items() if name != node and is_ready(item)]
        for name in others:
            self._cluster.cordon(name)
        yield
        eventually(lambda: self._find_node() == node, within=120, what=f"the database to move to {node}", every=0.5)
        for name in others:
            self._cluster.cordon(name, unschedulable=False)

    def _find_node(self) -> str:
        with suppress(ApiError):
            return self._cluster.api.get(_POD)["spec"].get("nodeName", "")
        return ""

    def _find_problems(self) -> Iterator[str]:
        node = self._find_node()
        (volume,) = self._ec2.describe_volumes(VolumeIds=[self._volume])["Volumes"]
        holders = [item["InstanceId"] for item in volume.get("Attachments", ()) if item["State"] == "attached"]
        if holders != [node]:
            yield f"the database's pod is on {node or 'no node'}, but EC2 has attached its disk to {holders}"
        elif not self.write():
            yield "the database does not accept writes"
        elif missing := set(self._acknowledged) - set(self._request().stdout.split()):
            yield f"the database does not return {len(missing)} acknowledged records"

    def _request(self, *options: str) -> subprocess.CompletedProcess[str]:
        return run_curl(self._cluster.machines()[0], *options, f"http://{self._address}/records")
