"""The assets of the node that `nodeup explain` measures."""

from __future__ import annotations

from tests.fakes.plan_context import CNI, CONTAINERD

NAMES = ("kubelet", "kubectl", "runc.amd64", "nerdctl-2.0.0-linux-amd64.tar.gz", "crictl-v1.34.0-linux-amd64.tar.gz")
ASSETS = {
    "amd64": [f"{'0' * 64}@{url}" for url in (*(f"https://example.com/{name}" for name in NAMES), CNI, CONTAINERD)]
}
