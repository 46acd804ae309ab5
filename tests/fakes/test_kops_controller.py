"""Tests that the fake kops-controller follows the real protocol, so that results carry over to the real one."""

from __future__ import annotations

import http.client
import json
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import yaml
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from agents.pki.keypair import export_public_key_pem, generate_ec_key, generate_rsa_key, load_certificate
from agents.secret import Secret
from nodeup.bootstrap.messages import API_VERSION, BootstrapRequest, to_kops_public_key_pem
from nodeup.bootstrap.tokens import MACHINE_KEY, IdentitySources, create_authenticator
from nodeup.spec.boot import CloudProvider
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost
from tests.fakes.issued_certificates import CERTIFICATES, CILIUM_CA, Signer, certificate_validity, get_test_ca
from tests.fakes.kops_controller import CILIUM_KEYPAIR_ID, KEYPAIR_ID, KopsController
from tests.fakes.node_tokens import Identity

pytestmark = pytest.mark.extended

ROOT = Path(__file__).resolve().parents[2]
CLOCK = FakeClock(datetime(2026, 5, 1, 12, tzinfo=UTC))
KEY = to_kops_public_key_pem(export_public_key_pem(generate_rsa_key())).decode()


@pytest.fixture
def controller() -> KopsController:
    found = KopsController(cluster_name="c.example.com", now=CLOCK.now, node_config="a: 1\n")
    found.inventory.servers["x-digitalocean-droplet-id", "1"] = Identity(
        node_name="node-1", alternate_names=("node-1", "10.0.0.7")
    )
    found.signers[CILIUM_CA] = Signer(get_test_ca(CILIUM_CA))
    return found


def send_bootstrap_request(controller: KopsController, **document: object) -> tuple[int, dict[str, dict[str, str]]]:
    body = json.dumps({"apiVersion": API_VERSION, **document}).encode()
    reply = controller.reply("x-digitalocean-droplet-id 1", body)
    return reply.status, json.loads(reply.body) if reply.status == 200 else {}


def test_null_fields_from_upstream_clients_are_accepted(controller: KopsController) -> None:
    status, response = send_bootstrap_request(controller, certs=None, keypairIDs=None, includeNodeConfig=True)

    assert status == 200
    assert response["Certs"] == {}
    assert response["nodeConfig"]["nodeupConfig"] == "a: 1\n"


@pytest.mark.parametrize("name", sorted(CERTIFICATES))
def test_each_certificate_has_expected_subject_signer_and_usage(controller: KopsController, name: str) -> None:
    status, response = send_bootstrap_request(controller, certs={name: KEY})

    certificate = load_certificate(response["Certs"][name].encode())
    subjects = {
        "kubelet": "O=system:nodes,CN=system:node:node-1",
        "kubelet-server": "CN=node-1",
        "kube-proxy": "CN=system:kube-proxy",
        "kube-router": "CN=system:kube-router",
        "etcd-client-cilium": "CN=cilium",
    }
    assert status == 200
    assert certificate.subject.rfc4514_string() == subjects[name]
    certificate.verify_directly_issued_by(load_certificate(get_test_ca(CERTIFICATES[name].signer).certificate_pem))
    usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usage) == [
        ExtendedKeyUsageOID.SERVER_AUTH if name == "kubelet-server" else ExtendedKeyUsageOID.CLIENT_AUTH
    ]


def test_only_serving_certificate_has_alternative_names_from_cloud(controller: KopsController) -> None:
    _, response = send_bootstrap_request(controller, certs={"kubelet-server": KEY, "kubelet": KEY})

    names = load_certificate(response["Certs"]["kubelet-server"].encode()).extensions.get_extension_for_class(
        x509.SubjectAlternativeName
    )
    assert [(type(name), str(name.value)) for name in names.value] == [
        (x509.DNSName, "node-1"),
        (x509.IPAddress, "10.0.0.7"),
    ]
    with pytest.raises(x509.ExtensionNotFound):
        load_certificate(response["Certs"]["kubelet"].encode()).extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        )


def test_certificates_are_backdated_two_days_and_expiry_varies_by_node(controller: KopsController) -> None:
    _, response = send_bootstrap_request(controller, certs={"kubelet": KEY})

    certificate = load_certificate(response["Certs"]["kubelet"].encode())
    assert certificate.not_valid_before_utc == CLOCK.now() - timedelta(hours=48)
    assert certificate.not_valid_after_utc == CLOCK.now() + certificate_validity("node-1")
    lifetimes = {certificate_validity(f"node-{number}") for number in range(50)}
    assert len(lifetimes) > 40
    assert all(timedelta(days=455) <= lifetime < timedelta(days=485) for lifetime in lifetimes)
    # The FNV-1 hash of "a" is 0x050c5d7e.
    assert certificate_validity("a") == timedelta(hours=455 * 24 + 0x050C5D7E % 720)


