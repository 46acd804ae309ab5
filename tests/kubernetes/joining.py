"""Enroll a worker and route its pod network, as an operator and a cloud would."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable
from datetime import timedelta
from pathlib import Path

from tests.kubernetes.control_plane import ControlPlane, get_nested
from tests.machines.harness.bed import Bed
from tests.machines.harness.controller import Controller
from tests.machines.harness.machine import Machine
from tests.machines.harness.site import BUCKET, CLUSTER, S3_ENVIRONMENT

GROUP = "nodes-main"
_HOST_TYPE = Path(__file__).with_name("kops_hosts.yaml")


def enroll_and_boot_worker(
    bed: Bed, control_plane: ControlPlane, *workers: Machine, lives: timedelta | None = None
) -> None:
    """Enroll new machines as `kops toolbox enroll` does, and boot them.

    Each machine gets a Host object. Its Node has no group label, because kops-controller sets none on bare metal.
    A fake kops-controller runs on the control plane machine. `lives` is the lifetime of the certificates that it
    issues. None means kops' default.
    """
    address = control_plane.machine.address
    # The fake kops-controller listens on the control plane's address, as the real pod would.
    store = f"s3://{BUCKET}/{CLUSTER}"
    controller = Controller(bed, cluster=CLUSTER, store=store, group=GROUP, environment=S3_ENVIRONMENT)
    controller.start(address, machine=control_plane.machine)
    _apply(control_plane, _HOST_TYPE.read_text())
    control_plane.kubectl("wait --for condition=Established crd/hosts.kops.k8s.io")
    for worker in workers:
        host = {
            "apiVersion": "kops.k8s.io/v1alpha2",
            "kind": "Host",
            "metadata": {"name": worker.name, "namespace": "kops-system"},
            "spec": {"instanceGroup": GROUP, "publicKey": controller.enroll(worker)},
        }
        _apply(control_plane, json.dumps(host))
    if lives is not None:
        controller.change(lives=lives.total_seconds())
    user_data = control_plane.site.user_data(group=GROUP)
    for worker in workers:
        control_plane.say(f"{worker.name} is powered on")
        # This is the only name that the cluster's DNS zone provides for a worker.
        worker.boot(user_data=user_data, hosts={f"kops-controller.internal.{CLUSTER}": address})


def route_pods(bed: Bed, control_plane: ControlPlane, machines: Iterable[Machine]) -> None:
    """Route each node's pod range to its machine, as a cloud's route table does."""
    for machine in machines:
        subnet = get_nested(control_plane.get(f"node {machine.name}"), "spec", "podCIDR")
        assert isinstance(subnet, str), machine.name
        bed.network.route(subnet, machine.address)


def _apply(control_plane: ControlPlane, manifest: str) -> None:
    control_plane.kubectl(f"apply --server-side --filename - <<< {shlex.quote(manifest)}")
