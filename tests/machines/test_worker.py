"""Boot a worker on real systemd, from user data to a joined node, against a fake kops-controller.

The machine starts with its user data and its machine key. The kubelet and containerd are stubs that are served as
assets.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.machines.harness.bed import Bed
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import eventually
from tests.machines.harness.worker_site import CLUSTER, CONTROLLER
from tests.machines.worker_node import BOOTSTRAP_DIRECTORY, NODEUP, Worker, digests

pytestmark = pytest.mark.machine

PLACEHOLDER = "203.0.113.123"


@pytest.fixture
def worker(executable: Path) -> Iterator[Worker]:
    with Bed("worker") as bed:
        yield Worker(bed, executable)


def test_worker_joins_from_user_data_and_reboots_without_kops_controller(worker: Worker) -> None:
    machine = worker.machine
    started = time.monotonic()
    worker.boot()
    worker.wait_until_joined()
    print(f"\nfrom power-on to joined: {time.monotonic() - started:.1f} s")
    print(worker.machine.run(f"{NODEUP} status").stdout)

    assert worker.statuses() == [200, 200], "one request for the configuration, one for certificates"
    requested = [request["asked"] for request in worker.site.controller.requests()]
    assert requested == [["configuration"], ["kube-proxy", "kubelet", "kubelet-server"]]
    subject = machine.run(
        f"openssl x509 -noout -subject -in {BOOTSTRAP_DIRECTORY}/kubelet.crt 2>/dev/null || true"
    ).stdout
    assert not subject or "system:node:worker-a" in subject
    kubeconfig = machine.run("cat /var/lib/kubelet/kubeconfig").stdout
    assert "server: https://127.0.0.1:7445" in kubeconfig, "the kubelet must reach the API through protokube"
    machine.run(
        "test -s /var/lib/kubelet/kubelet.conf && test -s /etc/containerd/config.toml && test -x /usr/local/bin/kubelet"
    )
    assert f"{GATEWAY}" in machine.run(f"getent ahosts api.internal.{CLUSTER}").stdout

    assert "0 changes" in worker.nodeup("plan")
    assert "0 changes" in worker.nodeup("apply")
    worker.nodeup("verify")
    assert worker.statuses() == [200, 200], "no further requests are expected"

    before = digests(machine)
    assert len(before) >= 9
    worker.site.controller.stop()
    machine.reboot()
    started = time.monotonic()
    worker.wait_until_joined()
    print(f"from reboot to running, with the control plane down: {time.monotonic() - started:.1f} s")
    assert digests(machine) == before
    assert "0 changes" in worker.nodeup("apply")
    assert worker.statuses() == [200, 200]


@pytest.mark.slow
def test_worker_reports_dummy_dns_address_of_kops_controller_and_joins_once_address_is_real(worker: Worker) -> None:
    worker.site.controller.change(answer={"status": 503, "body": "not yet", "headers": {"Retry-After": "1"}})
    worker.boot(address=PLACEHOLDER)
    worker.machine.wait_for_boot()

    output = worker.wait_for_status("placeholder")
    assert f"{CONTROLLER} resolves only to the placeholder {PLACEHOLDER}" in output
    assert worker.statuses() == []

    worker.site.controller.change(answer=None)
    worker.machine.run(
        f"sed 's/{PLACEHOLDER}/{GATEWAY}/' /etc/hosts > /etc/hosts.new && cat /etc/hosts.new > /etc/hosts"
    )
    worker.wait_until_joined()
    assert worker.statuses() == [200, 200]


@pytest.mark.slow
def test_worker_waits_until_config_matches_hash_in_user_data(worker: Worker) -> None:
    config = worker.site.node_config()
    original = config.read_bytes()
    config.write_bytes(original + b"\n")
    worker.boot()
    worker.machine.wait_for_boot()

    output = worker.wait_for_status("hash mismatch")
    assert "user data expects" in output
    assert worker.machine.run("test -e /var/lib/kubelet/kubeconfig", check=False).returncode != 0

    config.write_bytes(original)
    worker.wait_until_joined()


def test_worker_explains_http_409_and_rejoins_after_its_node_object_is_deleted(worker: Worker) -> None:
    machine = worker.machine
    worker.boot()
    worker.wait_until_joined()
    before = digests(machine)

    worker.site.controller.change(ready=["worker-a"])
    machine.run("systemctl restart kops-configuration.service")
    assert worker.statuses() == [200, 200], "a joined node must send no requests, whether it is Ready or not"

    machine.run(f"rm {BOOTSTRAP_DIRECTORY}/kubelet.crt /var/lib/kubelet/kubeconfig")
    machine.run("systemctl restart --no-block kops-configuration.service")
    output = worker.wait_for_status("409")
    assert "worker-a is already registered" in output
    assert "kubectl delete node" in output
    assert machine.run("systemctl is-active kubelet").stdout.strip() == "active"

    worker.site.controller.change(ready=[])
    worker.wait_until_joined()
    after = digests(machine)
    assert after.keys() == before.keys()
    assert {path for path in after if path.endswith(".key") and after[path] != before[path]} == set(), (
        "keys must be reused"
    )
    worker.nodeup("verify")


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
def test_worker_recovers_from_power_cut_while_joining(worker: Worker, seed: int) -> None:
    worker.boot()
    machine = worker.machine
    eventually(
        lambda: (
            machine.read("/etc/sysconfig/kops-configuration")
            or machine.read("/etc/systemd/system/kops-configuration.service")
            or machine.read("/lib/systemd/system/kops-configuration.service")
        ),
        within=90,
        what="nodeup's own unit",
    )
    # Joining takes about two seconds here, so the seeds cut the power before, during and after it.
    time.sleep(random.Random(seed).uniform(0.0, 2.5))
    machine.power_cut()
    requested = len(worker.site.controller.requests())
    kept = machine.read(f"{BOOTSTRAP_DIRECTORY}/kubelet.key")

    machine.start()
    worker.wait_until_joined()

    worker.nodeup("verify")
    assert not kept or machine.read(f"{BOOTSTRAP_DIRECTORY}/kubelet.key") == kept, (
        "a key that was already sent in a request must be reused"
    )
    assert len(worker.site.controller.requests()) - requested <= 2
    print(
        f"\nseed {seed}: {requested} requests before the cut, {len(worker.site.controller.requests()) - requested} "
        "after"
    )
