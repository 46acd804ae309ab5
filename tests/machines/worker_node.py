"""A worker machine on real systemd, with a fake kops-controller."""

from __future__ import annotations

from pathlib import Path

from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import eventually
from tests.machines.harness.worker_site import CONTROLLER, WorkerSite

NODEUP = "/opt/kops/bin/nodeup"
CONF = "--conf /opt/kops/conf/kube_env.yaml"
BOOTSTRAP_DIRECTORY = "/var/lib/node-agents/nodeup/bootstrap"
UNITS = ("containerd.service", "kubelet.service")


class Worker:
    """A worker machine and its supporting services."""

    def __init__(self, bed: Bed, executable: Path) -> None:
        self.site = WorkerSite(bed, executable)
        self.machine = bed.machine("worker-a", 21)
        self.site.controller.enroll(self.machine)

    def boot(self, address: str = GATEWAY) -> None:
        self.machine.boot(user_data=self.site.user_data(), hosts={CONTROLLER: address})

    def wait_until_joined(self, within: float = 180) -> None:
        """Wait until nodeup has succeeded in this boot. If it failed, fail the test with its journal."""
        show = (
            "systemctl show -p Result,ExecMainStartTimestampMonotonic,ExecMainExitTimestampMonotonic "
            "kops-configuration.service"
        )

        def finished_state() -> dict[str, str] | None:
            state = dict(line.split("=", 1) for line in self.machine.run(show).stdout.split())
            started, ended = (int(state[f"ExecMain{edge}TimestampMonotonic"]) for edge in ("Start", "Exit"))
            return state if started and ended >= started else None

        self.machine.wait_for_boot(within)
        state = eventually(finished_state, within=within, what="nodeup's run", every=0.25)
        assert state["Result"] == "success", self.journal()
        for unit in UNITS:
            self.machine.wait_active(unit)

    def wait_for_status(self, text: str, within: float = 90) -> str:
        """Wait until the output of `nodeup status` contains `text`, and return the output."""

        def matching_status() -> str | None:
            output = self.machine.run(f"{NODEUP} status", check=False).stdout
            return output if text in output else None

        return eventually(matching_status, within=within, what=f"status {text!r}", every=0.5)

    def nodeup(self, verb: str, code: int = 0) -> str:
        result = self.machine.run(f"{NODEUP} {verb} {CONF} 2>&1", check=False, timeout=120)
        assert result.returncode == code, result.stdout
        return result.stdout

    def journal(self) -> str:
        return self.machine.run("journalctl -u kops-configuration.service -n 60 --no-pager", check=False).stdout

    def statuses(self) -> list[object]:
        return [request["status"] for request in self.site.controller.requests()]


def digests(machine: Machine) -> dict[str, str]:
    """Return the digest of every key, certificate and kubeconfig, by path."""
    listing = machine.run(
        f"find {BOOTSTRAP_DIRECTORY} /srv/kubernetes /var/lib/kubelet /var/lib/kube-proxy /etc/kubernetes -type f "
        r"\( -name '*.crt' -o -name '*.key' -o -name kubeconfig \) | sort | xargs sha256sum"
    ).stdout
    return {path: digest for digest, path in (line.split() for line in listing.splitlines())}
