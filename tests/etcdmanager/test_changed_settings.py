"""Test that real managers restart etcd for changed settings and CAs, one member at a time."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agents.errors import RefusedError
from agents.pki.issue import create_self_signed_ca
from agents.pki.keypair import generate_rsa_key, is_signed_by
from etcdmanager.daemon.member.runtime.procfs import read_environment
from etcdmanager.daemon.member.tls.certificates import PEERS_CA
from tests.support.managers import ManagerGroup, manager_group
from tests.support.released import RELEASES, unpack_released
from tests.support.write_load import MAX_WRITE_GAP_SECONDS, find_missing_writes, run_write_load, until_written

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(400)]

SETTING = "ETCD_SNAPSHOT_COUNT"


def restart_managers(group: ManagerGroup, *names: str, value: str = "") -> None:
    """Restart managers with another value of the setting, as `nodeup apply` does. Their etcds keep running."""
    group.environment = {SETTING: value} if value else {}
    for name in names:
        group.kill(name)
        group.start(name)


def read_setting(group: ManagerGroup, name: str) -> str | None:
    """Return the value with which a member runs, or None if it is not running."""
    environment = read_environment(group.managers[name].etcd_pid() or 0)
    return environment.get(SETTING, "") if environment else None


def is_settled(group: ManagerGroup, name: str) -> bool:
    """Return whether a rollout's trial would accept this member."""
    is_serving = group.managers[name].status().get("state") in {"running", "degraded"}
    return is_serving and not group.find_wait_reason("restart-pending", name)


async def until_settled(group: ManagerGroup, *names: str) -> None:
    await group.until(lambda: all(is_settled(group, name) for name in names), within=120)


def test_setting_changed_on_all_members_at_once_restarts_them_without_losing_quorum(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy()
        await until_settled(group, *group.names)
        async with run_write_load(group) as load:
            await until_written(load, 20)
            restart_managers(group, *group.names, value="4321")
            while not all(is_settled(group, name) for name in group.names):
                assert [read_setting(group, name) for name in group.names].count(None) <= 1, group.logs()
                await asyncio.sleep(0.02)
            assert [read_setting(group, name) for name in group.names] == ["4321"] * 3
            await until_written(load, load.written + 20)
        async with group.client("etcd-a") as client:
            assert await find_missing_writes(client, load.written) == []
        assert load.longest_pause < MAX_WRITE_GAP_SECONDS
        logs = "".join(manager.log() for manager in group.managers.values())
        assert logs.count(f"restarting etcd for a change of {SETTING}\n") == 3
        assert "moved the raft leadership" in logs

    with manager_group(tmp_path, 3) as group:
        asyncio.run(scenario(group))


def test_invalid_setting_stops_only_one_member_and_can_be_rolled_back(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await group.until_healthy()
        await until_settled(group, *group.names)
        spared = group.managers["etcd-b"].etcd_pid()

        restart_managers(group, "etcd-a", value="invalid")
        await group.until(lambda: "exited after" in group.managers["etcd-a"].log())
        restart_managers(group, "etcd-b", value="invalid")
        await group.until(lambda: "cannot spare this member until etcd-a" in group.find_wait_reason("restart-pending"))
        await group.until_written("etcd-b", b"key", b"value")
        assert not is_settled(group, "etcd-a")

        restart_managers(group, "etcd-b", "etcd-a")
        await until_settled(group, *group.names)
        assert [read_setting(group, name) for name in group.names] == [""] * 3
        assert group.managers["etcd-b"].etcd_pid() == spared

        # Without quorum, the member serves no client, so nothing is lost by restarting it.
        group.kill("etcd-a", etcd=True)
        group.kill("etcd-c", etcd=True)
        restart_managers(group, "etcd-b", value="4321")
        await group.until(lambda: read_setting(group, "etcd-b") == "4321")

    with manager_group(tmp_path, 3) as group:
        asyncio.run(scenario(group))


def test_quota_below_the_database_size_does_not_restart_etcd(tmp_path: Path) -> None:
    async def scenario(group: ManagerGroup) -> None:
        group.start_all()
        await until_settled(group, "etcd-a")
        for index in range(6):
            await group.until_written("etcd-a", b"%d" % index, b"x" * 500_000)
        pid = group.managers["etcd-a"].etcd_pid()

        group.environment = {"ETCD_QUOTA_BACKEND_BYTES": "2000000"}
        group.kill("etcd-a")
        group.start("etcd-a")
        await group.until(lambda: "2000000 bytes is too small" in group.find_wait_reason("restart-refused"))
        await group.until_written("etcd-a", b"key", b"value")
        assert group.managers["etcd-a"].etcd_pid() == pid

        # A start after a crash does use the quota. The status then shows the alarm, on which a trial fails.
        group.kill("etcd-a", etcd=True)
        group.start("etcd-a")
        await until_settled(group, "etcd-a")
        async with group.client("etcd-a") as client:
            with pytest.raises(RefusedError, match="database space exceeded"):
                await client.put(b"key", b"value")
        await group.until(lambda: group.managers["etcd-a"].status()["details"]["member"]["alarms"] == ["NOSPACE"])

    with manager_group(tmp_path, 1) as group:
        asyncio.run(scenario(group))


def test_single_member_of_previous_release_restarts_only_for_changed_cas_and_settings(tmp_path: Path) -> None:
    tree = unpack_released(tmp_path / "released", RELEASES[-1])

    async def restart(group: ManagerGroup, value: str) -> bool:
        """Restart the manager, and return whether etcd has restarted too."""
        before = group.managers["etcd-a"].etcd_pid()
        restart_managers(group, "etcd-a", value=value)
        await until_settled(group, "etcd-a")
        assert read_setting(group, "etcd-a") == value
        return group.managers["etcd-a"].etcd_pid() != before

    async def scenario(group: ManagerGroup) -> None:
        group.through["etcd-a"] = ("env", "-C", str(tree), f"PYTHONPATH={tree}")
        group.start_all()
        await until_settled(group, "etcd-a")
        group.through.clear()
        assert not await restart(group, "4321")

        now = datetime.now(UTC)
        key = generate_rsa_key()
        pki = group.directory / "pki-etcd-a"
        new_ca = create_self_signed_ca("new", key=key, not_before=now - timedelta(2), not_after=now + timedelta(3650))
        (pki / f"{PEERS_CA}.crt").write_bytes((pki / f"{PEERS_CA}.crt").read_bytes() + new_ca)
        assert await restart(group, "4321")
        (pki / f"{PEERS_CA}.key").write_bytes(key.reveal())
        assert await restart(group, "4321")
        (certificate,) = group.managers["etcd-a"].data_dir.glob("pki/*/peers/me.crt")
        assert is_signed_by(certificate.read_bytes(), new_ca)

        assert not await restart(group, "4321")
        assert await restart(group, "")

    with manager_group(tmp_path / "group", 1, environment={SETTING: "4321"}) as group:
        asyncio.run(scenario(group))