@pytest.mark.parametrize(
    ("certs", "ids", "status"),
    [
        ({"kubelet": KEY}, {"kubernetes-ca": KEYPAIR_ID}, 200),
        ({"kubelet": KEY}, {}, 200),
        ({"kubelet": KEY}, {"kubernetes-ca": "1"}, 400),
        ({"kubelet": KEY}, {CILIUM_CA: CILIUM_KEYPAIR_ID}, 400),
        ({"etcd-client-cilium": KEY}, {CILIUM_CA: CILIUM_KEYPAIR_ID}, 200),
        ({"etcd-client-cilium": KEY}, {"kubernetes-ca": KEYPAIR_ID}, 400),
        ({"cluster-admin": KEY}, {}, 400),
        ({"kubelet": KEY.replace("RSA PUBLIC", "PUBLIC")}, {}, 400),
        ({"kubelet": ""}, {}, 400),
    ],
    ids=["same", "none", "rotated", "missing", "cilium", "cilium missing", "unknown name", "PEM type", "no PEM"],
)
def test_certificate_request_needs_matching_keypair_id_and_valid_key(
    controller: KopsController, certs: dict[str, str], ids: dict[str, str], status: int
) -> None:
    assert send_bootstrap_request(controller, certs=certs, keypairIDs=ids)[0] == status


def test_rejected_requests_get_documented_status_codes(controller: KopsController) -> None:
    token = "x-digitalocean-droplet-id 1"
    assert controller.reply("", b"{}").status == 403
    assert controller.reply("x-digitalocean-droplet-id 2", b"{}").body == b"failed to verify token\n"
    assert controller.reply(token, b"{").status == 400
    assert controller.reply(token, b'{"apiVersion": "bootstrap.kops.k8s.io/v2"}').status == 400
    controller.node_config_of = lambda identity: {"nodes": "a: 1"}[identity.instance_group]
    assert send_bootstrap_request(controller, includeNodeConfig=True)[0] == 500
    controller.ready.add("node-1")
    assert send_bootstrap_request(controller)[0] == 409
    # A Ready node gets 409 even for a malformed request, because only the token is checked earlier.
    assert controller.reply(token, b"{").status == 409


@pytest.fixture
def program(tmp_path: Path) -> Iterator[tuple[str, Path, Path, bytes]]:
    """Run the fake as a process with an example store, and yield its URL, world file, log file and CA."""
    store = tmp_path / "c.example.com"
    argv = [sys.executable, "examples/make_state_store.py", "--cluster", "c.example.com", "--store", f"file://{store}"]
    subprocess.run(
        [*argv, "--boot-config-dir", str(tmp_path / "boot")], cwd=ROOT, check=True, capture_output=True, timeout=60
    )
    world = tmp_path / "world.json"
    log = tmp_path / "log.jsonl"
    world.write_text("{}")
    argv = [
        sys.executable,
        "-m",
        "tests.fakes.kops_controller",
        "--cluster",
        "c.example.com",
        "--store",
        f"file://{store}",
    ]
    process = subprocess.Popen(
        [*argv, "--world", str(world), "--log", str(log), "--port", "0"], cwd=ROOT, stdout=subprocess.PIPE, text=True
    )
    try:
        assert process.stdout is not None
        boot = yaml.safe_load((tmp_path / "boot/nodes-main/kube_env.yaml").read_text())
        with process.stdout as lines:
            url = lines.readline().strip()
        yield url, world, log, boot["ConfigServer"]["CACertificates"].encode()
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0
    finally:
        process.kill()
        process.wait()


def post(url: str, ca: bytes, token: Secret, body: bytes) -> tuple[int, bytes]:
    context = ssl.create_default_context(cadata=ca.decode())
    port = int(url.rstrip("/").rpartition(":")[2])
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=20)
    connection.request("POST", "/bootstrap", body=body, headers={"Authorization": token.reveal().decode()})
    with connection.getresponse() as response:
        found = response.status, response.read()
    connection.close()
    return found


def test_fake_controller_process_rereads_its_settings_file_for_each_request(
    program: tuple[str, Path, Path, bytes],
) -> None:
    url, world, log, ca = program
    key = generate_ec_key()
    body = BootstrapRequest(include_node_config=True).serialize()
    machine = IdentitySources(
        host=FakeHost({MACHINE_KEY: key.reveal()}),
        metadata=_UnusedMetadataService(),
        now=lambda: datetime.now(UTC),
        hostname="w",
        environment={},
    )
    token = create_authenticator(CloudProvider.METAL, machine).token(body)

    unknown = post(url, ca, token, body)
    world.write_text(
        json.dumps(
            {"machines": {"w": {"publicKey": export_public_key_pem(key).decode(), "instanceGroup": "nodes-main"}}}
        )
    )
    known = post(url, ca, token, body)
    world.write_text(json.dumps({"answer": {"status": 503, "headers": {"Retry-After": "2"}}}))
    unavailable = post(url, ca, token, body)

    assert unknown == (403, b"failed to verify token\n")
    assert known[0] == 200
    assert "KubernetesVersion" in json.loads(known[1])["nodeConfig"]["nodeupConfig"]
    assert unavailable == (503, b"")
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    assert [line["status"] for line in lines] == [403, 200, 503]
    assert lines[0]["asked"] == ["configuration"]
    assert "no Host kops-system/w" in lines[0]["why"][0]


class _UnusedMetadataService:
    def get(self, path: str) -> str | None:
        raise AssertionError(path)
