"""`etcd-manager list-backups`: list the backups in a store, newest first, with details from their manifests."""

from __future__ import annotations

import argparse
import re
from dataclasses import replace
from datetime import UTC, datetime

from agents.cli.options import get_common_options
from agents.cli.output import print_result
from agents.cli.tables import format_table
from agents.codec.encode import encode_attributes
from agents.errors import AccessError
from agents.exit_codes import ExitCode
from agents.values.durations import format_age
from agents.values.timestamps import format_timestamp
from etcdmanager.commands.common.deleted_cluster import explaining_deletion
from etcdmanager.commands.common.option_values import parse_since
from etcdmanager.commands.common.target import add_cluster_arguments, format_error_with_hint, resolve_target
from etcdmanager.daemon.status.formatting import format_count, format_size
from etcdmanager.daemon.status.read import require_cluster
from etcdmanager.daemon.status.store_damage import find_store_damage, read_report_if_any
from etcdmanager.daemon.status.versions import read_cluster_versions
from etcdmanager.operations.backup_queries.checked_timeline import _read_writer_report
from etcdmanager.operations.backup_queries.restorable_windows import exclude_refused_bases
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage.deleted import (
    count_deleted_backups,
    describe_deleted_backups,
    format_recovery_hint,
)
from etcdmanager.stored.backups.storage.details import BackupDetails, _classify, read_backup_details
from etcdmanager.stored.backups.storage.store import BackupStore, ListedBackup
from etcdmanager.stored.control.recorder import is_recorder_store
from etcdmanager.stored.deltas._read_periods import read_periods
from etcdmanager.stored.deltas.point_in_time import RestorableWindow, _list_windows

