"""Run the commands in docs/getting-started/migration.md to migrate machines from upstream's agents and back."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.machines.conftest import executable  # noqa: F401 - imported as a fixture
from tests.machines.control_plane_node import ControlPlaneNode, etcdctl
from tests.machines.harness.bed import Bed
from tests.machines.harness.doc_commands import commands
from tests.machines.harness.machine import Machine
from tests.machines.harness.shell import eventually
from tests.machines.harness.site import CLUSTER
from tests.machines.takeover import (
    hand_over_to_upstream_pod,
    list_main_etcd_processes,
    list_test_keys,
    read_etcd_ids,
)
from tests.machines.worker_node import Worker

MEMBER = f"{CLUSTER}--main--0"
pytestmark = [pytest.mark.machine, pytest.mark.slow, pytest.mark.timeout(1800)]


def read_page_commands(heading: str) -> str:
    return commands("getting-started/migration.md", heading)


def install_upstream_stub(machine: Machine) -> None:
    """Replace nodeup with a stub, and delete the state that upstream's nodeup does not keep."""
    machine.run(
        "cd /opt/kops/bin && printf '#!/bin/sh\\necho of kops\\n' > stub && chmod 755 stub && mv stub nodeup && "
        "rm -r /var/lib/node-agents/nodeup"
    )


@pytest.fixture
def light(executable: Path) -> Iterator[ControlPlaneNode]:  # noqa: F811 - the parameter requests the imported fixture
    with Bed("page") as bed:
        yield ControlPlaneNode(bed, executable)


def test_migration_guide_migrates_control_plane_and_rolls_it_back(light: ControlPlaneNode) -> None:
    machine = light.machine
    light.boot()
    light.wait_until_running()
    hand_over_to_upstream_pod(machine)
    light.wait_for_etcd("main")
    etcdctl(machine, "main", "put /kept/kops yes")
    before = read_etcd_ids(machine)
    install_upstream_stub(machine)
    safety_check = "./etcd-manager members --safe-to-stop"

    output = machine.run(
        read_page_commands("Migrate a control-plane node").replace(
            f"{safety_check} etcd-c", f"{safety_check} {MEMBER} || test $? = 4"
        ),
        timeout=600,
    ).stdout

    assert f"NOT safe: only 0 of 1 voters would be serving without {MEMBER}, but quorum requires 1" in output, (
        "upstream's manager should be the leader and the only member"
    )

    assert (read_etcd_ids(machine), list_test_keys(machine)) == (before, ["/kept/kops"])
    assert machine.run("systemctl is-active stand-in-pod", check=False).stdout.strip() == "inactive"

    machine.run(read_page_commands("Roll back to the upstream agents"), timeout=300)

    assert machine.run("/opt/kops/bin/nodeup").stdout == "of kops\n"
    eventually(lambda: list_main_etcd_processes(machine) != [], within=60, what="the etcd of upstream's pod")
    light.wait_for_etcd("main")
    assert (read_etcd_ids(machine), list_test_keys(machine)) == (before, ["/kept/kops"])


def test_migration_guide_migrates_ready_worker_without_kops_controller(executable: Path) -> None:  # noqa: F811
    with Bed("page") as bed:
        worker = Worker(bed, executable)
        machine = worker.machine
        worker.boot()
        worker.wait_until_joined()
        worker.nodeup("apply --profile kops")
        install_upstream_stub(machine)
        worker.site.controller.change(ready=["worker-a"])
        config = shlex.quote(worker.site.node_config().read_text())
        machine.run(f"printf %s {config} > /opt/kops/conf/nodeupconfig.yaml")
        requests = worker.statuses()

        machine.run(read_page_commands("Migrate a worker"), timeout=600)

        machine.wait_active("protokube.service")
        machine.run("systemctl restart kops-configuration", timeout=120)
        worker.nodeup("verify")
        assert worker.statuses() == requests

        page = read_page_commands("Roll back to the upstream agents").splitlines()
        machine.run("\n".join(line for line in page if "etcd" not in line), timeout=300)

        assert machine.run("/opt/kops/bin/nodeup").stdout == "of kops\n"
        assert machine.run("systemctl is-active protokube", check=False).stdout.strip() == "inactive"
