"""Boot a worker in a set of situations, and observe how the boot settles."""

from __future__ import annotations

import base64
import hashlib
import re
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.machines.comparison.situation import Deb, Outcome, Situation
from tests.machines.harness.bed import Bed
from tests.machines.harness.machine import Machine
from tests.machines.harness.network import GATEWAY
from tests.machines.harness.shell import eventually, host
from tests.machines.harness.worker_site import CONTROLLER, GROUP, WorkerSite

#: Seconds from the end of cloud-init. This allows several of upstream's 10 s pauses and of our backoffs, and is less
#: than the timeouts after which a deadlock would end by itself.
SETTLE_SECONDS = 150
_REPOSITORY = "/var/local/repository"


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """The state of a booted machine."""

    outcome: Outcome
    #: The names of the situations whose check fails.
    failed_checks: frozenset[str]
    #: The log of nodeup's unit in this boot, followed by systemd's queued jobs.
    log: str


@contextmanager
def boot_worker(executable: Path, situations: Sequence[Situation]) -> Iterator[Machine]:
    """Boot a worker with the nodeup in the directory `executable`, and yield it when cloud-init has finished."""
    with Bed("comparison") as bed:
        site = WorkerSite(bed, executable)
        _write_configuration(site.node_config(), bed.directory / f"boot/{GROUP}/kube_env.yaml", situations)
        machine = bed.machine("worker-a", 21)
        site.controller.enroll(machine)
        _write_image(machine, situations)
        devices = {Path(str(mount["device"])).name for row in situations for mount in row.volume_mounts}
        shebang, script = site.user_data().split("\n", 1)
        machine.boot(
            user_data="\n".join((shebang, "set -e", *(row.prepare for row in situations), script)),
            hosts={CONTROLLER: GATEWAY},
            volumes={device: bed.volume(device) for device in devices},
        )
        assert machine.wait_for_boot(300)["errors"] == [], machine.read("/var/log/cloud-init-output.log")
        yield machine


def observe_until(
    is_settled: Callable[[Observation], bool], machine: Machine, situations: Sequence[Situation]
) -> Observation:
    """Return the first observation that is settled, or the last one before the timeout."""
    deadline = time.monotonic() + SETTLE_SECONDS

    def observe() -> Observation | None:
        seen = _observe(machine, situations)
        return seen if is_settled(seen) or time.monotonic() > deadline else None

    return eventually(observe, within=2 * SETTLE_SECONDS, what="the boot to settle", every=2)


def _observe(machine: Machine, situations: Sequence[Situation]) -> Observation:
    def run(command: str) -> str:
        return machine.run(command, check=False).stdout

    outcome = Outcome.BLOCKED
    failed = [row.name for row in situations]
    if run("systemctl is-active kubelet containerd").split() == ["active", "active"]:
        unit = run("systemctl show kops-configuration -p ActiveState -p ExecMainExitTimestampMonotonic")
        has_ended = "ActiveState=inactive" in unit and re.search("Monotonic=[1-9]", unit)
        outcome = Outcome.FINISHES if has_ended else Outcome.RETRIES
        failed = run("\n".join(f"({row.check}) >&2 || echo {row.name}" for row in situations)).split()
    log = run("journalctl -b -u kops-configuration -o cat | cut -c -500; systemctl list-jobs")
    return Observation(outcome=outcome, failed_checks=frozenset(failed), log=log)


def _write_configuration(path: Path, boot_path: Path, situations: Sequence[Situation]) -> None:
    """Add the situations to the instance group's configuration, and its new hash to the boot configuration."""
    config = yaml.safe_load(path.read_text())
    config["packages"] = [name for row in situations for name in row.packages]
    config["FileAssets"] = [asset for row in situations for asset in row.file_assets]
    config["VolumeMounts"] = [mount for row in situations for mount in row.volume_mounts]
    # The instance group's hooks come first, and then the cluster's.
    config["Hooks"] = [None, [hook for row in situations for hook in row.hooks] or None]
    for row in situations:
        for dotted, value in row.settings.items():
            section, _, key = dotted.rpartition(".")
            (config[section] if section else config)[key] = value
    path.write_text(yaml.safe_dump(config))
    digest = base64.b64encode(hashlib.sha256(path.read_bytes()).digest()).decode()
    boot_path.write_text(yaml.safe_dump(yaml.safe_load(boot_path.read_text()) | {"NodeupConfigHash": digest}))


def _write_image(machine: Machine, situations: Sequence[Situation]) -> None:
    """Write the situations' files, and replace Debian's archive with a repository of their packages."""
    index = ""
    for deb in (deb for row in situations for deb in row.repository):
        control = f"Package: {deb.name}\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: none\n"
        control += f"{deb.control}\n" if deb.control else ""
        archive = _build_deb(deb, control)
        machine.put(f"{_REPOSITORY}/{deb.name}.deb", archive)
        digest = hashlib.sha256(archive).hexdigest()
        index += f"{control}Filename: ./{deb.name}.deb\nSize: {len(archive)}\nSHA256: {digest}\n\n"
    machine.put(f"{_REPOSITORY}/Packages", index)
    machine.put("/etc/apt/sources.list", f"deb [trusted=yes] file:{_REPOSITORY} ./\n")
    for row in situations:
        for path, text in row.files.items():
            machine.put(path, text, mode=0o755 if text.startswith("#!") else 0o644)


def _build_deb(deb: Deb, control: str) -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        metadata = Path(directory, "package/DEBIAN")
        metadata.mkdir(parents=True)
        (metadata / "control").write_text(control)
        (metadata / "postinst").write_text(f"#!/bin/sh\n{deb.postinst}\n")
        (metadata / "postinst").chmod(0o755)
        host("dpkg-deb", "--build", metadata.parent, f"{directory}/package.deb")
        return Path(directory, "package.deb").read_bytes()
