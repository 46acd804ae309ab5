"""Tests for the protokube process: readiness, watchdog, single-instance lock and status."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.protokube.sandbox import Sandbox
from tests.support.rhel8_filter import rhel8_prefix

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(
        os.geteuid() != 0
        or not Path("/dev/loop-control").exists()
        or shutil.which("mkfs.ext4", path="/usr/sbin:/sbin") is None,
        reason="needs root, loop devices and e2fsprogs",
    ),
]

ROOT = Path(__file__).resolve().parents[2]
PROTOKUBE = ("env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "protokube.cli")


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    with Sandbox(tmp_path) as made:
        yield made


class RunningProtokube:
    """A protokube process and the socket that receives its systemd notifications."""

    def __init__(self, process: subprocess.Popen[bytes], channel: socket.socket) -> None:
        self.process = process
        self._channel = channel

    def wait_for(self, message: str) -> str:
        """Return the next systemd notification that starts with `message`."""
        while not (received := self._channel.recv(4096).decode()).startswith(message):
            pass
        return received


@contextmanager
def run_protokube(sandbox: Sandbox, config: Path, *, through: tuple[str, ...] = ()) -> Iterator[RunningProtokube]:
    path = sandbox.directory / "notify"
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        channel.bind(str(path))
        channel.settimeout(60)
        environment = {**os.environ, "NOTIFY_SOCKET": str(path), "WATCHDOG_USEC": "600000"}
        process = subprocess.Popen(
            [*sandbox.command_prefix, *through, *PROTOKUBE, "run", "--config", config],
            env=environment,
            stderr=subprocess.DEVNULL,
        )
        try:
            yield RunningProtokube(process, channel)
        finally:
            process.kill()
            process.wait()


def read_status(sandbox: Sandbox) -> dict[str, object]:
    document = json.loads(sandbox(*PROTOKUBE, "status", "--json", check=False))
    assert isinstance(document, dict)
    return document


def test_protokube_is_ready_after_preparing_volumes_and_pings_watchdog(sandbox: Sandbox) -> None:
    with run_protokube(sandbox, sandbox.write_config({"path": sandbox.create_device()})) as protokube:
        protokube.wait_for("READY=1")
        assert sandbox.read_publication()["member"] == "main-0"
        protokube.wait_for("WATCHDOG=1")
        protokube.wait_for("WATCHDOG=1")
        assert read_status(sandbox)["state"] == "running"


def test_protokube_formats_and_mounts_volume_under_rhel8_system_call_filter(sandbox: Sandbox) -> None:
    config = sandbox.write_config({"path": sandbox.create_device()})
    with run_protokube(sandbox, config, through=rhel8_prefix("protokube.service")) as protokube:
        protokube.wait_for("READY=1")
        assert sandbox.read_publication()["member"] == "main-0"


def test_protokube_is_ready_without_disk_and_reports_waiting_for_it(sandbox: Sandbox) -> None:
    link = sandbox.directory / "disk"
    with run_protokube(sandbox, sandbox.write_config({"path": str(link)})) as protokube:
        protokube.wait_for("READY=1")
        document = read_status(sandbox)
        assert document["state"] == "waiting"
        assert str(link) in json.dumps(document["waiting"])

        link.symlink_to(sandbox.create_device())

        protokube.wait_for("STATUS=1 of 1 volumes published")


def test_second_protokube_instance_is_refused(sandbox: Sandbox) -> None:
    config = sandbox.write_config({"path": sandbox.create_device()})
    with run_protokube(sandbox, config) as protokube:
        protokube.wait_for("READY=1")
        second = subprocess.run(
            [*sandbox.command_prefix, *PROTOKUBE, "run", "--config", config],
            capture_output=True,
            check=False,
            timeout=60,
        )
        assert second.returncode == 7
        assert str(protokube.process.pid).encode() in second.stderr


def test_unmounted_volume_is_mounted_again(sandbox: Sandbox) -> None:
    with run_protokube(sandbox, sandbox.write_config({"path": sandbox.create_device()})) as protokube:
        protokube.wait_for("STATUS=1 of 1")
        sandbox("umount", "/mnt/master-main")
        while sandbox("sh", "-c", "mountpoint -q /mnt/master-main || echo gone"):
            protokube.wait_for("WATCHDOG=1")
        # protokube removes the old publication before it remounts, so any publication seen now is the new one.
        while "mountedAt" not in sandbox("cat", "/run/node-agents/volumes/main.json", check=False):
            protokube.wait_for("WATCHDOG=1")


def test_sigterm_stops_protokube_and_leaves_volumes_mounted(sandbox: Sandbox) -> None:
    with run_protokube(sandbox, sandbox.write_config({"path": sandbox.create_device()})) as protokube:
        protokube.wait_for("READY=1")
        protokube.process.send_signal(signal.SIGTERM)
        assert protokube.process.wait(timeout=60) == 0
    sandbox("mountpoint", "/mnt/master-main")
    assert sandbox.read_publication()["member"] == "main-0"


def test_volumes_and_doctor_commands_report_blank_disk_without_changing_it(sandbox: Sandbox) -> None:
    device = sandbox.create_device()
    config = sandbox.write_config({"path": device}, allowFormat=False)
    (row,) = json.loads(sandbox(*PROTOKUBE, "volumes", "--json", "--config", config))["items"]
    assert (row["device"], row["content"], row["phase"], row["mounted at"]) == (device, "blank", "located", None)
    assert "format-not-allowed" in sandbox(*PROTOKUBE, "doctor", "--config", config, check=False)
    assert not any(Path(device).read_bytes())
