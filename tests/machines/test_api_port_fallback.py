"""Tests on real systemd that a worker's local API port is served by protokube, or else by a fallback proxy."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fakes.api_server import ApiServers
from tests.machines.api_port import REQUEST_COMMAND, SERVERS, plan_worker_files
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually

pytestmark = pytest.mark.machine

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture
def machine(executable: Path, tmp_path: Path) -> Iterator[Machine]:
    """A worker with two fake API servers in separate network namespaces."""
    with Bed("way") as bed:
        worker = bed.machine("worker", 21)
        worker.put("/var/lib/kubelet/kubeconfig", ApiServers(tmp_path).kubeconfig)
        worker.put("/etc/ca.crt", (tmp_path / "ca.crt").read_bytes())
        for name in ("nodeup", "protokube"):
            worker.put(f"/opt/kops/bin/{name}", (executable / "nodeup").read_bytes(), mode=0o755)
        for path, text in plan_worker_files().items():
            worker.put(path, text)
        for address in SERVERS:
            number = int(address.rpartition(".")[2])
            namespace = f"{bed.network.namespace}-{number}"
            bed.network.plug(namespace, number)
            program = (sys.executable, "-m", "tests.fakes.api_server", tmp_path, address, *SERVERS)
            bed.network.serve(*program, log="api.log", environment={"PYTHONPATH": str(ROOT)}, namespace=namespace)
        worker.boot(user_data="#cloud-config\n", hosts={"api.internal.c.example.com": SERVERS[0]})
        yield worker


def find_port_owner(machine: Machine) -> str:
    """Return the name of the process that listens on the API port."""
    shown = machine.run("ss -Hltnp 'sport = 7445'").stdout
    return "protokube" if "systemd" not in shown and shown else "systemd" if shown else "none"


def wait_for_port_owner(machine: Machine, name: str) -> None:
    eventually(lambda: find_port_owner(machine) == name or None, within=60, what=f"{name} to listen on the API port")


def test_worker_reaches_api_whether_or_not_protokube_is_running(machine: Machine) -> None:
    machine.wait_for_boot()
    config = machine.run("cat /etc/node-agents/protokube.yaml").stdout
    nowhere = config.replace(":443", ":444")
    machine.run(f"cat > /etc/node-agents/protokube.yaml <<'END'\n{nowhere}\nEND\nsystemctl start protokube")
    # The API servers may still be starting.
    eventually(
        lambda: machine.run(REQUEST_COMMAND, check=False).stdout.strip() == f"{SERVERS[0]}:443",
        within=60,
        what="a response from the first API server",
        every=0.5,
    )
    assert find_port_owner(machine) == "systemd", "protokube must not take the port while it finds no API server"

    machine.run(f"cat > /etc/node-agents/protokube.yaml <<'END'\n{config}\nEND\nsystemctl restart protokube")
    wait_for_port_owner(machine, "protokube")
    assert machine.run(REQUEST_COMMAND).stdout.strip() in {f"{address}:443" for address in SERVERS}

    machine.run("systemctl stop protokube")
    wait_for_port_owner(machine, "systemd")
    assert machine.run(REQUEST_COMMAND).stdout.strip() == f"{SERVERS[0]}:443"

    machine.run("systemctl start protokube")
    wait_for_port_owner(machine, "protokube")
    machine.run("systemctl kill --signal=KILL protokube")
    assert eventually(
        lambda: machine.run(REQUEST_COMMAND, check=False).stdout.strip() or None,
        within=60,
        what="a response after protokube crashed",
    )
    wait_for_port_owner(machine, "protokube")

    machine.run("echo 'kind: nonsense' > /etc/node-agents/protokube.yaml; systemctl restart --no-block protokube")
    wait_for_port_owner(machine, "systemd")
    eventually(
        lambda: int(machine.run("systemctl show -P NRestarts protokube").stdout) > 2 or None,
        within=60,
        what="a third start",
    )
    assert machine.run(REQUEST_COMMAND).stdout.strip() == f"{SERVERS[0]}:443", (
        "the fallback must keep working while protokube cannot start"
    )
