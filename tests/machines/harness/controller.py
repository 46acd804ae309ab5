"""Run the fake kops-controller on a test bed's network, and enroll machines with it."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from agents.pki.keypair import export_public_key_pem, generate_ec_key
from nodeup.bootstrap.tokens import MACHINE_KEY
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually

ROOT = Path(__file__).resolve().parents[3]
PORT = 3988


class Controller:
    """A fake kops-controller process. It reads the cluster's state store, which workers cannot access."""

    def __init__(
        self, bed: Bed, *, cluster: str, store: str, group: str, environment: Mapping[str, str] | None = None
    ) -> None:
        self._bed = bed
        self._cluster = cluster
        self._store = store
        self._group = group
        self._environment = {"PYTHONPATH": str(ROOT), **(environment or {})}
        self._world = bed.directory / "world.json"
        self._log = bed.directory / "controller.jsonl"
        self._known: dict[str, object] = {}
        self._process: subprocess.Popen[bytes] | None = None
        self.change()

    def start(self, address: str, *, machine: Machine | None = None) -> None:
        """Start the controller on the bridge or in a machine's network namespace, and wait until it responds."""
        self._process = self._bed.network.serve(
            sys.executable, "-m", "tests.fakes.kops_controller", "--cluster", self._cluster, "--store", self._store,
            "--world", self._world, "--log", self._log, "--listen", address, "--port", PORT,
            log="controller.log", environment=self._environment, namespace=machine.namespace if machine else None,
        )  # fmt: skip
        health_check = (
            "curl",
            "--silent",
            "--fail",
            "--insecure",
            "--noproxy",
            "*",
            f"https://{address}:{PORT}/healthz",
        )
        eventually(
            lambda: self._bed.network.run(*health_check, check=False).stdout == "ok",
            within=60,
            what="the fake kops-controller",
        )

    def stop(self) -> None:
        """Stop the controller process."""
        assert self._process is not None
        self._process.terminate()
        self._process.wait(20)

    def enroll(self, machine: Machine) -> str:
        """Give the machine a key and register it, as `kops toolbox enroll` does. Return the public key as PEM."""
        public_key = install_machine_key(machine)
        machines = dict(self._known.get("machines", {}))
        self.change(machines={**machines, machine.name: {"publicKey": public_key, "instanceGroup": self._group}})
        return public_key

    def change(self, **world: object) -> None:
        """Update the world file: `ready`, `answer`, `lives` or `machines` (tests/fakes/kops_controller_program.py)."""
        self._known |= world
        part = self._world.with_suffix(".part")
        part.write_text(json.dumps(self._known))
        part.rename(self._world)

    def requests(self) -> list[dict[str, object]]:
        """Return the controller's log of requests and response statuses."""
        return [json.loads(line) for line in self._log.read_text().splitlines()] if self._log.exists() else []


def install_machine_key(machine: Machine) -> str:
    """Write an identity key to a powered-off machine, and return the public key as PEM."""
    key = generate_ec_key()
    machine.put(MACHINE_KEY, key.reveal(), mode=0o600)
    return export_public_key_pem(key).decode()
