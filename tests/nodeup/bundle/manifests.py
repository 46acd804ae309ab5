"""A sample bundle manifest."""

from __future__ import annotations

from nodeup.bundle.manifest import (
    BundledImage,
    BundleEntry,
    BundleManifest,
)

MANIFEST = BundleManifest(
    cluster_name="demo.example.com",
    instance_group="control-plane-main",
    role="ControlPlane",
    kubernetes_version="1.34.0",
    architectures=("amd64",),
    with_secrets=True,
    packages=("iptables",),
    images=(
        BundledImage(
            reference="registry.k8s.io/pause:3.10.1", architecture="amd64", path="images/pause.tar", is_run=True
        ),
    ),
    entries=(
        BundleEntry(path="assets/sha256:00_kubelet", sha256="00" * 32, size_bytes=7),
        BundleEntry(path="boot/kube_env.yaml", sha256="", size_bytes=0),
    ),
)
