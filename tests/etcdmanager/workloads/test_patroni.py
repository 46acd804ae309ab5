"""Restore a cluster in which the real Patroni has moved PostgreSQL's primary since the backup.

The earlier primary then falls behind, so Patroni would never promote it. A rewound lock would make it the primary.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.etcdmanager.workloads.client import ApiError, Client, build, has_condition
from tests.etcdmanager.workloads.control_plane import poll, running_control_plane
from tests.etcdmanager.workloads.kubelet import running_machines
from tests.etcdmanager.workloads.manifests import build_account, build_workload
from tests.etcdmanager.workloads.patroni import Member, require_programs, running_member

pytestmark = [pytest.mark.etcd, pytest.mark.kubernetes, pytest.mark.slow, pytest.mark.timeout(900)]

ROWS = "100000"
COUNT_ROWS = "select count(*) from orders"
#: The kind and name of Patroni's lock, for each of its two modes. Each mode runs in the namespace of that name.
LOCKS = {"endpoints": ("Endpoints", "pg"), "configmaps": ("ConfigMap", "pg-leader")}


class Database:
    def __init__(self, api: Client) -> None:
        self.api = api
        self.members: dict[str, Member] = {}

    def install(self) -> None:
        workload = build_workload("StatefulSet", "pg", "spilo:1", 2)
        workload["spec"]["template"]["metadata"]["labels"]["cluster-name"] = "pg"
        workload["spec"]["template"]["spec"]["serviceAccountName"] = "pg"
        account = build_account("pg", {"": ["configmaps", "endpoints", "pods", "services"]})
        service = build("Service", "pg", spec={"ports": [{"port": 5432}]})
        for document in (build("Namespace", self.api.namespace), *account, service, workload):
            self.api.acting_as("helm").create(document)

    def start_member(self, name: str, stack: ExitStack, logs: Path) -> None:
        assert poll(lambda: has_condition(self.api.find("Pod", name) or {}, "Ready"))
        log = logs / f"{self.api.namespace}-{name}.log"
        use_endpoints = self.api.namespace == "endpoints"
        member = running_member(self.api, self.api.find("Pod", name), log, use_endpoints=use_endpoints)
        self.members[name] = stack.enter_context(member)

    def read_lock(self) -> dict[str, str]:
        with suppress(ApiError):
            if lock := self.api.find(*LOCKS[self.api.namespace]):
                return lock["metadata"].get("annotations", {})
        return {}

    def find_primary(self) -> Member | None:
        """Return the member that holds the lock, if it accepts writes."""
        member = self.members.get(self.read_lock().get("leader"))
        return member if member and member.query("select pg_is_in_recovery()") == "f" else None

    def is_replicating_from(self, name: str) -> bool:
        return self.members[name].query("select state from pg_stat_replication") == "streaming"

    def switch_over(self) -> bool:
        with closing(HTTPConnection("127.0.0.1", self.members["pg-0"].rest_port, timeout=60)) as connection:
            connection.request("POST", "/switchover", json.dumps({"leader": "pg-0", "candidate": "pg-1"}))
            connection.getresponse().read()
        return self.read_lock().get("leader") == "pg-1"

    def write_without_replica(self) -> None:
        for sql in (
            "alter role standby nologin",
            "select pg_terminate_backend(pid, 10000) from pg_stat_replication",
            f"insert into orders select generate_series(1, {ROWS})",
        ):
            assert self.members["pg-1"].query(sql) is not None, sql


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def wait_for_each(databases: list[Database], holds: Callable[[Database], object]) -> None:
    assert poll(lambda: all(map(holds, databases)), 120)


def wait_for_renewal(databases: list[Database]) -> None:
    """Wait until a leader has written each lock again. With the lock, it publishes the position of its log."""
    before = {database: database.read_lock().get("renewTime") for database in databases}
    wait_for_each(databases, lambda one: one.read_lock().get("renewTime") not in {None, before[one]})


def test_primary_has_all_committed_rows_after_a_restore_to_before_a_switchover(
    tmp_path: Path, stack: ExitStack
) -> None:
    require_programs()
    plane = stack.enter_context(running_control_plane(tmp_path))
    stack.enter_context(running_machines(plane.api, "machine-a", "machine-b"))
    databases = [Database(plane.api.within(namespace)) for namespace in LOCKS]
    for database in databases:
        database.install()
        database.start_member("pg-0", stack, tmp_path)
    wait_for_each(databases, Database.find_primary)
    for database in databases:
        assert database.members["pg-0"].query("create table orders(id int)")
        database.start_member("pg-1", stack, tmp_path)
    wait_for_each(databases, lambda one: one.is_replicating_from("pg-0"))
    backup = plane.back_up()
    for database in databases:
        assert poll(database.switch_over, interval_seconds=2)
    wait_for_each(databases, lambda one: one.is_replicating_from("pg-1"))
    for database in databases:
        database.write_without_replica()
    wait_for_renewal(databases)
    assert [database.members["pg-0"].query(COUNT_ROWS) for database in databases] == ["0", "0"]

    plane.restore(backup)

    wait_for_each(databases, Database.read_lock)
    wait_for_renewal(databases)
    wait_for_each(databases, Database.find_primary)
    rows = {database.api.namespace: database.find_primary().query(COUNT_ROWS) for database in databases}
    assert rows == dict.fromkeys(LOCKS, ROWS)
