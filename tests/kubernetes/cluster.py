"""A cluster of one control plane node and one worker, each booted from user data alone.

The class also performs the tasks of the cloud and the operator.
"""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

from tests.kubernetes import addons
from tests.kubernetes.cluster_check import ClusterCheck
from tests.kubernetes.control_plane import ControlPlane, PrivateRegistrySite
from tests.kubernetes.joining import enroll_and_boot_worker, route_pods
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine


class Cluster:
    """A control plane machine and a worker machine."""

    def __init__(self, bed: Bed, executable: Path) -> None:
        self.bed = bed
        self.control_plane = ControlPlane(bed, PrivateRegistrySite(bed, executable))
        self.worker = bed.machine("worker-a", 12)
        self.check = ClusterCheck.for_administrator(bed, self.control_plane.site.administrator, lambda: self.machines)

    @property
    def machines(self) -> tuple[Machine, Machine]:
        """Both machines, control plane first."""
        return self.control_plane.machine, self.worker

    def first_boot(self, *, lives: timedelta | None = None) -> None:
        """Boot the control plane and then the worker for the first time, and wait until the pods respond.

        `lives` is the lifetime of the worker's certificates. None means kops' default.
        """
        control_plane = self.control_plane
        control_plane.boot()
        self._wait_for_control_plane()
        control_plane.wait_for_node()
        control_plane.wait_for_addons(addons.names())
        enroll_and_boot_worker(self.bed, control_plane, self.worker, lives=lives)
        self._wait_for_nodes()
        route_pods(self.bed, control_plane, self.machines)
        self.check.install()
        control_plane.wait_for_pods("hello", len(self.machines), within=240)
        self.check.assert_works()
        control_plane.say("the cluster works")

    def _wait_for_nodes(self) -> None:
        """Wait until both nodes are Ready in their current boot."""
        for machine in self.machines:
            machine.wait_for_boot(240)
            self.control_plane.wait_for_node(machine, within=240)

    def _wait_for_control_plane(self) -> None:
        control_plane = self.control_plane
        control_plane.machine.wait_for_boot(240)
        control_plane.wait_for_nodeup(240)
        control_plane.say("nodeup has finished on the control plane node")
        control_plane.wait_for_api()
