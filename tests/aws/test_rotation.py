"""`nodeup rotate` on a cluster that the real kops manages on mock AWS (docs/design/testing.md).

The tests are steps that build on each other. A client writes to the API throughout, and no machine is replaced.
"""

from __future__ import annotations

import base64
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from tests.aws.cluster import Cluster, running_cluster
from tests.aws.installation import CLUSTER
from tests.aws.kops_installation import KOPS, KopsInstallation
from tests.aws.test_rollouts import assert_healthy
from tests.kubernetes.programs import kubernetes_programs
from tests.support.etcd_binaries import ROOT, etcd_binaries
from tests.support.kube_api_server import write_encryption_config

pytestmark = [
    pytest.mark.machine,
    pytest.mark.slow,
    pytest.mark.timeout(3000),
    pytest.mark.skipif(not KOPS, reason="needs the real kops: set KOPS and KOPS_PROGRAMS (docs/design/testing.md)"),
]

YES = ("--yes", "--cluster", CLUSTER)
#: moto does not return every attribute that kops sets, so kops lists changes after every update.
QUICKLY = (*YES, "--soak", "0", "--accept-kops-changes")
SECRETS = "/api/v1/namespaces/default/secrets"
PASSWORD = {"password": base64.b64encode(b"hunter2").decode()}


class EncryptedInstallation(KopsInstallation):
    """One control-plane node, or three if ROTATION_CONTROL_PLANES is 3, and one worker."""

    def create(self) -> None:
        self.use_release(self.version)
        self.create_spec(workers=1)
        with self.editing("cluster") as spec:
            spec["encryptionConfig"] = True
        path = write_encryption_config(self._bed.directory / "encryption.json", b"a")
        self.kops("create", "secret", "encryptionconfig", f"--filename={path}")
        if os.environ.get("ROTATION_CONTROL_PLANES") == "3":
            self.grow_control_plane()
        else:
            self.update()


@dataclass
class Workstation:
    cluster: Cluster
    kops: KopsInstallation

    def start(self, program: str, *words: object) -> subprocess.Popen[str]:
        print(f"\n$ {program} {' '.join(map(str, words))}", flush=True)
        environment = {
            **self.kops.environment,
            "KUBECONFIG": str(self.cluster.kubeconfig),
            "PYTHONPATH": str(ROOT),
            "PATH": f"{self.kops.program.parent}:{kubernetes_programs()}:{etcd_binaries()}:{os.environ['PATH']}",
        }
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return self.cluster.region.start(ROOT / ".venv/bin" / program, *words, environment=environment, **streams)

    def run(self, program: str, *words: object, expected: int = ExitCode.OK, kill_at: str = "") -> str:
        """Run a command to its end, or until it prints `kill_at`, and return its output."""
        started, lines = time.time(), []
        with self.start(program, *words) as process:
            for line in process.stdout:
                print(f"{time.time() - started:4.0f} {line}", end="", flush=True)
                lines.append(line)
                if kill_at and kill_at in line:
                    process.kill()
        print(f"longest time without a write: {self.cluster.writer.longest_gap(started):.1f} s")
        assert process.returncode == (-signal.SIGKILL if kill_at else expected)
        return "".join(lines)


@pytest.fixture(scope="module")
def workstation(executable: Path) -> Iterator[Workstation]:
    with running_cluster(executable, EncryptedInstallation) as cluster:
        cluster.wait_until_healthy(within=900)
        cluster.wait_for_reports()
        boots = list_boots(cluster)
        yield Workstation(cluster, cluster.installation)
        assert list_boots(cluster) == boots


def list_boots(cluster: Cluster) -> dict[str, str]:
    return {name: node["status"]["nodeInfo"]["bootID"] for name, node in cluster.nodes().items()}


def test_encryption_key_is_replaced_after_an_interruption_and_history_stays_readable(workstation: Workstation) -> None:
    cluster, run = workstation.cluster, workstation.run
    for name in ("kept", "deleted"):
        cluster.api.request("POST", SECRETS, {"metadata": {"name": name}, "data": PASSWORD})
    run("etcd-manager", "backup-now")
    (old_backup,) = run("etcd-manager", "verify-backup", "--encrypted-with").splitlines()[-1].split()[:1]
    cluster.api.request("DELETE", f"{SECRETS}/deleted")
    run("nodeup", "rotate")
    run("nodeup", "rotate", "encryption-key")
    print(workstation.kops.kops("update", "cluster")[:3000])
    assert "would also change" in run("nodeup", "rotate", "encryption-key", *YES, expected=ExitCode.REFUSED)

    run("nodeup", "rotate", "encryption-key", *QUICKLY, kill_at="Making key")
    assert "in progress" in run("nodeup", "rotate", expected=ExitCode.FINDING)
    run("nodeup", "rotate", "encryption-key", *QUICKLY)

    assert "retired" in run("nodeup", "rotate")
    for instance in cluster.instances("control-plane"):
        keys = cluster.inspect(
            instance, "cat /proc/$(pgrep -xo kube-apiserver)/root/srv/kubernetes/*/encryptionconfig.yaml"
        )
        assert ("name: key-" in keys, "name: one" in keys) == (True, False)
    assert cluster.api.request("GET", f"{SECRETS}/kept")["data"] == PASSWORD
    run("etcd-manager", "undelete", "secret/deleted", "-n", "default", *YES)
    assert cluster.api.request("GET", f"{SECRETS}/deleted")["data"] == PASSWORD
    restore = ("etcd-manager", "restore-backup", old_backup, "--discard-newer")
    assert "reinstate" in run(*restore, *YES, expected=ExitCode.REFUSED)
    assert_healthy(cluster)

    run("nodeup", "rotate", "encryption-key", "reinstate", *QUICKLY)
    assert "reinstate" not in run(*restore, "--plan")


def test_rotation_with_manual_updates_is_aborted(workstation: Workstation) -> None:
    run, manually = workstation.run, ("--manual-update", *QUICKLY)
    assert "kops update cluster --yes" in run(
        "nodeup", "rotate", "encryption-key", *manually, expected=ExitCode.REFUSED
    )
    workstation.kops.update()

    assert "undone" in run("nodeup", "rotate", "encryption-key", "abort", *QUICKLY)

    run("nodeup", "rotate")
    assert_healthy(workstation.cluster)
