"""Tests that run `nodeup apply` for a worker as a subprocess, against a fake kops-controller over TLS."""

from __future__ import annotations

import json
import re
import signal
import subprocess

import pytest
import yaml

from tests.fakes.kops_controller import Reply
from tests.fakes.node_tokens import Identity
from tests.nodeup.bootstrap.joining_worker import CLUSTER, KUBECONFIG, ROOT, Worker, example, worker

__all__ = ["example", "worker"]

pytestmark = pytest.mark.extended


def test_joined_worker_runs_without_kops_controller(worker: Worker) -> None:
    assert "\nsuccess\n" in worker.nodeup("apply")

    kubeconfig = yaml.safe_load((worker.root / KUBECONFIG).read_text())
    assert kubeconfig["clusters"][0]["cluster"]["server"] == f"https://api.internal.{CLUSTER}"
    assert kubeconfig["users"][0]["user"]["client-certificate-data"]
    assert "r.example.com" in (worker.root / "root/.docker/config.json").read_text()
    assert worker.controller.statuses == [200, 200]

    worker.set_controller_url("https://127.0.0.1:1/")
    assert worker.nodeup("plan").startswith("0 changes, 0 restarts, 0 downloads.")
    assert worker.nodeup("verify")
    assert re.search(r"^0 changes, \d+ unchanged", worker.nodeup("apply"))


def test_deleted_kubeconfig_is_restored_while_control_plane_is_down(worker: Worker) -> None:
    worker.nodeup("apply")
    before = (worker.root / KUBECONFIG).read_text()
    (worker.root / KUBECONFIG).unlink()
    worker.set_controller_url("https://127.0.0.1:1/")

    worker.nodeup("apply")

    assert (worker.root / KUBECONFIG).read_text() == before


def test_plan_shows_pending_certificate_request_and_reason(worker: Worker) -> None:
    worker.nodeup("apply")
    (worker.root / "var/lib/node-agents/nodeup/bootstrap/kubelet.crt").unlink()

    output = worker.nodeup("plan", code=2)

    assert (
        "~ certificates kube-proxy, kubelet, kubelet-server: request from kops-controller, because kubelet: "
        "the certificate is missing"
    ) in output
    assert worker.controller.statuses == [200, 200]


def test_apply_exits_with_temporary_error_if_node_is_already_ready(worker: Worker) -> None:
    worker.controller.ready.add("worker-a")

    output = worker.nodeup("apply", code=75)

    assert "returned HTTP 409: node worker-a is already registered" in output
    assert "kubectl delete node" in output


def test_apply_rejects_configuration_with_hash_mismatch(worker: Worker) -> None:
    worker.controller.node_config += "\n"

    output = worker.nodeup("apply", code=75)

    assert "nodeup config hash mismatch: kops-controller has" in output
    assert not (worker.root / KUBECONFIG).exists()


def test_status_shows_throttling_by_kops_controller_and_sigterm_interrupts_the_backoff(worker: Worker) -> None:
    worker.controller.replies = [Reply(status=429, body=b"too many requests", headers={"Retry-After": "600"})] * 3
    process = subprocess.Popen(
        worker.argv("apply"), cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    try:
        assert process.stderr is not None
        for line in process.stderr:
            if "returned HTTP 429" in line:
                break
        waiting = worker.read_waits()
        process.send_signal(signal.SIGTERM)
        _, output = process.communicate(timeout=60)
    finally:
        process.kill()
        process.wait()

    assert process.returncode == 130, output
    assert waiting[0]["reason"] == "kops-controller (throttled)"
    assert "returned HTTP 429: too many requests" in waiting[0]["lastError"]


def test_worker_completes_callback_challenge_on_hetzner(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    """On Hetzner the server ID proves too little, so kops-controller calls the node back on port 3987."""
    from tests.support.http import FakeResponse, http_server

    boot = yaml.safe_load(worker.conf.read_text())
    worker.conf.write_text(yaml.safe_dump({**boot, "CloudProvider": "hetzner"}))
    worker.controller.inventory.servers["x-hetzner-id", "4711"] = Identity(node_name="worker-a", callback_port=3987)
    answers = {
        "/hetzner/v1/metadata/instance-id": b"4711",
        "/hetzner/v1/metadata/private-networks": b"- {ip: 10.0.0.9, interface_num: 1}\n",
    }
    with http_server(
        lambda request: FakeResponse(
            status=200 if request.path in answers else 404, body=answers.get(request.path, b"")
        )
    ) as metadata:
        monkeypatch.setenv("NODE_AGENTS_METADATA_ENDPOINT", metadata.url)
        worker.nodeup("apply")

    assert worker.controller.statuses == [200, 200]
    assert (worker.root / KUBECONFIG).is_file()
    challenges = {json.dumps(request["challenge"]) for request in worker.controller.requests}
    assert len(challenges) == 2
