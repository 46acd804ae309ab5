"""`etcd-manager log [OBJECT...]`: list the changes to objects or keys, oldest first, from the backup store alone."""

from __future__ import annotations

import argparse
import json
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import asdict
from typing import TYPE_CHECKING

from agents.cli.colors import colorize
from agents.cli.core import API_VERSION, get_common_options
from agents.exit_codes import ExitCode
from agents.values.timestamps import format_timestamp
from etcdmanager.apiserver.locate import add_api_server_options, find_api_server
from etcdmanager.backups.keyspace import format_key
from etcdmanager.commands.common.target import get_option
from etcdmanager.commands.contents.change_range import (
    ChangeRange,
    EarlierValues,
    add_range_options,
    describe_gap,
    escape_controls,
    format_second,
    resolve_range,
)
from etcdmanager.commands.contents.log_filter import LogFilter, build_log_filter
from etcdmanager.deltas.buffer import is_heartbeat_key
from etcdmanager.objects.names import ObjectKey, parse_object_key
from etcdmanager.objects.writes import DeletionTracker, WriteDescription, WriteInterpreter
from etcdmanager.timeline.timeline import ChangeKind, HistoryGap, TimedChange

if TYPE_CHECKING:
    from etcdmanager.commands.contents.log_diff import VersionDiffer

