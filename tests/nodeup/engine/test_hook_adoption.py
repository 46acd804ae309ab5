"""Tests that a migration from upstream's nodeup neither repeats hooks nor loses their edits."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from nodeup.resources.unit import Unit
from tests.fakes.run_context import run_context
from tests.support.simulated_machine import UNITS, Machine, make_file_resource

TOML = "/etc/containerd/config.toml"
SCRIPT = "/opt/format.sh"
KUBECONFIG = "/var/lib/kubelet/kubeconfig"
ONESHOT = f"[Service]\nType=oneshot\nExecStart={SCRIPT}\n"
REMAINING = f"{ONESHOT}RemainAfterExit=yes\nExecStop=/bin/umount /scratch\n"
CONTAINERD = Unit(name="containerd.service", running=True, restart_on=(TOML,))


def install_like_upstream(machine: Machine, definition: str, name: str = "nvme.service") -> Unit:
    """Leave a hook as upstream's nodeup does after a reboot, and return the planned hook."""
    host = machine.host
    context = run_context(machine.host)
    for path, text in ((f"{UNITS}/{name}", definition), (KUBECONFIG, "")):
        host.write(path, text.encode(), mode=0o644)
    host.touch(KUBECONFIG, context.now() + timedelta(seconds=1))
    unit = machine.systemd.unit(name)
    unit.kind = "oneshot"
    unit.is_forgotten = definition == ONESHOT
    unit.active = unit.becomes = "inactive" if unit.is_forgotten else "active"
    return Unit(name=name, definition=definition, running=True, is_hook=True)


@pytest.mark.parametrize("rendering", ["", "[Unit]\nBefore=kubelet.service\n"])
@pytest.mark.parametrize("definition", [ONESHOT, REMAINING])
def test_hook_is_adopted_and_runs_only_after_a_later_change(definition: str, rendering: str) -> None:
    machine = Machine()
    script = make_file_resource(SCRIPT, "#!/bin/sh\n", mode=0o550)
    hook = replace(install_like_upstream(machine, definition), definition=definition + rendering)
    machine.host.write(SCRIPT, b"#!/bin/sh\n", mode=0o440)

    assert "0 restarts" in machine.plan(script, hook)[-1]
    for _ in range(2):
        assert machine.apply(script, hook).is_complete
    assert machine.systemd.unit(hook.name).started == 0

    machine.apply(make_file_resource(SCRIPT, "#!/bin/bash\n"), hook)
    assert machine.systemd.unit(hook.name).started == 1


@pytest.mark.parametrize("is_hook", [True, False])
def test_mount_is_not_restarted(is_hook: bool) -> None:
    machine = Machine()
    mount = replace(install_like_upstream(machine, "[Mount]\nWhere=/data\n", "data.mount"), is_hook=is_hook)

    assert machine.apply(mount).is_complete
    assert machine.systemd.unit(mount.name).started == 0


def test_hook_runs_and_plan_says_so_if_upstream_has_not_run_since_boot() -> None:
    machine = Machine()
    hook = install_like_upstream(machine, ONESHOT)
    machine.host.touch(KUBECONFIG, run_context(machine.host).now() - timedelta(days=365))

    assert machine.plan(hook)[-2].endswith("is not known to have succeeded since boot, so it runs again")
    machine.apply(make_file_resource(KUBECONFIG), hook)
    assert machine.systemd.unit(hook.name).started == 1


@pytest.mark.parametrize("definition", [ONESHOT, REMAINING])
def test_containerd_config_is_kept_although_no_hook_names_it(definition: str) -> None:
    machine = Machine()
    hook = install_like_upstream(machine, definition)
    machine.host.write(TOML, b"ours\nnvidia\n")
    machine.host.write("/etc/older", b"from an older kops\n")
    machine.systemd.unit(CONTAINERD.name).active = "active"

    for _ in range(2):
        assert machine.apply(make_file_resource(TOML), make_file_resource("/etc/older"), CONTAINERD, hook).is_complete

    assert (machine.host.read(TOML), machine.host.read("/etc/older")) == (b"ours\nnvidia\n", b"ours\n")
    assert machine.systemd.unit(hook.name).started == 0