_COLUMNS = ("ID", "NAME", "AGE", "SIZE", "ETCD", "REVISION", "KEYS", "MEMBERS", "STATE", "WHY")
_WIDE_COLUMNS = ("LEASES", "DB", "TOOK", "LABEL", "SHA256")
_RIGHT_ALIGNED = {"ID", "AGE", "SIZE", "REVISION", "KEYS", "MEMBERS", "LEASES", "DB", "TOOK"}


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    parser.add_argument(
        "--since", metavar="TIME|REVISION", help="list only backups taken since this point, such as 24h or 02:50"
    )
    parser.add_argument(
        "-o",
        "--output",
        choices=("table", "wide", "json", "legacy"),
        default="table",
        help="select the output format; legacy prints only names, like upstream's tool",
    )
    add_cluster_arguments(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    """List the backups.

    The exit code is 2 if the newest state is missing or cannot be restored, and 5 if the store has no configured
    cluster.
    """
    target = resolve_target(arguments, arguments.etcd)
    backups = target.backups
    listed = backups.list()
    if not listed:
        with explaining_deletion(target):
            require_cluster(target.store)  # Report a mistyped URL as an error instead of printing an empty list.
    if arguments.output == "legacy" and not get_common_options(arguments).json:
        print(f"Backup Store: {backups.url}")
        for backup in listed:
            print(backup.text)
        return ExitCode.OK
    now = datetime.now(UTC)
    selected = listed
    if arguments.since:
        oldest = parse_since(arguments.since, now=now, backups=backups)
        selected = tuple(backup for backup in listed if backup.taken_at >= oldest)
    versions = read_cluster_versions(target.store, target.etcd)
    rows = read_backup_details(backups, selected, versions)
    report = read_report_if_any(backups)
    windows = _list_windows(read_periods(backups, _read_writer_report(report)))
    # A window can start before --since.
    earlier = tuple(backup for backup in listed if windows and backup not in selected)
    windows = exclude_refused_bases(windows, [*rows, *read_backup_details(backups, earlier, versions)])
    headers = (*_COLUMNS, *_WIDE_COLUMNS) if arguments.output == "wide" else _COLUMNS
    latest = backups.resolve("latest", listed) if listed else None
    cells = [
        _format_cells(row, "L" if row.listed is latest else number, now)[: len(headers)]
        for number, row in enumerate(rows)
    ]
    deleted = count_deleted_backups(target.store, listed)
    text = (
        format_table(headers, cells, right=_RIGHT_ALIGNED)
        if rows
        else _format_empty_listing(backups, listed, since=arguments.since, deleted=deleted)
    )
    text += f"\n! {describe_deleted_backups(deleted)}; {format_recovery_hint(backups.url)}" if deleted else ""
    text += _format_read_errors(rows)
    text += "".join(
        f"\n! {row.listed.text} is corrupt: {row.corruption}; after a repair, run verify-backup on it"
        for row in rows
        if row.corruption
    )
    if refusals := [row.refusal for row in rows if row.refusal is not None]:
        text += f"\n! {len(refusals)} of {len(rows)} backups cannot be restored: {format_error_with_hint(refusals[0])}"
    command = _choose_restore_command(target) if windows else ""
    text += "".join(f"\n{_format_restore_window(window, command, now)}" for window in windows)
    damage = find_store_damage(backups, report)
    text += f"\n! {damage.reason}" if damage else ""
    items, points = [_build_document(row) for row in rows], [_build_window_document(window) for window in windows]
    options = get_common_options(arguments)
    options = replace(options, json=options.json or arguments.output == "json")
    print_result(
        options,
        "BackupList",
        {**target.identity_fields, "store": backups.url, "items": items, "pointInTime": points}
        | ({"deletedBackups": deleted, "hint": format_recovery_hint(backups.url)} if deleted else {})
        | ({"problems": [damage]} if damage else {}),
        text,
    )
    return ExitCode.OK if rows and rows[0].is_restorable and not damage else ExitCode.FINDING


def _format_read_errors(rows: list[BackupDetails]) -> str:
    """Return one line for each kind of read error, naming the newest affected backup."""
    by_code: dict[str, list[AccessError]] = {}
    for row in rows:
        if row.error is not None:
            by_code.setdefault(row.error.code, []).append(row.error)
    return "".join(
        (
            f"\n! {len(errors)} of {len(rows)} backups are partly or completely unreadable: "
            f"{format_error_with_hint(errors[0])}"
        )
        for errors in by_code.values()
    )


def _choose_restore_command(target: Target) -> str:
    if is_recorder_store(target.store):
        return "export-snapshot FILE"
    return "restore-backup" if target.etcd == "main" else f"restore-backup {target.etcd}"


def _format_restore_window(window: RestorableWindow, command: str, now: datetime) -> str:
    first = format_timestamp(window.first.taken_at)
    revisions = f"revisions {window.first.revision} to {window.last_revision}"
    if window.until is None:
        return (
            f"! deltas from {first} onward cover {revisions}, but {window.problem_with} cannot be read: "
            f"{window.problem}"
        )
    until = format_timestamp(window.until)
    return (
        f"restorable to any point from {first} to {until} ({format_age(now - window.until)} ago), {revisions}: "
        f"{command} --at TIME{'' if window.is_checked else ' (older deltas were not checked for gaps)'}"
    )


def _build_window_document(window: RestorableWindow) -> dict[str, object]:
    return {
        "lineage": str(window.lineage),
        "from": window.first.taken_at,
        "until": window.until,
        "problem": window.problem,
        "firstRevision": window.first.revision,
        "lastRevision": window.last_revision,
        "checked": window.is_checked,
    }


def _format_empty_listing(
    backups: BackupStore, listed: tuple[ListedBackup, ...], *, since: str | None, deleted: int
) -> str:
    if not listed:
        return f"no backups found in {backups.url}" + ("" if deleted else " (check the store URL)")
    period = f"in the last {since}" if re.fullmatch(r"([\d.]+ ?[a-z]+)+(?<!ago)", str(since)) else f"since {since}"
    return f"{backups.url} has {len(listed)} backups, but none {period}; the newest is {listed[-1].text}"


def _format_cells(row: BackupDetails, number: int | str, now: datetime) -> list[object]:
    """Return the table cells for `_COLUMNS` followed by `_WIDE_COLUMNS`."""
    manifest, listed = row.manifest, row.listed
    return [
        number,
        listed.text,
        format_age(now - listed.taken_at),
        format_size(listed.size_bytes),
        row.version or None,
        str(manifest.revision) if manifest else None,
        format_count(manifest.keys) if manifest else None,
        len(manifest.members) if manifest else None,
        row.state,
        (manifest.reason if manifest else "")
        + (" (kept)" if listed.kept else "")
        + (" (wrong clock)" if listed.dated_ahead else ""),
        manifest.leases if manifest else None,
        format_size(manifest.db_size_bytes) if manifest else None,
        f"{manifest.took_seconds:.1f}s" if manifest else None,
        manifest.label if manifest else "",
        manifest.gz_sha256[:12] if manifest else None,
    ]


def _build_document(row: BackupDetails) -> dict[str, object]:
    manifest = row.manifest
    document: dict[str, object] = {
        "name": row.listed.text,
        **encode_attributes(row.listed, "taken_at", "size_bytes"),
        "etcdVersion": row.version,
        "state": _classify(row).value,
        "restorable": row.is_restorable,
        **encode_attributes(row.listed, "kept", "dated_ahead"),
    }
    if (error := row.error or row.refusal) is not None:
        document |= {"code": error.code, "error": str(error)}
    if row.corruption:
        document["corruption"] = row.corruption
    if manifest is not None:
        document |= {
            **encode_attributes(manifest, "revision", "keys", "leases", "db_size_bytes"),
            "members": [member.name for member in manifest.members],
            **encode_attributes(manifest, "reason", "label", "encryption_key"),
            "checks": [{"kind": check.kind, "at": check.checked_at} for check in manifest.checks],
        }
    return document
