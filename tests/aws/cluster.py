"""The cluster in the mock region, as an operator sees it from outside.

Tests reach the cluster through the AWS APIs, the load balancer and open ports.
"""

from __future__ import annotations

import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from cryptography import x509

from agents.kube.node_annotations import parse_applied_configuration
from agents.pki.keyset import Keyset
from tests.aws.builtin_installation import BuiltinInstallation
from tests.aws.cloud_controller import CloudController
from tests.aws.installation import BUCKET, CLUSTER, WORKER_GROUP, Installation
from tests.aws.kops_installation import KOPS, KopsInstallation
from tests.aws.kubernetes_api import ApiError, KubernetesApi, is_ready
from tests.aws.region.account import REGION, get_tags
from tests.aws.region.region import Region
from tests.aws.writer import Writer
from tests.kubernetes.cluster_check import ClusterCheck
from tests.kubernetes.write_state_store import write_administrator, write_kubeconfig
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import HarnessError, eventually
from tests.support.etcd_binaries import ROOT
from tests.support.periodic import run_periodically

_KUBELET_PORT = 10250


@contextmanager
def running_cluster(
    executable: Path, kops: type[KopsInstallation] | None = KopsInstallation, *, write_pause: float = 0.5
) -> Iterator[Cluster]:
    """Create the cluster and keep a client writing to it until the block exits.

    If the KOPS environment variable is set, the installation `kops` creates the cluster with the real kops.
    Otherwise, or if `kops` is None, the built-in installation does.
    """
    with Bed("aws") as bed, ExitStack() as stack:
        region = Region(bed)
        installation = (
            kops(bed, region, executable) if kops and KOPS else BuiltinInstallation(bed, region, executable, stack)
        )
        stack.enter_context(region.running())
        s3 = region.client("s3")
        s3.create_bucket(Bucket=BUCKET, CreateBucketConfiguration={"LocationConstraint": REGION})
        s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        installation.create()

        key = f"{CLUSTER}/pki/private/kubernetes-ca/keyset.yaml"
        ca_keyset = Keyset.parse(s3.get_object(Bucket=BUCKET, Key=key)["Body"].read(), where=key)
        write_administrator(bed.directory / "administrator", ca_keyset, datetime.now(UTC))
        address = region.load_balancer_address()
        kubeconfig = bed.directory / "administrator/kubeconfig"
        write_kubeconfig(kubeconfig, address, kubeconfig.parent)
        cluster = Cluster(bed, region, installation, KubernetesApi(address, kubeconfig.parent), kubeconfig, stack)
        if not installation.has_real_addons:
            controller = CloudController(cluster.api, region.account, bed.network)
            stack.enter_context(run_periodically(controller.reconcile, seconds=2))
        stack.enter_context(run_periodically(cluster.writer.write, seconds=write_pause))
        yield cluster


