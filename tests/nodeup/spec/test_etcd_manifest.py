"""Tests for parsing the etcd-manager static pod manifests that kops generates."""

from __future__ import annotations

import pytest

from agents.errors import SpecError
from nodeup.spec.etcd_manifest import EtcdImage, StaticConfig, StaticNode, read_etcd_manifest

MANIFEST = b"""
apiVersion: v1
kind: Pod
metadata: {labels: {k8s-app: etcd-manager-events}}
spec:
  containers:
  - args: [--log-file=/var/log/etcd.log, --also-stdout, /ko-app/etcd-manager,
      --cluster-name=etcd-events, --volume-tag=a, --volume-tag=b=c]
    env:
    - {name: AWS_REGION, value: us-test-1}
    - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    volumeMounts:
    - {mountPath: /opt/etcd-v3.5.10, name: etcd-v3-5-10}
    - {mountPath: /opt/etcd-v3.5.9, name: etcd-v3-5-10}
    - {mountPath: /run, name: run}
  volumes:
  - {name: run, hostPath: {path: /run}}
  - {name: etcd-v3-5-10, image: {reference: "registry.example.com/etcd:v3.5.10"}}
  - {name: varlogetcd, hostPath: {path: /var/log/etcd-events.log}}
status: {}
"""


#: The manifest format of kops before 1.35, and for Kubernetes before 1.34.
OLDER = b"""
metadata: {labels: {k8s-app: etcd-manager-main}}
spec:
  containers:
  - command:
    - /bin/sh
    - -c
    - mkfifo /tmp/pipe; (tee -a /var/log/etcd.log < /tmp/pipe & ) ; exec /etcd-manager
      --backup-store=s3://b/main --v=6 --volume-tag=a --volume-tag=b=c > /tmp/pipe 2>&1
    volumeMounts: [{mountPath: /opt, name: opt}]
  initContainers:
  - {image: "registry.example.com/kops-utils-cp:1", args: [--target-dir=/opt/kops-utils/, --src=/ko-app/kops-utils-cp]}
  - {image: "registry.example.com/etcd:3.4.13-0", args: [--target-dir=/opt/etcd-v3.4.13, --src=/usr/local/bin/etcd]}
  - {image: "registry.example.com/etcd:3.5.13-0", args: [--target-dir=/opt/etcd-v3.5.13, --src=/usr/local/bin/etcd]}
  - image: registry.example.com/kops-utils-cp:1
    args: [--symlink, --target-dir=/opt/etcd-v3.5.9, --target-dir=/opt/etcd-v3.5.0, --src=/opt/etcd-v3.5.13/etcd]
  volumes:
  - {name: opt, emptyDir: {}}
  - {name: varlogetcd, hostPath: {path: /var/log/etcd.log}}
"""


def test_older_manifest_is_parsed_from_shell_command_and_init_containers() -> None:
    manifest = read_etcd_manifest(OLDER, where="main.yaml")
    assert manifest.flags == {"backup-store": "s3://b/main", "v": "6", "volume-tag": ["a", "b=c"]}
    assert manifest.log_file == "/var/log/etcd.log"
    assert manifest.images == (
        EtcdImage(reference="registry.example.com/etcd:3.4.13-0", versions=("3.4.13",)),
        EtcdImage(reference="registry.example.com/etcd:3.5.13-0", versions=("3.5.0", "3.5.9", "3.5.13")),
    )


def test_manifest_flags_environment_and_log_file_are_parsed() -> None:
    manifest = read_etcd_manifest(MANIFEST, where="events.yaml")
    assert manifest.cluster == "events"
    assert manifest.flag("cluster-name") == "etcd-events"
    assert manifest.repeated_flag("volume-tag") == ("a", "b=c")
    assert manifest.flag("also-stdout") == "true"
    assert manifest.environment == {"AWS_REGION": "us-test-1"}
    assert manifest.log_file == "/var/log/etcd-events.log"


def test_etcd_versions_of_image_are_sorted_numerically() -> None:
    assert read_etcd_manifest(MANIFEST, where="x").images == (
        EtcdImage(reference="registry.example.com/etcd:v3.5.10", versions=("3.5.9", "3.5.10")),
    )


def test_static_config_nodes_are_parsed() -> None:
    assert read_etcd_manifest(MANIFEST, where="x").static is None
    text = b'{"etcdVersion":"3.5.10","nodes":[{"id":"a","ip":["10.0.0.1","node0"]},{"id":"b"}]}'
    static = MANIFEST.replace(b"--also-stdout", b"'--static-config=" + text + b"'")
    assert read_etcd_manifest(static, where="x").static == StaticConfig(
        etcd_version="3.5.10",
        nodes=(StaticNode(id="a", addresses=("10.0.0.1", "node0")), StaticNode(id="b", addresses=())),
    )


def test_static_config_without_etcd_version_is_rejected() -> None:
    static = MANIFEST.replace(b"--also-stdout", b"'--static-config={\"nodes\":[]}'")
    with pytest.raises(SpecError, match=r"events\.yaml: --static-config: etcdVersion"):
        read_etcd_manifest(static, where="events.yaml")


def test_truncated_manifest_is_rejected() -> None:
    """The volumes come near the end. Without them, etcd-manager would be restarted with no etcd binaries."""
    lines = MANIFEST.splitlines(keepends=True)
    for kept in range(len(lines) - 1):
        with pytest.raises(SpecError):
            read_etcd_manifest(b"".join(lines[:kept]), where="main.yaml")


def test_manifest_of_other_pod_is_rejected() -> None:
    with pytest.raises(
        SpecError, match="expected a pod with the label k8s-app: etcd-manager-<cluster>, found 'kube-proxy'"
    ):
        read_etcd_manifest(MANIFEST.replace(b"etcd-manager-events", b"kube-proxy"), where="x")


def test_complete_manifest_without_status_is_accepted() -> None:
    assert read_etcd_manifest(MANIFEST.replace(b"status: {}\n", b""), where="m") == read_etcd_manifest(
        MANIFEST, where="m"
    )


def test_later_environment_variable_without_a_value_unsets_an_earlier_one() -> None:
    manifest = MANIFEST.replace(b"    volumeMounts:", b"    - {name: AWS_REGION}\n    volumeMounts:")
    assert read_etcd_manifest(manifest, where="m").environment == {}


def test_path_with_a_number_that_is_too_long_is_not_an_etcd_version() -> None:
    manifest = read_etcd_manifest(OLDER.replace(b"v3.5.9,", b"v3.5." + b"9" * 5000 + b","), where="main.yaml")

    assert manifest.images[1].versions == ("3.5.0", "3.5.13")
