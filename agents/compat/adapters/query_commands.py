"""Released helpers of the contents and membership commands that took a parsed command line."""

from __future__ import annotations

import argparse
import shlex
from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from agents.cli.options import get_common_options
from agents.values.durations import parse_human_duration
from etcdmanager.commands.cluster._requests.output import print_status
from etcdmanager.commands.common.target import format_selection, get_option, resolve_target
from etcdmanager.commands.contents._internal.options import parse_api_server_options, parse_namespace_options
from etcdmanager.commands.contents._output import notes
from etcdmanager.commands.contents.open_backup import parse_backup_reading_options
from etcdmanager.config.spec import ManagerConfig
from etcdmanager.object_history.apiserver.decoder import ObjectDecoder
from etcdmanager.object_history.apiserver.locate import MANIFEST, ApiServerOptions, ApiServerSetup, locate_api_server
from etcdmanager.object_history.timeline.timeline import KeyState
from etcdmanager.operations.backup_queries import (
    backup_or_key,
    change_range,
    change_selection,
    data_source,
    key_selection,
)
from etcdmanager.operations.backup_queries.api_server_finder import ApiServerFinder
from etcdmanager.operations.backup_queries.key_escapes import parse_key
from etcdmanager.operations.backup_queries.live_cluster import find_local_manager
from etcdmanager.operations.backup_queries.open_backup import BackupAccess
from etcdmanager.operations.maintenance.member_requests import request_member_change
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.control.member_requests import MemberOperation, MemberResponse


def send_member_request(
    arguments: argparse.Namespace, target: Target, verb: MemberOperation, name: str
) -> MemberResponse:
    """Send a member request with --timeout and --reason, and return the leader's response."""
    timeout = parse_human_duration(arguments.timeout)
    return request_member_change(
        target, verb, name, timeout=timeout, reason=arguments.reason, on_interrupt=print_status
    )


def find_api_server(
    arguments: argparse.Namespace, directories: Sequence[str] = (), *, manifest: Path = MANIFEST
) -> ApiServerSetup:
    """Return the setup that the command line selects, searching `directories` for etcd after those of --binaries."""
    options = ApiServerOptions(
        kube_apiserver=arguments.kube_apiserver,
        encryption_config=arguments.encryption_config,
        may_download=getattr(arguments, "download", False),
        list_etcd_directories=lambda: [*arguments.binaries, *directories],
    )
    return locate_api_server(options, manifest=manifest)


def parse_prefix_argument(arguments: argparse.Namespace) -> bytes:
    """Return the key prefix from the command line as bytes."""
    return parse_key(str(arguments.prefix))


def split_positionals(
    arguments: argparse.Namespace, given: Sequence[str | None], *, max_backups: int = 1, min_words: int = 0
) -> backup_or_key.Positionals:
    """Divide the positional arguments into leading backups and the remaining words."""
    return backup_or_key.split_positionals(
        _select_cluster(arguments), given, max_backups=max_backups, min_words=min_words
    )


def choose_source(arguments: argparse.Namespace, positionals: backup_or_key.Positionals) -> data_source.DataSource:
    """Return the source that BACKUP, --at and --rev select."""
    return data_source.choose_source(positionals.backups, at=arguments.at, revision=arguments.rev)


def open_source(
    arguments: argparse.Namespace, source: data_source.DataSource, *, is_baseline: bool = False
) -> AbstractContextManager[KeyState]:
    """Open a source, and report on stderr how recent its data is."""
    access = parse_backup_reading_options(arguments)
    options = get_common_options(arguments)
    point_option = "--to" if "to" in arguments else "--at"
    return notes.open_source_with_notes(access, source, options, is_baseline=is_baseline, point_option=point_option)


def open_object_decoder(arguments: argparse.Namespace) -> AbstractContextManager[ObjectDecoder]:
    """Return a decoder that looks for kube-apiserver and etcd only if a value needs them."""
    return ApiServerFinder(parse_api_server_options(arguments), parse_backup_reading_options(arguments)).open_decoder()


def format_cluster_options(arguments: argparse.Namespace, *others: str) -> list[str]:
    """Return the options that selected the cluster, and the options named in `others`."""
    given = {name: get_option(arguments, name) for name in others}
    extra = (f"--{name.replace('_', '-')} {shlex.quote(value)}" for name, value in given.items() if value)
    return list(filter(None, (format_selection(arguments), *extra)))


def print_note(arguments: argparse.Namespace, text: str) -> None:
    """Write a note to stderr, unless --quiet is given."""
    notes.print_note(get_common_options(arguments), text)


def has_namespace_option(arguments: argparse.Namespace) -> bool:
    """Return True if --namespace or --all-namespaces is given."""
    return parse_namespace_options(arguments).is_given


def resolve_selection(
    arguments: argparse.Namespace,
    positionals: backup_or_key.Positionals,
    states: Sequence[KeyState],
    *,
    default_namespace: str = "",
) -> key_selection.KeySelection:
    """Interpret the words after the backups."""
    namespaces = parse_namespace_options(arguments)
    return key_selection.resolve_selection(namespaces, positionals, states, default_namespace=default_namespace)


def resolve_change_selection(
    arguments: argparse.Namespace, changes: change_range.ChangeRange
) -> change_selection.ChangeSelection:
    """Interpret the positional arguments of `log` or `top`."""
    namespaces = parse_namespace_options(arguments)
    return change_selection.resolve_change_selection(namespaces, arguments.objects, changes, is_prefix=arguments.prefix)


def require_objects(
    arguments: argparse.Namespace, state: KeyState, selection: key_selection.KeySelection
) -> tuple[bytes, ...]:
    """Return the keys of the selected objects, or raise NotFoundError."""
    namespaces = parse_namespace_options(arguments)
    return key_selection.require_objects(state, selection, namespaces, lambda: format_selection(arguments))


def suggest_log_command(arguments: argparse.Namespace, objects: str, namespace: str) -> str:
    """Return the hint for objects that do not exist at the selected point."""
    return key_selection.suggest_log_command(objects, namespace, format_selection(arguments))


def resolve_range(arguments: argparse.Namespace, *, whole_history: bool = False) -> change_range.ChangeRange:
    """Return the range that --since and --until select."""
    access = parse_backup_reading_options(arguments)
    return change_range.resolve_range(access, arguments.since, arguments.until, whole_history=whole_history)


def find_local_etcd(arguments: argparse.Namespace) -> ManagerConfig | None:
    """Return the configuration of this node's manager, or None if the API server must be used instead."""
    has_kubeconfig = bool(arguments.kubeconfig or arguments.context)
    return find_local_manager(_select_cluster(arguments), arguments.etcd, has_kubeconfig=has_kubeconfig)


def _select_cluster(arguments: argparse.Namespace) -> BackupAccess:
    """Serve the helpers that unpack nothing, whose callers need not define --scratch."""
    return BackupAccess(find_target=lambda: resolve_target(arguments, arguments.etcd), scratch=Path())
