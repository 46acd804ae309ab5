"""`etcd-manager extract [BACKUP] PREFIX|OBJECT --out DIR`: write stored values or manifests, one file for each."""

from __future__ import annotations

import argparse
from pathlib import Path

from agents.cli.conventions import reserve_output_options
from agents.cli.help import HelpPage
from agents.cli.options import get_common_options
from agents.cli.output import print_result
from agents.errors import RefusedError, SpecError
from agents.exit_codes import ExitCode
from agents.host import strict_paths
from agents.values.counts import count_of
from etcdmanager.commands.contents.open_backup import parse_backup_reading_options
from etcdmanager.commands.contents.options import (
    add_object_arguments,
    add_optional_backup_argument,
    add_source_options,
    parse_api_server_options,
    parse_namespace_options,
)
from etcdmanager.commands.contents.source_notes import open_source_with_notes
from etcdmanager.operations.backup_queries.api_server_finder import ApiServerFinder
from etcdmanager.operations.backup_queries.backup_or_key import split_positionals
from etcdmanager.operations.backup_queries.data_source import choose_source, is_snapshot_file
from etcdmanager.operations.backup_queries.extraction import extract_manifests, extract_values
from etcdmanager.operations.backup_queries.key_selection import require_objects, resolve_selection
from etcdmanager.operations.backup_queries.open_backup import require_keys_with_prefix

HELP = HelpPage(
    examples="""
    # Write manifests for the ConfigMaps that a namespace had an hour ago
    etcd-manager extract configmaps --namespace shop --at 1h --out manifests

    # Write the stored bytes of a namespace's Secrets to files
    etcd-manager extract latest /registry/secrets/prod/ --out secrets
    """,
    findings="recorded changes are missing from the store, or are unreadable",
)


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    add_optional_backup_argument(parser)
    parser.add_argument(
        "prefix",
        nargs="?",
        metavar="PREFIX|TYPE",
        help="objects as in kubectl (configmaps, deploy/web), or a key prefix; / selects all Kubernetes keys",
    )
    add_object_arguments(parser)
    parser.add_argument(
        "-o",
        "--output",
        choices=("yaml", "raw"),
        type=str.lower,
        help="write manifests or the stored bytes (default: yaml for objects, raw for a key prefix)",
    )
    reserve_output_options(parser, "-o", "--output")
    parser.add_argument(
        "--out",
        type=Path,
        required=True,
        metavar="DIR",
        help="write the files to DIR, which must be empty or not exist yet",
    )
    add_source_options(parser)
    parser.set_defaults(prints_stored_data=True)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Write the files. They are readable only by their owner, because they may contain Secrets."""
    out: Path = arguments.out
    options = get_common_options(arguments)
    access = parse_backup_reading_options(arguments)
    namespaces = parse_namespace_options(arguments)
    given = [arguments.backup, arguments.prefix, *arguments.names]
    positionals = split_positionals(access, given, min_words=0 if namespaces.is_given else 1)
    if not positionals.words and not namespaces.is_given:
        raise SpecError("no prefix or object given", code="usage", hint="add a type, --namespace, or / for all keys")
    if strict_paths.exists(out) and any(out.iterdir()):
        raise RefusedError(
            f"refusing to write to --out {out}: the directory is not empty",
            hint="choose a directory that does not exist yet",
        )
    source = choose_source(positionals.backups, at=arguments.at)
    finder = ApiServerFinder(parse_api_server_options(arguments), access, reads_file=is_snapshot_file(source))
    if arguments.output != "raw":
        finder.check_before_download(positionals.words)
    with open_source_with_notes(access, source, options) as keys:
        selection = resolve_selection(namespaces, positionals, [keys])
        if selection.selectors:
            names = require_objects(keys, selection, namespaces, access.format_selection)
        else:
            names = require_keys_with_prefix(keys, selection.prefix)
        as_yaml = arguments.output == "yaml" if arguments.output else bool(selection.selectors)
        items = extract_manifests(keys, names, out, finder) if as_yaml else extract_values(keys, names, out)
        noun = "manifest" if as_yaml else "value"
        print_result(
            options,
            "BackupExtract",
            {"directory": str(out), "revision": keys.revision, "items": items},
            f"wrote {count_of(len(items), noun)} at revision {keys.revision} to {out}",
        )
    return ExitCode.OK
