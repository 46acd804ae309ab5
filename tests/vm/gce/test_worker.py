"""Boot a GCE worker with SELinux enforcing. It proves its identity through the kernel's /dev/tpmrm0.

Booting is slow under emulation, so the tests share one VM and run in order.

Debian's policy denies systemd-modules-load access to the module list that nodeup writes. The modules are therefore
loaded later in the boot, when nodeup runs `modprobe`. Both VM tests check that `br_netfilter` is loaded.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey

from tests.fakes.api_server import ApiServers
from tests.fakes.gce_compute import PROJECT
from tests.fakes.issued_certificates import CLUSTER_CA
from tests.fakes.kops_controller import KopsController
from tests.fakes.node_tokens import Identity, InvalidTokenError, Inventory
from tests.machines.api_port import REQUEST_COMMAND, SERVERS, plan_worker_files
from tests.machines.harness.controller import PORT
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import eventually
from tests.support.swtpm import public_key, store_template, swtpm
from tests.vm.gce.cloud import HOSTS, ZONE, Cloud
from tests.vm.gce.cluster import CLUSTER, WORKERS, Cluster
from tests.vm.harness.bed import VmBed
from tests.vm.harness.nodeup import wait_for_nodeup
from tests.vm.harness.vm import Vm
from tests.vm.selinux import assert_bridge_module_is_loaded, assert_enforcing, create_selinux_vm, enforce_before

pytestmark = [pytest.mark.machine, pytest.mark.vm, pytest.mark.timeout(2400)]

#: The NV index in which GCE stores the template of the RSA attestation key (GceAKTemplateNVIndexRSA in go-tpm-tools).
TEMPLATE_INDEX = 0x01C10001


@dataclass(frozen=True, kw_only=True)
class Worker:
    bed: VmBed
    vm: Vm
    controller: KopsController


class ProjectInventory(Inventory):
    """An inventory that finds an instance only in its own project and zone, as kops-controller's verifier does."""

    def identify(self, token: str, body: bytes, remote: str = "") -> Identity:
        envelope = json.loads(base64.b64decode(token.removeprefix("x-gce-tpm ")))
        claim = json.loads(base64.b64decode(envelope["data"]))
        if (claim["gcpProjectID"], claim["zone"]) != (PROJECT, ZONE):
            raise InvalidTokenError(f"no such instance in {claim['gcpProjectID']}/{claim['zone']}")
        return super().identify(token, body, remote)


def provision_tpm(state: Path) -> RSAPublicKey:
    """Create the TPM state of a shielded instance, and return the key that Google would report for it."""
    with swtpm(state) as tpm:
        store_template(tpm, TEMPLATE_INDEX)
        return public_key(tpm)


def build_controller(cluster: Cluster, instance: str, key: RSAPublicKey) -> KopsController:
    ca = cluster.keysets[CLUSTER_CA].primary
    controller = KopsController(
        cluster_name=CLUSTER,
        now=lambda: datetime.now(UTC),
        node_config=cluster.nodeup_config(WORKERS).decode(),
        ca=ca.to_keypair(),
    )
    controller.keypair_ids = {CLUSTER_CA: ca.id}
    controller.inventory = ProjectInventory(now=controller.now, shielded={instance: key})
    return controller


def wait_for_port_owner(vm: Vm, unit: str) -> None:
    """Wait until the socket that listens on the API port belongs to the unit's cgroup."""
    listing = "ss -Hltn --cgroup 'sport = 7445'"
    eventually(lambda: unit in vm.run(listing).stdout, within=600, what=f"{unit} to listen on the API port", every=5)


@pytest.fixture(scope="module")
def worker(executable: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worker]:
    with VmBed("gce") as bed, ExitStack() as stack:
        vm = create_selinux_vm(bed, "nodes-a-p4q9", 21)
        vm.tpm_state = tmp_path_factory.mktemp("tpm")
        cluster = Cluster(bed, executable)
        Cloud(bed, stack, cluster=CLUSTER, instance=vm.name, address=vm.address)
        controller = build_controller(cluster, vm.name, provision_tpm(vm.tpm_state))
        with bed.network.entered():
            stack.enter_context(controller.serve(GATEWAY, PORT))
        hosts = {**HOSTS, f"kops-controller.internal.{CLUSTER}": GATEWAY, "api.internal.c.example.com": SERVERS[0]}
        vm.boot(user_data=enforce_before(cluster.user_data(WORKERS)), hosts=hosts)
        yield Worker(bed=bed, vm=vm, controller=controller)


def test_worker_joins_with_a_signature_from_the_kernels_tpm_device(worker: Worker) -> None:
    vm = worker.vm

    wait_for_nodeup(vm)

    assert worker.controller.statuses == [200, 200], worker.controller.log
    pem = vm.run("cat /var/lib/node-agents/nodeup/bootstrap/kubelet.crt").stdout
    assert f"CN=system:node:{vm.name}" in x509.load_pem_x509_certificate(pem.encode()).subject.rfc4514_string()
    vm.wait_active("kubelet.service")
    assert_enforcing(vm)
    assert_bridge_module_is_loaded(vm)


def test_fallback_proxy_and_balancer_reach_the_api_under_selinux(worker: Worker, tmp_path: Path) -> None:
    """A GCE worker has no local balancer, so this test installs the units that nodeup plans for bare metal."""
    vm = worker.vm
    worker.bed.network.add_address(SERVERS[0])
    with ApiServers(tmp_path) as servers:
        with worker.bed.network.entered():
            server = servers.start(443, host=SERVERS[0])
        files = plan_worker_files() | {
            "/var/lib/kubelet/kubeconfig": servers.kubeconfig.decode(),
            "/etc/ca.crt": (tmp_path / "ca.crt").read_text(),
        }
        for path, text in files.items():
            vm.run(f"mkdir -p {Path(path).parent} && cat > {path}", stdin=text)
        vm.run("ln -sf nodeup /opt/kops/bin/protokube && systemctl daemon-reload && systemctl restart protokube")

        wait_for_port_owner(vm, "protokube.service")
        assert vm.run(REQUEST_COMMAND).stdout == server.address

        vm.run("systemctl stop protokube")
        wait_for_port_owner(vm, "protokube-spare.socket")
        assert vm.run(REQUEST_COMMAND).stdout == server.address
    assert_enforcing(vm)
