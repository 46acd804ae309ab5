"""Crash scenario for protokube on a new control plane node, in a private mount namespace.

protokube formats a blank disk, updates /etc/hosts and installs an addon.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.crashes.matrix import CrashScenario, ScenarioFactory, ScenarioResult
from tests.crashes.programs import ROOT
from tests.crashes.steps import CrashPoint, DurableStep, Loss, serialize_crash_point
from tests.fakes.kube_api import KubeCluster
from tests.fakes.renewal_cluster import kubeconfig
from tests.protokube.sandbox import CLUSTER, Sandbox

_MOUNT_POINT = "/mnt/master-main"
_CHANNELS = "/mnt/channels"
_HOSTS = "127.0.0.1 localhost\n\n# what an operator wrote\n10.1.1.1 printer\n"
#: Counted from the most recent start of protokube.
_DEADLINE_SECONDS = 240.0
#: Fields whose values differ in each run.
_VOLATILE_FIELDS = frozenset({"mountedAt", "uuid", "device", "volumeId", "createdAt"})


@dataclass(frozen=True, slots=True, kw_only=True)
class NewNodeScenario:
    """A node that is recreated for each run, with a blank disk and a cluster without addons."""

    directory: Path

    def run(self, cut: CrashPoint | None) -> ScenarioResult:
        """Run protokube on a new node, crash it at `cut`, and rerun it if it crashed."""
        record = self.directory / "steps"
        record.unlink(missing_ok=True)
        for image in self.directory.glob("*.img"):
            image.unlink()
        cluster = KubeCluster()
        cluster.node("node-0")
        with cluster.serve() as server, Sandbox(self.directory) as sandbox:
            config = _prepare_node(sandbox, server.url)
            was_cut = _run(
                sandbox,
                config,
                cluster,
                ("-m", "tests.crashes.counted", "/", str(record), serialize_crash_point(cut), sys.executable),
            )
            if was_cut:
                if cut is not None and cut.loss is not Loss.PROCESS:
                    sandbox("umount", _MOUNT_POINT, check=False)
                    sandbox("sh", "-c", "rm -rf /run/node-agents/*")
                _run(sandbox, config, cluster, ())
            picture = _capture_state(sandbox, cluster)
            said = (self.directory / "log").read_text()
        return ScenarioResult(
            steps=tuple(map(DurableStep.parse, record.read_text().splitlines())),
            was_cut=was_cut,
            picture=picture,
            said=said,
        )


def _prepare_node(sandbox: Sandbox, api_server: str) -> Path:
    """Set up the node as it is when protokube starts, and return the path of protokube's configuration."""
    directory = sandbox.directory
    shutil.rmtree(directory / "etc", ignore_errors=True)
    sandbox("cp", "-a", "/etc", directory / "etc")
    (directory / "etc/hosts").write_text(_HOSTS)
    (directory / "kubeconfig").write_bytes(kubeconfig(api_server))
    manifest = json.dumps(
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "dns", "namespace": "kube-system"}}
    ).encode()
    (directory / "dns.yaml").write_bytes(manifest)
    addon = {"name": "dns", "manifest": "dns.yaml", "manifestHash": hashlib.sha256(manifest).hexdigest(), "id": "v1"}
    # The addon applier names its files after the channel's URL, so the URL must be the same in each run.
    sandbox("mkdir", _CHANNELS)
    sandbox("mount", "--bind", directory, _CHANNELS)
    (directory / "channel.yaml").write_text(json.dumps({"kind": "Addons", "spec": {"addons": [addon]}}))
    sandbox("mount", "--bind", directory / "etc", "/etc")
    sandbox("mount", "-t", "tmpfs", "tmpfs", "/var/lib")
    sandbox("mkdir", "/var/lib/kops")
    sandbox("cp", directory / "kubeconfig", "/var/lib/kops/kubeconfig")
    volume = {
        "etcdCluster": "main",
        "memberName": "main-0",
        "find": {"path": sandbox.create_device()},
        "allowFormat": True,
        "mountPoint": _MOUNT_POINT,
    }
    document = {
        "apiVersion": "node-agents/v1",
        "kind": "ProtokubeConfig",
        "clusterName": CLUSTER,
        "nodeName": "node-0",
        "role": "ControlPlane",
        "volumes": [volume],
        "hosts": [{"hostname": "api.internal.demo.example.com", "addresses": ["127.0.0.1"]}],
        "addons": {
            "channels": [f"file://{_CHANNELS}/channel.yaml"],
            "nodeLabels": {"node-role.kubernetes.io/control-plane": ""},
        },
    }
    config = directory / "protokube.yaml"
    config.write_text(yaml.safe_dump(document))
    return config


