"""Check that the example state store has the same objects and document keys as real stores written by kops."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Literal

import pytest

from agents.codec.documents import load_yaml
from agents.pki.keyset import Keyset
from agents.stores.memory import MemoryStore
from examples.state_store.keysets import make_keysets
from examples.state_store.write import build_example_cluster, write_state_store
from tests.support.state_stores import load_real_store

#: Keys that only one of the stores has, as document:path, each with the reason.
ONLY_REAL = {
    "config:spec.containerd": "the real bare-metal cluster was created with custom builds",
    "cluster-completed.spec:spec.containerd.packages": "the same",
    "cluster-completed.spec:spec.containerd.runc.packages": "the same",
    "nodeupconfig.yaml:images": "custom builds: images are listed only if the Kubernetes or kops version is a URL",
    "nodeupconfig.yaml:ApiserverAdditionalIPs": "the AWS example has no load balancer with a DNS name",
}
ONLY_EXAMPLE = {
    "cluster-completed.spec:spec.masterKubelet.featureGates": (
        "the real bare-metal cluster runs 1.36, which enables image volumes by default"
    ),
}

#: Objects that only real stores have: addons from kops' templates, and the operator's SSH key.
ONLY_REAL_OBJECTS = ("addons/", "pki/ssh/")


@pytest.fixture(scope="module")
def keysets() -> dict[str, Keyset]:
    return make_keysets(datetime(2026, 11, 20, tzinfo=UTC))


def build_example_store(
    cloud: Literal["metal", "aws"], control_planes: int, keysets: dict[str, Keyset], **environment: str
) -> dict[str, bytes]:
    store = MemoryStore()
    now = datetime(2026, 11, 20, tzinfo=UTC)
    base = f"s3://bucket/{cloud}.k8s.local"
    cluster = build_example_cluster(
        f"{cloud}.k8s.local",
        base=base,
        now=now,
        cloud=cloud,
        control_planes=control_planes,
        kubernetes_version="1.35.0",
        environment=environment,
    )
    write_state_store(store, cluster, keysets=keysets)
    return {entry.key: store.read(entry.key) for entry in store.list()}


S3_ENVIRONMENT = {
    "AWS_REGION": "us-east-1",
    "S3_ENDPOINT": "http://10.0.0.1:8443",
    "S3_REGION": "us-east-1",
    "S3_ACCESS_KEY_ID": "accesskey",
    "S3_SECRET_ACCESS_KEY": "secret",
}


@pytest.mark.parametrize(
    ("cloud", "archive", "top", "control_planes"),
    [("metal", "metal.tar.xz", "metal.k8s.local", 1), ("aws", "aws-ha-kindnet.tar.xz", "kindnet.k8s.local", 3)],
    ids=["metal", "aws"],
)
def test_example_store_has_same_objects_and_document_fields_as_real_store(
    cloud: Literal["metal", "aws"], archive: str, top: str, control_planes: int, keysets: dict[str, Keyset]
) -> None:
    real = load_real_store(archive, top)
    example = build_example_store(cloud, control_planes, keysets, **S3_ENVIRONMENT)

    missing = {key for key in set(real) - set(example) if not key.startswith(ONLY_REAL_OBJECTS)}
    added = {
        key for key in set(example) - set(real) if not key.startswith("igconfig/")
    }  # On bare metal kops stores no igconfig objects. `kops toolbox enroll` generates them.
    assert (missing, added) == (set(), set())

    for key in sorted(set(real) & set(example)):
        if key.startswith("addons/"):
            continue
        real_values = set(iter_key_paths(load_yaml(real[key], where=key)))
        example_values = set(iter_key_paths(load_yaml(example[key], where=key)))
        only_real = {path for path in real_values - example_values if not is_known_difference(key, path, ONLY_REAL)}
        only_example = {
            path for path in example_values - real_values if not is_known_difference(key, path, ONLY_EXAMPLE)
        }
        assert (key, only_real, only_example) == (key, set(), set())


def test_etcd_manager_flags_match_real_store_except_names_and_versions(
    keysets: dict[str, Keyset],
) -> None:
    for cloud, archive, top, control_planes in (
        ("metal", "metal.tar.xz", "metal.k8s.local", 1),
        ("aws", "aws-ha-kindnet.tar.xz", "kindnet.k8s.local", 3),
    ):
        real = load_real_store(archive, top)
        example = build_example_store("aws" if cloud == "aws" else "metal", control_planes, keysets)
        for key in (key for key in real if key.startswith("manifests/etcd/")):
            real_values = [flag.replace(top, "NAME") for flag in parse_manager_flags(real[key])]
            example_values = [flag.replace(f"{cloud}.k8s.local", "NAME") for flag in parse_manager_flags(example[key])]
            assert [flag for flag in real_values if not is_expected_to_differ(flag)] == [
                flag for flag in example_values if not is_expected_to_differ(flag)
            ]
            assert [flag.partition("=")[0] for flag in real_values] == [
                flag.partition("=")[0] for flag in example_values
            ]


def test_metal_nodeup_config_matches_aws_except_cloud_settings(
    keysets: dict[str, Keyset],
) -> None:
    real = load_real_store("aws-ha-kindnet.tar.xz", "kindnet.k8s.local")
    example = build_example_store("metal", 1, keysets)

    for role, theirs_group, ours_group in (
        ("control-plane", "control-plane-us-east-1a", "control-plane-main"),
        ("node", "nodes-us-east-1a", "nodes-main"),
    ):
        real_values = set(
            iter_key_paths(load_yaml(real[f"igconfig/{role}/{theirs_group}/nodeupconfig.yaml"], where=""))
        )
        example_values = set(
            iter_key_paths(load_yaml(example[f"igconfig/{role}/{ours_group}/nodeupconfig.yaml"], where=""))
        )
        aws_only = {"KubeletConfig.cloudProvider", "Networking.kindnet"}
        assert {
            path
            for path in real_values - example_values
            if not is_known_difference("nodeupconfig.yaml", path, ONLY_REAL)
        } == aws_only
        assert example_values - real_values == set()


def iter_key_paths(document: object, prefix: str = "") -> Iterator[str]:
    """Yield the dotted path of every key in a document. All elements of a list share one path."""
    if isinstance(document, dict):
        for key, value in document.items():
            path = f"{prefix}.{key}" if prefix else str(key)
            yield path
            yield from iter_key_paths(value, path)
    elif isinstance(document, list):
        for element in document:
            yield from iter_key_paths(element, f"{prefix}[]")


def is_known_difference(key: str, path: str, exceptions: dict[str, str]) -> bool:
    found = f"{key.rpartition('/')[2]}:{path}"
    return any(found == known or found.startswith((f"{known}.", f"{known}[")) for known in exceptions)


def parse_manager_flags(content: bytes) -> list[str]:
    document = load_yaml(content, where="")
    assert isinstance(document, dict)
    arguments = document["spec"]["containers"][0]["args"]
    return [str(argument) for argument in arguments[3:]]


def is_expected_to_differ(flag: str) -> bool:
    """Return whether a flag differs by design: in its bucket, its etcd version, or its per-cluster store on metal."""
    return flag.startswith(("--backup-store=", "--static-config="))
