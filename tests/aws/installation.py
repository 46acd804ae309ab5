"""Settings and the interface shared by the two ways to create the cluster: with and without the real kops."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Protocol

from tests.aws.region.account import REGION
from tests.machines.harness.bed import Bed
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.site import WEB_PORT

CLUSTER = "aws.k8s.local"
BUCKET = "kops-state"
ZONES = tuple(f"{REGION}{letter}" for letter in "abc")
CONTROL_PLANE_GROUP = f"control-plane-{ZONES[0]}"
WORKER_GROUP = f"nodes-{ZONES[0]}"
INSTANCE_TYPE = "t3.medium"
#: Smaller than kops' 20 GiB, because the mock fills every encrypted volume with random bytes.
VOLUME_GIB = 1
#: The worker's extra volume.
EXTRA_DEVICE = "/dev/xvdd"
EXTRA_MOUNT = {"device": "/dev/nvme1n1", "filesystem": "ext4", "path": "/data"}

_RENEW = "/opt/kops/bin/nodeup certs renew kubelet-server --yes"


def _hook(script: str) -> dict[str, object]:
    return {
        "name": "test-certificates",
        "manifest": f"Type=simple\nRemainAfterExit=yes\nExecStart=/bin/sh -c '{script}'\n",
    }


#: Certificates are valid for 15 months, and the test may not log in, so hooks in the spec bring the renewal forward.
#: The control plane gets a kubelet certificate with the shortest allowed lifetime, which protokube must then renew by
#: itself. A worker cannot choose a lifetime, so it requests a renewal at its second boot.
CONTROL_PLANE_HOOK = _hook(
    f"test -e /var/lib/booted || until {_RENEW} --valid-for 10m; do sleep 3; done; touch /var/lib/booted"
)
WORKER_HOOK = _hook(f"test ! -e /var/lib/booted || until {_RENEW}; do sleep 3; done; touch /var/lib/booted")


class Installation(Protocol):
    """The tool that an operator uses to create and change the cluster.

    The constructor prepares all downloads, while the test can still reach package registries.
    """

    #: True if the cluster runs its own network plugin, cloud controller and EBS driver, and so needs no mocks of them.
    has_real_addons: bool

    def create(self) -> None:
        """Create the cluster's state store and AWS resources."""

    def validate(self) -> None:
        """Wait until the tool's own checks of the cluster pass."""


def serve_downloads(bed: Bed) -> Path:
    """Serve a new directory over HTTP on the test bed's network, and return the directory."""
    directory = bed.directory / "web"
    directory.mkdir()
    bed.network.serve(
        sys.executable, "-m", "http.server", "--bind", GATEWAY, "--directory", directory, WEB_PORT, log="web.log"
    )
    return directory
