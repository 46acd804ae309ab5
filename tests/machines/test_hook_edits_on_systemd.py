"""Hooks that edit nodeup's files on a booted worker, through later runs, a rollback and a reboot."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from pathlib import Path

import pytest

from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.worker_site import GROUP
from tests.machines.worker_node import NODEUP, Worker

pytestmark = [pytest.mark.machine, pytest.mark.slow]

FLAGS = "/etc/sysconfig/kubelet"
TOML = "/etc/containerd/config.toml"
#: Every hook appends without checking, so an edit that is made twice shows.
HOOKS = [
    {
        "name": "flags",
        "before": ["kubelet.service"],
        "manifest": f"Type=oneshot\nExecStart=/bin/sh -c 'sleep 2; echo TUNED=yes >>{FLAGS}'",
    },
    {
        "name": "limits",
        "before": ["containerd.service"],
        "manifest": (
            "Type=oneshot\nRemainAfterExit=yes\n"
            r"ExecStart=/bin/sed -i '/^Type=notify/a Environment=TUNED=yes' /lib/systemd/system/containerd.service"
        ),
    },
    {
        "name": "format",
        "before": ["containerd.service"],
        "manifest": "Type=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c 'echo ran >>/run/format'",
    },
]


def _add_hooks(worker: Worker, bed: Bed) -> None:
    config = worker.site.node_config()
    boot = bed.directory / f"boot/{GROUP}/kube_env.yaml"
    without = re.sub(r"^Hooks:.*\n(?:[- ].*\n)*", "", config.read_text(), flags=re.MULTILINE)
    config.write_text(f"{without}Hooks: {json.dumps([HOOKS, None])}\n")
    digest = base64.b64encode(hashlib.sha256(config.read_bytes()).digest()).decode()
    boot.write_text(re.sub(r"(?<=NodeupConfigHash: ).*", digest, boot.read_text()))


def _check_edits(machine: Machine) -> list[str]:
    """Check that both services run with their edits, and return their process IDs."""
    pids = []
    for unit, path in (("kubelet", FLAGS), ("containerd", "/lib/systemd/system/containerd.service")):
        pids.append(machine.run(f"systemctl show --value -p MainPID {unit}").stdout.strip())
        assert machine.run(f"cat {path}").stdout.count("TUNED=yes") == 1
        assert "TUNED=yes" in machine.run(f"tr '\\0' ' ' </proc/{pids[-1]}/environ").stdout
    assert machine.run("cat /run/format").stdout == "ran\n"
    return pids


def test_services_keep_the_edits_of_hooks(executable: Path) -> None:
    with Bed("edits") as bed:
        worker = Worker(bed, executable)
        machine = worker.machine
        _add_hooks(worker, bed)
        worker.boot()
        worker.wait_until_joined(within=300)
        pids = _check_edits(machine)
        assert f"{FLAGS} is kept" in worker.nodeup("verify")

        machine.run("systemctl restart kops-configuration", timeout=200)
        assert _check_edits(machine) == pids

        # containerd restarts to load the edit. The kubelet does not.
        machine.run(f"echo '# nvidia' >>{TOML}; systemctl restart kops-configuration", timeout=200)
        assert _check_edits(machine)[0] == pids[0]
        assert f"{TOML} is kept" in machine.run("journalctl -u kops-configuration").stdout

        machine.run(f"{NODEUP} rollback --yes", timeout=200)
        _check_edits(machine)

        machine.reboot(within=200)
        worker.wait_until_joined(within=300)
        _check_edits(machine)
