"""Build a `PlanContext` from a worker configuration with the fields that an older kops release writes.

Source: tests/integration/update_cluster/minimal-aws of each release. `tests/conformance/test_older_stores.py` uses the
real files.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from nodeup.planners.context import PlanContext
from tests.fakes.plan_context import plan_context

PAUSE = "registry.k8s.io/pause:3.9"


def older_context(
    minor: int,
    *,
    containerd: Mapping[str, object] | None = None,
    kubelet: Mapping[str, object] | None = None,
    config: Mapping[str, object] | None = None,
    **options: Any,
) -> PlanContext:
    """Return the context of a node whose configuration kops 1.`minor` wrote."""
    version = "1.7.28" if minor <= 33 else "2.1.9"
    names = ["kubelet", "ecr-credential-provider-linux-amd64", f"containerd-{version}-linux-amd64.tar.gz", "runc.amd64"]
    if minor <= 33:
        names += ["nerdctl-1.7.4-linux-amd64.tar.gz", "crictl-v1.29.0-linux-amd64.tar.gz"]
    return plan_context(
        config={
            "Assets": {"amd64": [f"{'0' * 64}@https://example.com/{name}" for name in names]},
            "KubernetesVersion": f"1.{minor}.0",
            "containerdConfig": {
                "version": version,
                **({"sandboxImage": PAUSE} if minor >= 35 else {}),
                **(containerd or {}),
            },
            **({"usesLegacyGossip": False} if minor <= 36 else {}),
            **(config or {}),
        },
        kubelet={**({"podInfraContainerImage": PAUSE} if minor <= 34 else {}), **(kubelet or {})},
        **options,
    )