class Cluster:
    def __init__(
        self,
        bed: Bed,
        region: Region,
        installation: Installation,
        api: KubernetesApi,
        kubeconfig: Path,
        stack: ExitStack,
    ) -> None:
        self.region = region
        self.installation = installation
        self.api = api
        self.kubeconfig = kubeconfig
        self.bed = bed
        #: Holds the mocks that a test adds for the rest of the cluster's life.
        self.stack = stack
        self.writer = Writer(api)
        self.check = ClusterCheck(bed, kubeconfig, self.machines, is_kubenet=not installation.has_real_addons)

    def reconnect(self) -> None:
        """Send further requests to the region's current load balancer, with the same credentials."""
        self.api.address = self.region.load_balancer_address()
        write_kubeconfig(self.kubeconfig, self.api.address, self.kubeconfig.parent)

    def instances(self, group_prefix: str = "") -> list[Any]:
        """Return the running instances whose instance group's name starts with the prefix, sorted by group."""
        groups = [
            (get_tags(instance)["kops.k8s.io/instancegroup"], instance) for instance in self.region.account.instances()
        ]
        return [
            instance for group, instance in sorted(groups, key=lambda pair: pair[0]) if group.startswith(group_prefix)
        ]

    def machines(self) -> list[Machine]:
        """Return the machines that are on."""
        return list(self.region.hypervisor.machines.values())

    def add_worker(self) -> str:
        """Grow the workers' group as an autoscaler does, and return the new Node's name once it is Ready."""
        before = self.instances(WORKER_GROUP)
        self.region.client("autoscaling").update_auto_scaling_group(
            AutoScalingGroupName=get_tags(before[0])["aws:autoscaling:groupName"],
            MaxSize=len(before) + 1,
            DesiredCapacity=len(before) + 1,
        )
        (name,) = {item.id for item in self.instances(WORKER_GROUP)} - {item.id for item in before}
        eventually(
            lambda: (node := self.nodes().get(name)) and is_ready(node), within=600, what="the new worker", every=1
        )
        return name

    def cordon(self, node: str, *, unschedulable: bool = True) -> None:
        self.api.request("PATCH", f"/api/v1/nodes/{node}", {"spec": {"unschedulable": unschedulable}})

    def volumes(self, tag: str) -> list[dict[str, Any]]:
        """Return the volumes that have a tag with this key."""
        return list(
            self.region.client("ec2").describe_volumes(Filters=[{"Name": "tag-key", "Values": [tag]}])["Volumes"]
        )

    def nodes(self) -> dict[str, dict[str, Any]]:
        """Return the Node objects by name, or an empty dict while the API is unavailable."""
        with suppress(ApiError):
            return {node["metadata"]["name"]: node for node in self.api.items("/api/v1/nodes")}
        return {}

    def wait_until_healthy(self, *, within: float = 600) -> None:
        """Wait until the cluster is healthy, then validate it and check that it works.

        The Ready nodes must be exactly the running instances, and the client's writes must succeed.
        """

        def is_healthy() -> bool:
            nodes = self.nodes()
            ready = {
                name
                for name, node in nodes.items()
                if is_ready(node) and "InternalIP" in str(node["status"].get("addresses"))
            }
            return (
                ready == set(nodes) == {instance.id for instance in self.instances()}
                and self.writer.count_since(time.time() - 5) >= 3
            )

        eventually(is_healthy, within=within, what="all nodes to be Ready", every=2)
        self.installation.validate()
        self.check.install()
        self.check.assert_works()

    def etcd_manager(self, *words: str, check: bool = False) -> str:
        """Run etcd-manager on the operator's workstation, and return its output."""
        environment = {"KOPS_STATE_STORE": f"s3://{BUCKET}", "KOPS_CLUSTER_NAME": CLUSTER, "PYTHONPATH": str(ROOT)}
        result = self.region.run(ROOT / ".venv/bin/etcd-manager", *words, environment=environment, timeout=900)
        assert result.returncode == 0 or not check, result.stdout + result.stderr
        return result.stdout + result.stderr

    def nodeup(self, *words: str, timeout: float = 600) -> subprocess.CompletedProcess[str]:
        """Run nodeup on the operator's workstation, and print its output."""
        environment = {
            "KOPS_STATE_STORE": f"s3://{BUCKET}",
            "KUBECONFIG": str(self.kubeconfig),
            "PYTHONPATH": str(ROOT),
        }
        result = self.region.run(ROOT / ".venv/bin/nodeup", *words, environment=environment, timeout=timeout)
        print(f"\n$ nodeup {' '.join(words)}\n{result.stdout}{result.stderr}", flush=True)
        return result

    def wait_for_reports(self) -> None:
        """Wait until every node has reported its configuration. A rollout skips the nodes that have not."""
        eventually(
            lambda: (nodes := self.nodes()) and all(map(parse_applied_configuration, nodes.values())),
            within=120,
            what="all nodes to report their configuration",
            every=1,
        )

    def kubelet_certificate(self, instance: Any) -> x509.Certificate | None:
        """Return the certificate that an instance's kubelet serves, or None if it does not listen."""
        with suppress(OSError):
            return x509.load_pem_x509_certificate(
                ssl.get_server_certificate((instance.private_ip, _KUBELET_PORT), timeout=5).encode()
            )
        return None

    def inspect(self, instance: Any, command: str) -> str:
        """Return the output of a read-only command on an instance.

        Only assertions use this; no step may depend on it.
        """
        return self.region.hypervisor.machines[instance.id].run(f"{{ {command}; }} 2>&1", check=False).stdout

    def diagnostics(self) -> str:
        """Return the IAM denials and recent logs of all instances, for debugging a failed test."""
        commands = (
            "tail -n 15 /var/log/cloud-init-output.log",
            "tail -n 30 /var/log/etcd.log",
            "grep -s -m 2 -B 5 -A 40 -E '^(panic|fatal error|F[0-9]{4} )' /var/log/kube-apiserver.log",
            *(
                f"journalctl --no-pager -n 40 -u '{unit}'"
                for unit in ("kops-configuration", "protokube", "etcd-manager@main", "kubelet")
            ),
        )
        parts = [f"denied by IAM: {self.region.account.denied[-10:]}"]
        for instance in self.instances():
            with suppress(KeyError, HarnessError):  # the machine is off
                parts += [
                    f"--- {instance.id}: {command}\n{self.inspect(instance, f'{command} | cut -c -300')}"
                    for command in commands
                ]
        return "\n".join(parts)
