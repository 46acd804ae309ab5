"""Restore a cluster that has changed since its backup, and undo the restore. No step logs in to a machine."""

from __future__ import annotations

import re
import time
from concurrent.futures import ThreadPoolExecutor

from tests.aws.cluster import Cluster
from tests.aws.database import Database
from tests.aws.installation import CLUSTER, WORKER_GROUP
from tests.aws.karpenter import Karpenter
from tests.aws.restore_invariants import enforce_invariants
from tests.aws.workstation import Workstation
from tests.kubernetes.cluster_check import APPS, CORE, request_service
from tests.machines.harness.shell import eventually
from tests.support.periodic import run_periodically

#: The time from the start of the command until the cluster must work.
LIMIT_SECONDS = 60
_BACKUP_NAME = r"\d{4}-\d\d-\d\dT[\d:]+Z-\d+"
_NODES = "/api/v1/nodes"


class RestoreScenario:
    """An application with a Deployment, an owned claim, a database on an EBS volume, and Karpenter's machines."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._worker = cluster.instances(WORKER_GROUP)[0].id
        self._karpenter = Karpenter(cluster)
        #: The NodeClaim of Karpenter's only machine.
        self._node_claim = ""
        self.database = Database(cluster)

    def install(self) -> None:
        """Start the application, with the database on the first worker."""
        cluster = self._cluster
        self._karpenter.install()
        cluster.stack.enter_context(run_periodically(self._karpenter.reconcile, seconds=1))
        self._node_claim = self._karpenter.create_claim()
        self.database.install(self._worker)
        cluster.check.add_server("deployments", "web", replicas=2)
        uid = cluster.api.request("POST", f"{CORE}/configmaps", {"metadata": {"name": "owner"}})["metadata"]["uid"]
        owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid}
        cluster.check.add_claim("owned", ownerReferences=[owner])
        self._karpenter.wait_for_node(self._node_claim)
        cluster.check.assert_works()

    def restore_and_undo(self, workstation: Workstation, *, limit_seconds: float = LIMIT_SECONDS) -> None:
        """Back up, change the application and the machines, restore, and undo the restore."""
        cluster = self._cluster
        claims = cluster.check.claims
        backup = take_backup(cluster)
        roll_deployment(cluster, "2")
        cluster.api.request("DELETE", f"{CORE}/configmaps/owner")
        owned = claims.pop("owned")
        self._change_machines()
        cluster.check.assert_works()
        assert _list_claims(cluster) == set(claims)

        with enforce_invariants(cluster, self.database):
            claims["owned"] = owned
            undo = restore(workstation, backup, limit_seconds=limit_seconds)
            assert list_web_versions(cluster) == {None}

            del claims["owned"]
            restore(workstation, undo, "--again", limit_seconds=limit_seconds)
            assert list_web_versions(cluster) == {"2"}
            assert _list_claims(cluster) == set(claims)

    def scale_down(self, workstation: Workstation) -> None:
        """Let Karpenter remove its machine. The drain moves the database and its disk once more."""
        node = self._karpenter.wait_for_node(self._node_claim)
        self._cluster.cordon(self._worker, unschedulable=False)
        self._karpenter.delete_claim(self._node_claim)
        self._karpenter.wait_until_deleted(self._node_claim)
        # The pod garbage collector would take up to a minute.
        selector = f"--field-selector=spec.nodeName={node}"
        workstation.run("kubectl", "delete", "pods", "--all-namespaces", selector, "--force", "--ignore-not-found")

    def _change_machines(self) -> None:
        """Replace Karpenter's machine, move the database to the new one, and edit the Nodes of both workers."""
        old = self._node_claim
        self._node_claim = self._karpenter.create_claim()
        self._karpenter.delete_claim(old)
        node = self._karpenter.wait_for_node(self._node_claim)
        self._karpenter.wait_until_deleted(old)
        self.database.move(node)
        for name in (self._worker, node):
            self._cluster.api.request("PATCH", f"{_NODES}/{name}", {"metadata": {"labels": {"team": "a"}}})
        taint = {"key": "example.com/database", "effect": "PreferNoSchedule"}
        self._cluster.api.request("PATCH", f"{_NODES}/{node}", {"spec": {"taints": [taint]}})
        self._cluster.cordon(self._worker)


def roll_deployment(cluster: Cluster, version: str) -> None:
    template = {"metadata": {"labels": {"version": version}}}
    cluster.api.request("PATCH", f"{APPS}/deployments/web", {"spec": {"template": template}})


def take_backup(cluster: Cluster) -> str:
    return re.findall(_BACKUP_NAME, cluster.etcd_manager("backup-now", "main", check=True))[-1]


def restore(workstation: Workstation, backup: str, *options: str, limit_seconds: float = LIMIT_SECONDS) -> str:
    """Restore a backup, require a working cluster within the limit, and return the backup that undoes the restore."""
    cluster = workstation.cluster
    address = cluster.api.request("GET", f"{CORE}/services/web")["spec"]["clusterIP"]
    marker = cluster.api.request("POST", f"{CORE}/configmaps", {"metadata": {"generateName": "discarded-"}})
    words = (
        "etcd-manager",
        "restore-backup",
        "main",
        backup,
        "--discard-newer",
        *options,
        "--yes",
        "--cluster",
        CLUSTER,
    )
    started = time.monotonic()
    failures = []

    def elapsed() -> float:
        return time.monotonic() - started

    def probe() -> None:
        if not all(request_service(machine, address, 4) for machine in cluster.machines()):
            failures.append(elapsed())

    def is_restored() -> bool:
        return (command.done() and bool(command.result())) or cluster.api.is_missing(
            f"{CORE}/configmaps/{marker['metadata']['name']}"
        )

    with ThreadPoolExecutor() as pool, run_periodically(probe, seconds=1):
        command = pool.submit(workstation.run, *words)
        eventually(is_restored, within=limit_seconds, what="the restored data", every=1)
        restored = elapsed()
        # The check continues after the limit, so that a failure shows whether the cluster is slow or broken.
        works = cluster.check.assert_works(within=limit_seconds + 60 - elapsed()) - started
    outage = f"failed from {failures[0]:.0f} and served again after {failures[-1]:.0f}" if failures else "never failed"
    print(f"seconds after the command: data restored {restored:.0f}, application {outage}, check passed {works:.0f}")
    assert works <= limit_seconds
    cluster.writer.forget_lost_writes()
    return re.findall(rf"restore-backup .*?({_BACKUP_NAME})", command.result())[-1]


def list_web_versions(cluster: Cluster) -> set[str | None]:
    pods = cluster.api.items(f"{CORE}/pods?labelSelector=app%3Dweb")
    return {pod["metadata"]["labels"].get("version") for pod in pods if "deletionTimestamp" not in pod["metadata"]}


def _list_claims(cluster: Cluster) -> set[str]:
    return {claim["metadata"]["name"] for claim in cluster.api.items(f"{CORE}/persistentvolumeclaims")}