def _run(sandbox: Sandbox, config: Path, cluster: KubeCluster, counted: tuple[str, ...]) -> bool:
    """Run protokube until its work is done, and return whether it was killed first."""
    argv = [*sandbox.command_prefix, sys.executable, *counted, "-m", "protokube.cli", "run", "--config", str(config)]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": "1"}
    with (
        (sandbox.directory / "log").open("ab") as log,
        subprocess.Popen(argv, env=environment, cwd=ROOT, stdout=log, stderr=log) as process,
    ):
        deadline = time.monotonic() + _DEADLINE_SECONDS
        while process.poll() is None and time.monotonic() < deadline and not _is_done(sandbox, cluster):
            time.sleep(0.3)
        if process.poll() is None:
            process.terminate()
            process.wait(timeout=_DEADLINE_SECONDS)
            return False
        return process.returncode == -signal.SIGKILL


def _is_done(sandbox: Sandbox, cluster: KubeCluster) -> bool:
    published = sandbox("cat", "/run/node-agents/volumes/main.json", check=False)
    recorded = "addons.k8s.io/dns" in json.dumps(cluster.objects["/api/v1/namespaces/kube-system"])
    return bool(published) and recorded and "api.internal" in (sandbox.directory / "etc/hosts").read_text()


def _capture_state(sandbox: Sandbox, cluster: KubeCluster) -> Mapping[str, str]:
    """Return the mount, the volume's status and marker files, /etc/hosts, and the cluster's objects."""
    state = {"/etc/hosts": (sandbox.directory / "etc/hosts").read_text()}
    state["mounted"] = sandbox("findmnt", "-rno", "FSTYPE,TARGET", _MOUNT_POINT, check=False)
    for path in ("/run/node-agents/volumes/main.json", f"{_MOUNT_POINT}/.etcd-volume.json"):
        document = json.loads(sandbox("cat", path, check=False) or "{}")
        state[path] = json.dumps(
            {key: value for key, value in document.items() if key not in _VOLATILE_FIELDS}, sort_keys=True
        )
    directories = ("/var/lib/node-agents", "/run/node-agents/volumes", _MOUNT_POINT)
    files = sandbox("find", *directories, "-type", "f", "-printf", "%m %p\n", check=False)
    state |= {
        line.partition(" ")[2]: line.partition(" ")[0]
        for line in files.splitlines()
        if line.partition(" ")[2] not in state
    }
    for path, resource in cluster.objects.items():
        if "/leases/" not in path:
            metadata = resource["metadata"]
            kept = {
                "data": resource.get("data"),
                "labels": metadata.get("labels"),
                "annotations": metadata.get("annotations"),
            }
            state[f"in the cluster: {path}"] = json.dumps(kept, sort_keys=True)
    return state


@contextmanager
def _new_node(directory: Path) -> Iterator[CrashScenario]:
    directory.mkdir()
    yield NewNodeScenario(directory=directory)


STAGES: Mapping[str, ScenarioFactory] = {"protokube: new control plane": _new_node} if os.geteuid() == 0 else {}
