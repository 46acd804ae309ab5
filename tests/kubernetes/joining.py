"""Enroll a worker and route its pod network, as an operator and a cloud would."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from tests.kubernetes.control_plane import ControlPlane, get_nested
from tests.machines.harness.bed import Bed
from tests.machines.harness.controller import Controller
from tests.machines.harness.machine import Machine
from tests.machines.harness.site import BUCKET, CLUSTER, S3_ENVIRONMENT

GROUP = "nodes-main"


def enroll_and_boot_worker(
    bed: Bed, control_plane: ControlPlane, *workers: Machine, lives: timedelta | None = None
) -> None:
    """Enroll new machines as `kops toolbox enroll` does, and boot them.

    A fake kops-controller runs on the control plane machine. `lives` is the lifetime of the certificates that it
    issues. None means kops' default.
    """
    address = control_plane.machine.address
    # The fake kops-controller listens on the control plane's address, as the real pod would.
    store = f"s3://{BUCKET}/{CLUSTER}"
    controller = Controller(bed, cluster=CLUSTER, store=store, group=GROUP, environment=S3_ENVIRONMENT)
    controller.start(address, machine=control_plane.machine)
    for worker in workers:
        controller.enroll(worker)
    if lives is not None:
        controller.change(lives=lives.total_seconds())
    user_data = control_plane.site.user_data(group=GROUP)
    for worker in workers:
        control_plane.say(f"{worker.name} is powered on")
        # This is the only name that the cluster's DNS zone provides for a worker.
        worker.boot(user_data=user_data, hosts={f"kops-controller.internal.{CLUSTER}": address})


def label_workers(control_plane: ControlPlane, workers: Iterable[Machine]) -> None:
    """Label each worker's Node with its instance group, as the real kops-controller does in a cloud."""
    for worker in workers:
        control_plane.kubectl(f"label node {worker.name} kops.k8s.io/instancegroup={GROUP}")


def route_pods(bed: Bed, control_plane: ControlPlane, machines: Iterable[Machine]) -> None:
    """Route each node's pod range to its machine, as a cloud's route table does."""
    for machine in machines:
        subnet = get_nested(control_plane.get(f"node {machine.name}"), "spec", "podCIDR")
        assert isinstance(subnet, str), machine.name
        bed.network.route(subnet, machine.address)