#: The widths are fixed, because rows are printed before the later ones are read.
_ROW = "{:<20}  {:>10}  {:<8}  {:<16}  {:<40}  {}"
_HEADER = _ROW.format("TIME", "REVISION", "CHANGE", "NAMESPACE", "OBJECT", "WRITER")


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    parser.add_argument(
        "objects",
        nargs="*",
        metavar="OBJECT",
        help="objects as in kubectl (deploy/web, secret db, pods,svc), or an etcd key and the keys below it",
    )
    parser.add_argument("--prefix", action="store_true", help="treat each OBJECT as a prefix of etcd keys")
    parser.add_argument("--diff", action="store_true", help="show each version as a YAML diff")
    parser.add_argument("--show-secrets", action="store_true", help="show the values of Secrets in diffs")
    add_range_options(parser, default_since="1h, or the whole history if OBJECT is given")
    add_api_server_options(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Print the selected changes while they are read. Notes and hints go to stderr."""
    options = get_common_options(arguments)
    changes = resolve_range(arguments, whole_history=bool(arguments.objects))
    selection = build_log_filter(arguments, changes)
    items = changes.timeline.changes(since=changes.since, until=changes.until, select=selection.select)
    output = _JsonOutput(changes) if options.json else _TextOutput(color=options.color)
    interpreter, deletions, shown = WriteInterpreter(), DeletionTracker(), 0
    with _open_differ(arguments, changes) if arguments.diff else nullcontext() as differ:
        for item, diff in differ.add_diffs(items) if differ else ((item, "") for item in items):
            if isinstance(item, HistoryGap):
                output.write_gap(item)
                if item.loses_changes:
                    interpreter = WriteInterpreter()
                continue
            write = interpreter.describe(item.key, item.value, created=item.kind is ChangeKind.CREATED, time=item.time)
            name = parse_object_key(item.key)
            output.write_change(item, name, write, diff)
            if name is not None and not is_heartbeat_key(item.key):
                deletions.record(name, write.action)
            shown += 1
    output.finish()
    if differ is not None and differ.error is not None:
        raise differ.error
    if not shown:
        _write_note(_explain_empty_result(selection, changes))
    elif (deleted := deletions.most_significant) and not options.json and options.verbosity >= 0:
        _write_note(f"hint: to bring back {deleted}, run: {_build_undelete_command(deleted, arguments)}")
    return ExitCode.OK


@contextmanager
def _open_differ(arguments: argparse.Namespace, changes: ChangeRange) -> Iterator[VersionDiffer]:
    from etcdmanager.apiserver.decoder import open_decoder
    from etcdmanager.commands.common.node_config import etcd_binary_directories
    from etcdmanager.commands.contents.log_diff import VersionDiffer

    directories = etcd_binary_directories(arguments, arguments.etcd)
    with (
        EarlierValues(changes) as earlier,
        open_decoder(lambda: find_api_server(arguments, directories), scratch=changes.scratch) as decoder,
    ):
        yield VersionDiffer(earlier, decoder, show_secrets=arguments.show_secrets)


class _TextOutput:
    """Prints a table whose header appears with its first row."""

    def __init__(self, *, color: bool) -> None:
        self._color = color
        self._pending = [_HEADER]

    def write_change(self, change: TimedChange, name: ObjectKey | None, write: WriteDescription, diff: str) -> None:
        row = _ROW.format(
            format_second(change.time),
            change.revision,
            write.action.value,
            name.namespace if name and name.namespace else "–",
            str(name or format_key(change.key)),
            write.writer or "–",
        )
        text = "\n".join(map(escape_controls, [*self._pending, row, *(diff.split("\n") if diff else ())]))
        sys.stdout.write(f"{colorize(text, shows_changes=True) if self._color else text}\n")
        self._pending = []

    def write_gap(self, gap: HistoryGap) -> None:
        _write_note(f"warning: {gap}")

    def finish(self) -> None:
        """Do nothing, because the table has no footer."""


class _JsonOutput:
    """Prints one JSON document incrementally, with one line for each change."""

    def __init__(self, changes: ChangeRange) -> None:
        header = json.dumps({"apiVersion": API_VERSION, "kind": "ChangeLog", **changes.target.identity_fields})
        #: Held back until the first change, so that an early error leaves stdout empty.
        self._opening = f'{header.removesuffix("}")}, "items": ['
        self._gaps: list[dict[str, object]] = []

    def write_change(self, change: TimedChange, name: ObjectKey | None, write: WriteDescription, diff: str) -> None:
        item = {
            "time": format_timestamp(change.time),
            "revision": change.revision,
            "change": write.action.value,
            "key": format_key(change.key),
            "object": name and asdict(name),
            "writer": write.writer,
            **({"diff": diff} if diff else {}),
        }
        sys.stdout.write(f"{self._opening or ','}\n  {json.dumps(item)}")
        self._opening = ""

    def write_gap(self, gap: HistoryGap) -> None:
        self._gaps.append(describe_gap(gap))

    def finish(self) -> None:
        sys.stdout.write(f'{self._opening}\n], "gaps": {json.dumps(self._gaps)}}}\n')


def _write_note(text: str) -> None:
    # Flush first, so that the note appears between the rows that it belongs to.
    sys.stdout.flush()
    sys.stderr.write(f"{escape_controls(text)}\n")


def _explain_empty_result(selection: LogFilter, changes: ChangeRange) -> str:
    message = f"No changes to {selection.description} {changes}"
    if unknown := next((one for one in selection.selectors if one.resource and one.resource_type is None), None):
        return f"{message}. {unknown.resource} is not a known resource type{unknown.suggestion or '.'}"
    advice = ["Use --since to look further back." if changes.since is not None else "Check the name and namespace."]
    if selection.has_hidden:
        advice.append("Use --all to show Leases and Events.")
    if any(one.resource == "events" for one in selection.selectors) and changes.target.etcd == "main":
        advice.append("kops stores Events in a separate cluster: use --etcd events.")
    if selection.keys and not selection.selectors:
        advice.append("Use --prefix to match the beginning of a key.")
    return f"{message}. {' '.join(advice)}"


def _build_undelete_command(deleted: ObjectKey, arguments: argparse.Namespace) -> str:
    """Return the command for a deleted object, with the options of this command that it also needs."""
    words = ["etcd-manager", "undelete", str(deleted)]
    if deleted.namespace:
        words += ["--namespace", deleted.namespace]
    if arguments.etcd != "main":
        words += ["--etcd", arguments.etcd]
    for name in ("state", "name", "backup_store", "config", "key_file", "kube_apiserver", "encryption_config"):
        if value := get_option(arguments, name):
            words += [f"--{name.replace('_', '-')}", value]
    return shlex.join([*words, *(word for path in arguments.binaries for word in ("--binaries", path))])
