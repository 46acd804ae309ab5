"""Find the backups that have expired, and delete them on an operator's request.

The cluster's retention is read from this node, from the leader's report, or from the kops state store.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta

from agents.codec.documents import as_list, as_mapping, load_yaml
from agents.diagnostics.diagnosis import try_observe, value_or_none
from agents.errors import AccessError, AgentError, none_on_error
from agents.stores.concurrent import MAX_CHANGES, map_requests
from agents.stores.url import open_store
from agents.user_input.retention import KEEP_ALL_PERIOD, PRIMARY_VARIABLES, read_retention_variables
from agents.values.backup_layout import KOPS_STORES
from agents.values.counts import count_of
from agents.values.timestamps import format_second
from etcdmanager.config.spec import DEFAULT_DAILY_RETENTION, DEFAULT_HOURLY_RETENTION
from etcdmanager.daemon.status.upstream import find_upstream_cluster
from etcdmanager.operations.backup_admin.retention_choice import ClusterRetention
from etcdmanager.operations.target.node_config import (
    load_config_for_target,
    read_local_settings,
    read_recorder_settings,
)
from etcdmanager.operations.target.selection import is_same_url
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage.retention import RetentionPolicy
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.control.access_errors import raise_if_deletes_are_denied


def find_expired_backups(target: Target, backups: BackupStore, retention: RetentionPolicy) -> tuple[str, ...]:
    """Return the backups that the policy no longer covers, except those that a queued or running restore uses."""
    in_use = {entry.command.backup for entry in target.control.observe().open_commands}
    return backups.find_expired(datetime.now(UTC), retention, protected=in_use)


def delete_backups(
    target: Target, backups: BackupStore, expired: Sequence[str]
) -> tuple[tuple[str, ...], dict[str, AccessError]]:
    """Delete the expired backups that are not pinned by now. Return their names, and the errors of any others.

    `expired` already excludes the most recent verified backups, which must never be deleted (rule S6). They are not
    checked for again here, because that would list the store once per backup.
    """
    errors: dict[str, AccessError] = {}
    gone: set[str] = set()

    def delete(name: str) -> None:
        try:
            if backups.discard_unless_pinned(name, datetime.now(UTC), gone.add):
                gone.add(name)
        except AccessError as error:
            raise_if_deletes_are_denied(backups.store, error)
            errors[name] = error

    try:
        list(map_requests(delete, expired, backups.url, limit=MAX_CHANGES))
    finally:
        # After an error or Ctrl-C, this includes the backups whose data is only partly deleted.
        if deleted := tuple(name for name in expired if name in gone):
            target.control.ring_doorbell()
            target.record_event(
                "prune",
                f"deleted {count_of(len(deleted), 'backup')}, {deleted[0]} to {deleted[-1]}"
                if deleted[1:]
                else f"deleted {deleted[0]}",
            )
    failed = {name: errors[name] for name in expired if name in errors}
    return tuple(name for name in deleted if name not in failed), failed


def read_cluster_retention(target: Target) -> ClusterRetention | None:
    """Return the retention of the target's managers or recorder, or None if it is unknown."""
    if local := _read_local(target):
        return ClusterRetention(policy=local, source="this node's configuration", is_local=True)
    report = target.control.read_leader_report()
    # An old report counts, because a full store accepts no new one. Upstream would leave it behind, though.
    if (
        report
        and report.hourly_retention_seconds > 0
        and report.daily_retention_seconds > 0
        and find_upstream_cluster(target.store, target.etcd) is None
    ):
        policy = RetentionPolicy(
            hourly=timedelta(seconds=report.hourly_retention_seconds),
            daily=timedelta(seconds=report.daily_retention_seconds),
        )
        return ClusterRetention(policy=policy, source=f"the leader's report of {format_second(report.reported_at)}")
    if target.kops_config_base and (found := none_on_error(AgentError, lambda: list(_iter_kops_policies(target)))):
        policy = RetentionPolicy(hourly=max(each.hourly for each in found), daily=max(each.daily for each in found))
        return ClusterRetention(policy=policy, source=f"the kops state store {target.kops_config_base}")
    return None


def _read_local(target: Target) -> RetentionPolicy | None:
    if config := value_or_none(try_observe(lambda: load_config_for_target(target))):
        return RetentionPolicy(hourly=config.hourly_retention, daily=config.daily_retention)
    # A manager's file gets here if it is invalid, for example because of a retention of "84 months".
    of_manager = read_local_settings(target.etcd, target.config_path, needed=False)
    for flags, variables in (of_manager, read_recorder_settings(target.etcd)):
        if is_same_url(flags.get("backup-store", ""), target.store.url):
            return _parse_variables(variables)
    return None


def _iter_kops_policies(target: Target) -> Iterator[RetentionPolicy]:
    """Yield the retention in the completed spec and in each manager's manifest, if they describe the target's store."""
    where = target.kops_config_base
    state = open_store(where, environment=os.environ)

    def get(document: object, *path: str) -> object:
        for name in path:
            document = as_mapping(document or {}, where=where).get(name)
        return document

    def read_items(key: str, field: str) -> Sequence[object]:
        return as_list(get(load_yaml(state.read(key), where=where), "spec", field) or [], where=where)

    def parse_env(owner: object) -> dict[str, str]:
        return {
            str(get(item, "name")): str(get(item, "value")) for item in as_list(get(owner, "env") or [], where=where)
        }

    clusters = read_items("cluster-completed.spec", "etcdClusters")
    cluster = next((item for item in clusters if get(item, "name") == target.etcd), None)
    url = get(cluster, "backups", "backupStore") or f"{where}/{KOPS_STORES}/{target.etcd}"
    if cluster is None or not is_same_url(str(url), target.store.url):
        return
    days = get(cluster, "manager", "backupRetentionDays")
    yield _parse_variables(
        {PRIMARY_VARIABLES[1]: "" if days is None else f"{days}d"} | parse_env(get(cluster, "manager"))
    )
    for entry in state.list("manifests/etcd"):
        if entry.key.rpartition("/")[2].startswith((f"{target.etcd}-", f"{target.etcd}.")):
            yield from (_parse_variables(parse_env(container)) for container in read_items(entry.key, "containers"))


def _parse_variables(variables: Mapping[str, str]) -> RetentionPolicy:
    periods = {name: KEEP_ALL_PERIOD for name in PRIMARY_VARIABLES if variables.get(name)}
    periods |= read_retention_variables(variables).periods
    hourly, daily = PRIMARY_VARIABLES
    return RetentionPolicy(
        hourly=periods.get(hourly, DEFAULT_HOURLY_RETENTION), daily=periods.get(daily, DEFAULT_DAILY_RETENTION)
    )
