"""A worker that joins the example cluster."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml

from agents.pki.keypair import export_public_key_pem, generate_ec_key
from agents.pki.keyset import Keyset
from nodeup.bootstrap.tokens import MACHINE_KEY
from tests.fakes.kops_controller import KopsController
from tests.machines.harness.shell import eventually
from tests.support.forks import run_process

ROOT = Path(__file__).resolve().parents[3]
CLUSTER = "demo.example.com"
KUBECONFIG = "var/lib/kubelet/kubeconfig"


@dataclass(slots=True, kw_only=True)
class Worker:
    """A directory that acts as the worker machine, and the cluster's kops-controller."""

    root: Path
    conf: Path
    controller: KopsController

    def argv(self, *words: str) -> list[str]:
        return [sys.executable, "-m", "nodeup.cli", *words, "--conf", str(self.conf), "--root", str(self.root)]

    def nodeup(self, *words: str, code: int = 0) -> str:
        done = run_process(self.argv(*words), cwd=ROOT, timeout=120)
        assert done.returncode == code, f"{' '.join(words)}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout + done.stderr

    def set_controller_url(self, url: str) -> None:
        boot = yaml.safe_load(self.conf.read_text())
        boot["ConfigServer"]["servers"] = [url]
        self.conf.write_text(yaml.safe_dump(boot))

    def read_waits(self) -> list[dict[str, str]]:
        """Poll the status file until its `waiting` list is not empty, and return the list."""
        path = self.root / "run/node-agents/status/nodeup.json"

        def read_waiting() -> list[dict[str, str]]:
            found: list[dict[str, str]] = json.loads(path.read_text())["waiting"]
            return found

        return eventually(read_waiting, within=60, what="a waiting entry in the status file")


@pytest.fixture(scope="module")
def example(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("example")
    argv = [
        sys.executable,
        "examples/make_state_store.py",
        "--cluster",
        CLUSTER,
        "--store",
        f"file://{directory}/{CLUSTER}",
    ]
    argv += [
        "--boot-config-dir",
        str(directory / "boot"),
        "--assets-dir",
        str(directory / "assets"),
        "--make-stand-ins",
    ]
    subprocess.run(
        [*argv, "--assets-base", "http://127.0.0.1:1"], cwd=ROOT, check=True, capture_output=True, timeout=120
    )
    return directory


@pytest.fixture
def worker(example: Path, tmp_path: Path) -> Iterator[Worker]:
    root = tmp_path / "machine"
    (root / "etc").mkdir(parents=True)
    (root / "etc/os-release").write_text('ID=debian\nVERSION_ID="12"\n')
    (root / "etc/hostname").write_text("worker-a\n")
    key = generate_ec_key()
    path = root / MACHINE_KEY.lstrip("/")
    path.parent.mkdir(parents=True)
    path.write_bytes(key.reveal())
    conf = tmp_path / "kube_env.yaml"
    conf.write_text((example / "boot/nodes-main/kube_env.yaml").read_text())
    store = example / CLUSTER
    keyset = Keyset.parse((store / "pki/private/kubernetes-ca/keyset.yaml").read_bytes(), where="kubernetes-ca")
    controller = KopsController(
        cluster_name=CLUSTER,
        now=lambda: datetime.now(UTC),
        node_config=(store / "igconfig/node/nodes-main/nodeupconfig.yaml").read_text(),
        ca=keyset.primary.to_keypair(),
    )
    controller.keypair_ids = {"kubernetes-ca": keyset.primary.id}
    controller.inventory.machines["worker-a"] = export_public_key_pem(key)
    controller.node_secrets["dockerconfig"] = b'{"auths":{"r.example.com":{}}}'
    found = Worker(root=root, conf=conf, controller=controller)
    with controller.serve() as url:
        found.set_controller_url(url)
        yield found
