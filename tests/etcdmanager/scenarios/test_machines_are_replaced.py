"""Test unattended machine replacement in a cloud, with new addresses and lost volumes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from agents.exit_codes import ExitCode
from etcdmanager.config.spec import kops_cluster_from_url
from etcdmanager.daemon.status.read import read_report
from tests.etcdmanager.manager_commands import run_etcd_manager
from tests.etcdmanager.scenarios.helpers import read_cluster_id, read_value, set_member_count, take_backup
from tests.support.etcd_binaries import VERSION, etcd_binaries
from tests.support.isolated_group import DNS_SUFFIX, IsolatedGroup, in_own_network, isolated_group
from tests.support.released import unpack_released

pytestmark = [pytest.mark.etcd, pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(900)]

ScenarioRunner = Callable[[Callable[[IsolatedGroup], Awaitable[None]]], None]

#: kops ships only the latest patch of a minor, and runs it for a cluster spec that pins an earlier one.
PINNED = f"{VERSION.rpartition('.')[0]}.{int(VERSION.rpartition('.')[2]) - 1}"


@pytest.fixture
def play(request: pytest.FixtureRequest, tmp_path: Path) -> ScenarioRunner:
    """Return a function that runs a scenario on a group of three members."""

    def run(scenario: Callable[[IsolatedGroup], Awaitable[None]]) -> None:
        if in_own_network(request, tmp_path):
            with isolated_group(tmp_path, 3) as group:
                asyncio.run(asyncio.wait_for(scenario(group), 800))

    return run


def boot_and_run(group: IsolatedGroup, *names: str) -> None:
    for name in names:
        group.boot(name)
        group.run(name)


def test_cluster_grows_to_three_and_replaces_deleted_volume(play: ScenarioRunner) -> None:
    async def scenario(group: IsolatedGroup) -> None:
        set_member_count(group, 1)
        boot_and_run(group, "etcd-a")
        await group.until_written("etcd-a", b"key", b"value")
        original = await read_cluster_id(group, "etcd-a")

        # kops rewrites the spec before the new machines exist, and may change the version in the same update.
        set_member_count(group, 3, version=PINNED)
        await group.until(lambda: group.find_wait_reason("no-peer-to-add") != "")
        boot_and_run(group, "etcd-b", "etcd-c")
        await group.until_healthy(within=150)
        await group.until(lambda: not group.find_wait_reason("version-differs"), within=150)
        await group.until_healthy()

        lost = group.leader()
        group.terminate(lost, delete_volume=True)
        boot_and_run(group, lost)
        await group.until_healthy(within=200)
        assert await read_value(group, lost) == b"value"
        assert await read_cluster_id(group, lost) == original

    play(scenario)


@pytest.mark.parametrize("gone", [(), ("etcd-c",)], ids=["all-return", "one-stays-away"])
def test_empty_machines_form_no_cluster_until_backup_is_restored(play: ScenarioRunner, gone: tuple[str, ...]) -> None:
    async def scenario(group: IsolatedGroup) -> None:
        set_member_count(group, 3, version=PINNED)
        boot_and_run(group, *group.names)
        await group.until_written("etcd-a", b"key", b"value", within=120)
        await take_backup(group, "before-the-loss")
        await group.until_written("etcd-a", b"later", b"than the backup")

        for name in group.names:
            group.terminate(name, delete_volume=True)
        returning = [name for name in group.names if name not in gone]
        boot_and_run(group, *returning)
        # The new machines may or may not have discovered a peer that stays away.
        codes = ("S1-cluster-was-created", *(("S1-peer-may-hold-data",) if gone else ()))
        # The command checks --gone against the store's report, which follows the leader's own status by a few seconds.
        await group.until(lambda: any(code in read_report(group.store, "main").message for code in codes), within=120)
        assert [manager.etcd_pid() for manager in group.managers.values()] == [None] * len(returning)

        consent = ("--yes", "--cluster", kops_cluster_from_url(group.store_url), f"--binaries={etcd_binaries(VERSION)}")
        done = await run_etcd_manager(
            group, "restore-backup", "main", "latest", "--timeout=3m", *consent, *(f"--gone={name}" for name in gone)
        )
        assert done.returncode == ExitCode.OK, done.stderr + group.logs()
        boot_and_run(group, *gone)
        await group.until_healthy(within=150)
        assert [await read_value(group, name) for name in group.names] == [b"value"] * 3

    play(scenario)


async def wait_for_full_mesh(group: IsolatedGroup) -> None:
    """Wait until every etcd has open connections to every other etcd.

    Raft keeps working if only one direction is rejected, so writes alone would not detect that.
    """

    def is_connected(name: str, other: str) -> bool:
        target = group.machines[other]
        connections = group.connections(name)
        return sum(connections.count((address, group.peer_port)) for address in (target.ipv4, target.ipv6)) >= 2

    pairs = [(name, other) for name in group.machines for other in group.machines if name != other]
    await group.until(lambda: all(is_connected(*pair) for pair in pairs), within=120)
    for name in group.machines:
        await group.until_written(name, b"key", b"value")


@pytest.mark.parametrize("old_ipv6", [False, True], ids=["from-ipv4", "from-ipv6"])
def test_rolling_update_to_ipv6_keeps_quorum(play: ScenarioRunner, tmp_path: Path, *, old_ipv6: bool) -> None:
    """The released version announces IPv4 by default.

    Given the IPv6 address, it behaves like upstream: its certificate and /etc/hosts contain only that address.
    """

    async def scenario(group: IsolatedGroup) -> None:
        released = unpack_released(tmp_path / "released")
        for name in group.names:
            group.boot(name)
        for name in group.names:
            group.run(name, ipv6=old_ipv6, source=released)
        await group.until_healthy(within=120)

        for name in ("etcd-a", "etcd-b"):
            group.terminate(name)
            await wait_for_full_mesh(group)
            group.boot(name)
            group.run(name, ipv6=True)
            await wait_for_full_mesh(group)

        # The last machine is upgraded in place, and gets another address and certificate.
        group.run("etcd-c", ipv6=True)
        expected = {f"{machine.ipv6}\t{name}{DNS_SUFFIX}" for name, machine in group.machines.items()}
        await group.until(lambda: all(read_hosts_records(group, name) == expected for name in group.names), within=120)
        await wait_for_full_mesh(group)
        group.terminate("etcd-a")
        await wait_for_full_mesh(group)

    play(scenario)


def read_hosts_records(group: IsolatedGroup, name: str) -> set[str]:
    return {line for line in (group.machines[name].etc / "hosts").read_text().splitlines() if line.endswith(DNS_SUFFIX)}
