"""Tests for loading a control-plane configuration after `kops update cluster` has changed the state store."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

import pytest

from agents.errors import TransientError, VerificationError
from agents.pki.keypair import generate_rsa_key
from agents.stores.protocol import Store
from agents.stores.url import open_store
from nodeup.approval import ConfigSource, find_approval, load_approved_spec, pin_saved_config
from nodeup.bootstrap.messages import NodeConfig
from nodeup.bootstrap.state import compute_config_hash, save_config_copy
from nodeup.load import load_group_config, load_node_config
from nodeup.spec.boot import BootConfig
from nodeup.spec.node import NodeSpec
from tests.agents.stores.s3_buckets import enable_versioning
from tests.fakes.clock import FakeClock
from tests.fakes.host import FakeHost
from tests.fakes.run_context import keyset
from tests.nodeup.boot_configs import CONFIG, boot
from tests.support.s3 import S3Server, s3_server

pytestmark = pytest.mark.extended

CONFIG_KEY = "igconfig/control-plane/cp/nodeupconfig.yaml"
CA_KEY = "pki/private/kubernetes-ca/keyset.yaml"


@dataclass(frozen=True)
class Cluster:
    """A state store in S3, and the user data of a machine that was created for its first configuration."""

    store: Store
    environment: Mapping[str, str]
    boot: BootConfig

    @classmethod
    def create(cls, server: S3Server) -> Cluster:
        url = f"{server.url}/demo.example.com"
        store = open_store(url, environment=server.environment)
        content = (CONFIG % {"base": url}).encode()
        store.write(CONFIG_KEY, content)
        store.write(CA_KEY, keyset("1").dump())
        store.write("secrets/dockerconfig", encode_secret(b"old"))
        store.write("manifests/etcd/main.yaml", b"members: 1\n")
        return cls(store, server.environment, boot(url, NodeupConfigHash=compute_config_hash(content)))

    def load(self, saved: NodeConfig | None = None) -> tuple[NodeSpec, NodeConfig]:
        return load_node_config(self.boot, self.environment, saved=saved)

    def upgrade(self, old: bytes = b"1.34.0", new: bytes = b"1.35.0") -> None:
        self.store.write(CONFIG_KEY, self.store.read(CONFIG_KEY).replace(old, new))


def encode_secret(value: bytes) -> bytes:
    return json.dumps({"Data": base64.b64encode(value).decode()}).encode()


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with s3_server() as server:
        yield Cluster.create(server)


def test_locally_saved_config_yields_same_node_spec_after_state_store_changes(cluster: Cluster) -> None:
    first, saved = cluster.load()
    cluster.upgrade()
    cluster.store.write("manifests/etcd/main.yaml", b"members: 3\n")
    cluster.store.write("manifests/etcd/absent.yaml", b"members: 3\n")
    cluster.store.write("secrets/dockerconfig", encode_secret(b"new"))
    old = keyset("1")
    cluster.store.write(CA_KEY, replace(old, primary_id="2", items=(*old.items, replace(old.items[0], id="2"))).dump())

    assert cluster.load(saved) == (first, saved)


def test_changed_manifest_is_used_and_saved_while_node_config_hash_still_matches(cluster: Cluster) -> None:
    _, saved = cluster.load()
    assert cluster.load(saved)[1] == saved
    cluster.store.write("manifests/etcd/main.yaml", b"members: 3\n")

    spec, to_save = cluster.load(saved)

    assert to_save != saved
    assert list(spec.manifests.values()) == list(to_save.manifests.values()) == [b"members: 3\n"]


@pytest.mark.parametrize("changes_hash", [False, True])
def test_rollout_pins_the_saved_config_only_if_the_hash_would_accept_the_candidate(
    cluster: Cluster, changes_hash: bool
) -> None:
    host = FakeHost()
    source = ConfigSource(boot=cluster.boot, environment=cluster.environment)
    _, saved = cluster.load()
    save_config_copy(host, cluster.boot, saved, now=FakeClock().now())
    cluster.store.write("manifests/etcd/main.yaml", b"members: 3\n")
    if changes_hash:
        cluster.upgrade()

    pin_saved_config(host, source, load_group_config(cluster.boot, cluster.environment))

    approval = find_approval(host, source)
    assert (approval is None) == changes_hash
    booted = cluster.load(saved)[0] if approval is None else load_approved_spec(source, approval.config)
    assert list(booted.manifests.values()) == [b"members: 1\n"]


def test_private_key_that_was_replaced_under_the_same_id_is_rejected(cluster: Cluster) -> None:
    _, saved = cluster.load()
    cluster.upgrade()
    old = keyset("1")
    cluster.store.write(CA_KEY, replace(old, items=(replace(old.items[0], key=generate_rsa_key()),)).dump())

    with pytest.raises(VerificationError, match="does not match the certificate") as caught:
        cluster.load(saved)

    assert caught.value.code == "keyset-changed"


def test_machine_without_saved_config_finds_its_original_config_in_versioned_bucket() -> None:
    with s3_server() as server:
        enable_versioning(server)
        cluster = Cluster.create(server)
        first = cluster.load()
        cluster.upgrade()
        cluster.upgrade(b"1.35.0", b"1.36.0")

        assert cluster.load() == first


def test_machine_without_saved_config_accepts_new_config_only_if_boot_config_has_its_hash(cluster: Cluster) -> None:
    cluster.upgrade()

    with pytest.raises(TransientError, match="hash mismatch") as caught:
        cluster.load()
    accepted = replace(
        cluster, boot=replace(cluster.boot, config_hash=compute_config_hash(cluster.store.read(CONFIG_KEY)))
    )

    assert "NodeupConfigHash" in caught.value.hint
    assert accepted.load()[0].config.text("KubernetesVersion") == "1.35.0"
