from __future__ import annotations

import base64
import hashlib
import json
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from agents.errors import AgentError, NotFoundError, SpecError, TransientError
from agents.stores.url import open_store
from nodeup.load import decode_secret, load_boot_config, load_node_spec, verify_config_hash
from tests.fakes.run_context import keyset
from tests.nodeup.boot_configs import CONFIG, boot

BASE = "/clusters/demo.example.com"
CONTENT = b"a: b\n"
DIGEST = base64.b64encode(hashlib.sha256(CONTENT).digest()).decode()


@pytest.fixture
def base(tmp_path: Path) -> str:
    """A small state store that has one keyset under its legacy name."""
    url = f"file://{tmp_path}{BASE}"
    store = open_store(url, environment={})
    store.write("igconfig/control-plane/cp/nodeupconfig.yaml", (CONFIG % {"base": url}).encode())
    store.write("pki/private/kubernetes-ca/keyset.yaml", keyset("1").dump())
    store.write("pki/private/master/keyset.yaml", replace(keyset("1"), name="service-account").dump())
    store.write("secrets/kubelet", json.dumps({"Data": base64.b64encode(b"token").decode()}).encode())
    store.write("manifests/etcd/main.yaml", b"kind: Pod\n")
    return url


def test_referenced_keysets_secrets_and_manifests_are_loaded_if_present(base: str) -> None:
    spec = load_node_spec(boot(base), {})

    assert set(spec.keysets) == {"kubernetes-ca", "service-account"}
    assert {name: secret.reveal() for name, secret in spec.secrets.items()} == {"kubelet": b"token"}
    assert dict(spec.manifests) == {f"{base}/manifests/etcd/main.yaml": b"kind: Pod\n"}


def test_truncated_config_is_rejected(base: str) -> None:
    """On bare metal the file has no hash, and nodeup would stop any etcd cluster that the truncated file omits."""
    written = {
        **yaml.safe_load(CONFIG % {"base": base}),
        "Hooks": [None, None],
        "UpdatePolicy": "automatic",
        "usesNoneDNS": True,
    }
    store = open_store(base, environment={})
    lines = yaml.safe_dump(written).splitlines(keepends=True)
    for kept in range(len(lines)):
        store.write("igconfig/control-plane/cp/nodeupconfig.yaml", "".join(lines[:kept]).encode())
        with pytest.raises((SpecError, TransientError)):
            load_node_spec(boot(base), {})
    store.write("igconfig/control-plane/cp/nodeupconfig.yaml", "".join(lines).encode())

    assert load_node_spec(boot(base), {}).config.texts("etcdManifests")


def test_config_hash_mismatch_is_transient_error(base: str) -> None:
    with pytest.raises(TransientError, match="config hash mismatch") as caught:
        load_node_spec(boot(base, NodeupConfigHash="AAAA"), {})

    assert caught.value.code == "config-hash"


def test_config_hash_covers_exact_bytes_and_is_optional() -> None:
    verify_config_hash(CONTENT, boot("/x", NodeupConfigHash=DIGEST))
    verify_config_hash(CONTENT, boot("/x", NodeupConfigHash=""))
    with pytest.raises(TransientError):
        verify_config_hash(CONTENT + b" ", boot("/x", NodeupConfigHash=DIGEST))


