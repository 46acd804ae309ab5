"""Test watch, doctor, certs, drill, pause, history and metrics against a real cluster."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.control.audit_log import AuditLog
from etcdmanager.stored.control.pause import LeaderPause, PauseFile
from tests.etcdmanager.manager_commands import run_etcd_manager, write_manager_config
from tests.support.etcd_binaries import CACHE, VERSION
from tests.support.managers import ManagerGroup, manager_group
from tests.support.ports import free_ports

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


async def fetch_metrics(port: int) -> str:
    def get() -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
            text: str = response.read().decode()
            return text

    return await asyncio.to_thread(get)


def test_diagnostic_commands_metrics_and_history_describe_live_cluster(tmp_path: Path) -> None:
    (port,) = free_ports(1)

    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_written("etcd-a", b"/registry/pods/a/b", b"x")
        await group.until_written("etcd-a", b"/registry/secrets/a/b", b"x")
        config = write_manager_config(group, "etcd-a", port)
        assert (await run_etcd_manager(group, "backup-now", "main")).returncode == ExitCode.OK

        watched = await run_etcd_manager(
            group, "watch", "--config", str(config), "--count", "2", "--interval", "100ms", "--json"
        )
        assert watched.returncode == ExitCode.OK, watched.stderr
        samples = [json.loads(line) for line in watched.stdout.splitlines()]
        assert [sample["toldBy"] for sample in samples] == ["asked", "asked"]
        assert 0 < samples[1]["members"][0]["answeredInSeconds"] < 60
        assert samples[0]["fsyncP99Seconds"] > 0

        drilled = await run_etcd_manager(group, "drill", "--config", str(config), "--binaries", str(CACHE), "--json")
        assert drilled.returncode == ExitCode.OK, drilled.stderr
        found = json.loads(drilled.stdout)
        assert found["counts"] == {"/registry/pods/": 1, "/registry/secrets/": 1}
        assert found["hashNotCompared"] == ""
        assert found["living"] == {"atRevision": found["revision"], "counts": found["counts"]}

        certificates = await run_etcd_manager(group, "certs", "--config", str(config), "--json")
        assert certificates.returncode == ExitCode.OK, certificates.stdout
        assert {row["role"] for row in json.loads(certificates.stdout)["items"]} == {"ca", "manager", "etcd"}

        examined = await run_etcd_manager(group, "doctor", "--config", str(config), "--json")
        rules = [(item["rule"], item["evidence"]) for item in json.loads(examined.stdout)["items"]]
        assert {rule for rule, _ in rules} <= {"EM073", "EM003", "EM013"}, rules

        status = await run_etcd_manager(group, "status", "main", "-W", "--count", "2", "--interval", "10ms", "--json")
        assert len(status.stdout.splitlines()) == 2

        await group.until(lambda: "WAL fsync" in (group.directory / "etcd-a.status.json").read_text())

        text = await fetch_metrics(port)
        assert "etcd_manager_elections_total 1.0" in text
        assert 'etcd_manager_backups_taken_total{kind="request"}' in text
        assert 'role="etcd"' in text
        events = {(event.what, event.text.split()[0]) for event in AuditLog(group.store).read_events()}
        assert {
            ("leadership", "etcd-a"),
            ("formation", "decided"),
            ("formation", "formed"),
            ("backup-now", "backed"),
        } <= events
        assert ("drill", found["backup"].rstrip(":") + ":") in events

    with manager_group(tmp_path, 1, extra=(f"--etcd-manager-metrics-port={port}",)) as group:
        asyncio.run(scenario(group))


def test_paused_leader_does_not_create_cluster_until_resumed(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        now = datetime.now(UTC)
        file = PauseFile(group.store.child("control"))
        file.write(LeaderPause(until=now + timedelta(hours=1), by="root@test", since=now, reason="INC-1"))
        group.start_all()
        await group.until(lambda: "decide formation" in group.find_wait_reason("paused"))
        assert "root@test until" in group.find_wait_reason("paused")
        assert not group.control.is_created()

        resumed = await run_etcd_manager(group, "resume", "main")

        assert resumed.returncode == ExitCode.OK
        await group.until_written("etcd-a", b"key", b"value")

    with manager_group(tmp_path, 1) as group:
        asyncio.run(scenario(group))


def test_doctor_command_with_fix_flag_recreates_cluster_spec_from_live_cluster(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_written("etcd-a", b"key", b"value")
        await group.until(group.control.is_created)
        group.store.delete("control/etcd-cluster-spec")

        async def fixed() -> bool:
            return "recreated control/etcd-cluster-spec" in (await run_etcd_manager(group, "doctor", "--fix")).stdout

        for _ in range(60):
            if await fixed():
                break
        assert group.control.read_spec() == ClusterSpec(member_count=1, etcd_version=VERSION)

    with manager_group(tmp_path, 1) as group:
        asyncio.run(scenario(group))
