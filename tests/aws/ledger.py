"""A StatefulSet in its own namespace, which stores records on a disk of kops' default StorageClass."""

from __future__ import annotations

import itertools
import json
import subprocess
from contextlib import suppress
from pathlib import Path

from tests.aws.kubernetes_api import ApiError
from tests.aws.provisioner import CLASSES, DRIVER, VOLUMES
from tests.aws.storage import start_ebs_driver
from tests.aws.workstation import Workstation
from tests.kubernetes.addons import CONTAINER
from tests.kubernetes.cluster_check import run_curl
from tests.machines.harness.shell import eventually

STORAGE_CLASS = "kops-csi-1-21"

#: From the addon storage-aws.addons.k8s.io of kops.
_CLASS = {
    "metadata": {"name": STORAGE_CLASS, "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": DRIVER,
    "parameters": {"type": "gp3", "encrypted": "true"},
    "allowVolumeExpansion": True,
    "volumeBindingMode": "WaitForFirstConsumer",
}
_CORE = "/api/v1/namespaces/ledger"
_METADATA = {"name": "db", "namespace": "ledger"}
_LABELS = {"app": "db"}
_CONTAINER = {**CONTAINER, "args": ["/data/records"], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
_CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
_OBJECTS = [
    {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ledger"}},
    {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": _METADATA,
        "spec": {"selector": _LABELS, "ports": [{"port": 80, "targetPort": 8080}]},
    },
    {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": _METADATA,
        "spec": {
            "serviceName": "db",
            "selector": {"matchLabels": _LABELS},
            "template": {
                "metadata": {"labels": _LABELS},
                "spec": {"containers": [_CONTAINER], "terminationGracePeriodSeconds": 1},
            },
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": _CLAIM}],
        },
    },
]


class Ledger:
    """The application, and a client that remembers its acknowledged records."""

    def __init__(self, workstation: Workstation, directory: Path) -> None:
        self._workstation = workstation
        self._cluster = workstation.cluster
        self._manifest = directory / "ledger.json"
        self._manifest.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": _OBJECTS}))
        self._numbers = itertools.count()
        self._acknowledged: list[str] = []
        start_ebs_driver(self._cluster)
        if self._cluster.api.is_missing(f"{CLASSES}/{STORAGE_CLASS}"):
            self._cluster.api.request("POST", CLASSES, _CLASS)

    def deploy(self) -> None:
        self._workstation.run("kubectl", "apply", f"--filename={self._manifest}")

    def delete(self) -> None:
        self._workstation.run("kubectl", "delete", "namespace", "ledger", "--timeout=3m")

    def get_volume(self) -> dict:
        name = self._cluster.api.get(f"{_CORE}/persistentvolumeclaims/data-db-0")["spec"]["volumeName"]
        return self._cluster.api.get(f"{VOLUMES}/{name}")

    def assert_serves_all_records(self) -> None:
        """Write three more records, and then read all of them."""
        wanted = len(self._acknowledged) + 3
        eventually(lambda: self._write() >= wanted, within=300, what="the ledger to accept writes", every=0.5)
        assert set(self._acknowledged) <= set(self._request().stdout.split())

    def _write(self) -> int:
        record = f"record-{next(self._numbers)}"
        with suppress(ApiError):
            if not self._request("--data", record).returncode:
                self._acknowledged.append(record)
        return len(self._acknowledged)

    def _request(self, *options: str) -> subprocess.CompletedProcess[str]:
        address = self._cluster.api.get(f"{_CORE}/services/db")["spec"]["clusterIP"]
        return run_curl(self._cluster.machines()[0], *options, f"http://{address}/records")