@pytest.mark.parametrize(
    ("fields", "is_warned"),
    [
        ({"CloudProvider": "aws", "ConfigBase": "s3://b/c"}, True),
        ({"CloudProvider": "aws", "ConfigBase": "s3://b/c", "NodeupConfigHash": DIGEST}, False),
        ({"CloudProvider": "gce", "ConfigBase": "file:///etc/kubernetes/kops/config"}, False),
        ({"CloudProvider": "metal", "ConfigBase": "s3://b/c"}, False),
    ],
    ids=["cut off", "whole", "enrolled", "metal"],
)
def test_missing_config_hash_logs_warning_only_if_hash_is_expected(
    fields: dict[str, str], is_warned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    verify_config_hash(CONTENT, boot("", **fields))

    assert ("NodeupConfigHash" in caplog.text) is is_warned


def test_unknown_instance_group_raises_not_found(base: str) -> None:
    with pytest.raises(NotFoundError):
        load_node_spec(boot(base, InstanceGroupName="other"), {})


@pytest.mark.parametrize(
    ("url", "hint"), [("s3:/bucket/c", "replace this machine"), ("/nowhere/c", "check that the group has this role")]
)
def test_invalid_store_url_and_missing_instance_group_have_different_hints(url: str, hint: str) -> None:
    with pytest.raises((SpecError, NotFoundError)) as caught:
        load_node_spec(boot(url), {})

    assert hint in caught.value.hint


def test_boot_config_without_config_source_is_rejected() -> None:
    with pytest.raises(SpecError):
        load_node_spec(boot(""), {})


@pytest.mark.parametrize("content", [b"", b"x", b"{}", b'{"Data": 5}', b'{"Data": "!"}', b"[]"])
def test_corrupt_secret_raises_spec_error_without_leaking_content(content: bytes) -> None:
    with pytest.raises(SpecError, match=r'invalid secret, expected \{"Data": "<base64>"\}') as caught:
        decode_secret(content, where="store/kubelet")

    assert caught.value.__cause__ is None


def test_boot_config_is_loaded_from_path_or_url(tmp_path: Path) -> None:
    text = "CloudProvider: metal\nClusterName: a.example.com\nInstanceGroupRole: Node\n"
    (tmp_path / "kube_env.yaml").write_text(text)

    assert load_boot_config(str(tmp_path / "kube_env.yaml"), {}) == load_boot_config(
        f"file://{tmp_path}/kube_env.yaml", {}
    )


@pytest.mark.parametrize(("conf", "error"), [("/nonexistent/kube_env.yaml", NotFoundError), ("/", SpecError)])
def test_unreadable_boot_config_raises_descriptive_error(conf: str, error: type[AgentError]) -> None:
    with pytest.raises(error, match="boot configuration"):
        load_boot_config(conf, {})


@pytest.mark.parametrize("name", ["demo.k8s.local", "demo.k8s.local."])
def test_gossip_cluster_is_rejected_with_dns_none_hint(base: str, name: str) -> None:
    store = open_store(base, environment={})
    config = (CONFIG % {"base": base}).replace("demo.example.com", name, 1)
    store.write("igconfig/control-plane/cp/nodeupconfig.yaml", config.encode())

    with pytest.raises(SpecError, match=r"demo\.k8s\.local.* uses gossip DNS") as caught:
        load_node_spec(boot(base), {})
    assert "`dns: none`" in caught.value.hint

    store.write("igconfig/control-plane/cp/nodeupconfig.yaml", f"{config}usesNoneDNS: true\n".encode())
    assert load_node_spec(boot(base), {}).cluster_name == name


def test_corrupt_optional_secrets_are_skipped(base: str, caplog: pytest.LogCaptureFixture) -> None:
    store = open_store(base, environment={})
    for name in ("dockerconfig", "encryptionconfig"):
        store.write(f"secrets/{name}", b"damaged")

    assert set(load_node_spec(boot(base), {}).secrets) == {"kubelet"}
    assert "continuing without registry credentials" in caplog.text


def test_corrupt_encryption_config_is_error_if_node_uses_it(base: str) -> None:
    store = open_store(base, environment={})
    key = "igconfig/control-plane/cp/nodeupconfig.yaml"
    store.write(key, store.read(key) + b"APIServerConfig: {EncryptionConfigSecretHash: abc}\n")
    store.write("secrets/encryptionconfig", b"damaged")

    with pytest.raises(SpecError, match="encryptionconfig"):
        load_node_spec(boot(base), {})
