"""`etcd-manager dump BACKUP [PREFIX] [--out FILE.tar.gz]`: export a backup's keys to an archive or stdout.

This is the equivalent of upstream's etcd-dump.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import cast

from agents.cli.help import HelpPage
from agents.cli.options import get_common_options
from agents.cli.output import print_result
from agents.errors import RefusedError, SpecError
from agents.exit_codes import ExitCode
from agents.host import strict_paths
from agents.host.atomic import create_private_file
from agents.values.counts import count_of
from etcdmanager.commands.contents.open_backup import add_backup_reading_options, parse_backup_reading_options
from etcdmanager.commands.contents.options import add_at_option
from etcdmanager.commands.contents.source_notes import open_source_with_notes
from etcdmanager.operations.backup_queries.data_source import choose_source
from etcdmanager.operations.backup_queries.key_selection import parse_key
from etcdmanager.operations.backup_queries.open_backup import require_keys_with_prefix
from etcdmanager.stored.backups.formats.keyspace import Keyspace

_STDOUT = "-"

HELP = HelpPage(
    examples="""
    # Export all keys to an archive
    etcd-manager dump latest --out keys.tar.gz
    """,
    findings="recorded changes are missing from the store, or are unreadable",
)


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    parser.add_argument(
        "backup",
        metavar="BACKUP",
        help="backup to read: a name, a unique name prefix, latest, oldest, or the path of a snapshot file",
    )
    parser.add_argument(
        "prefix", nargs="?", default="", metavar="PREFIX", help="export only keys with this prefix (default: all keys)"
    )
    parser.add_argument(
        "--out",
        default=_STDOUT,
        metavar="FILE",
        help="write a new tar.gz archive with one file per key, or text to stdout if FILE is - (the default)",
    )
    add_at_option(parser, at_help="with the backup latest, read the data as it was at")
    add_backup_reading_options(parser)
    parser.set_defaults(prints_stored_data=True)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Export the keys. The archive is readable only by its owner, because it contains Secrets."""
    from etcdmanager.stored.backups.contents.dump import write_archive, write_text

    to_stdout = arguments.out == _STDOUT
    if to_stdout and get_common_options(arguments).json:
        raise SpecError("--json requires an output file for the keys: pass --out FILE.tar.gz", code="usage")
    out = Path(arguments.out)
    if not to_stdout and strict_paths.exists(out):
        raise RefusedError(
            f"refusing to overwrite --out {out}: it already exists", hint="choose a file that does not exist yet"
        )
    prefix = parse_key(arguments.prefix)
    source = choose_source([arguments.backup], at=arguments.at)
    with open_source_with_notes(
        parse_backup_reading_options(arguments), source, get_common_options(arguments), is_baseline=True
    ) as state:
        keys = cast("Keyspace", state)  # The writers use only the methods that every state has.
        require_keys_with_prefix(keys, prefix)
        if to_stdout:
            write_text(keys, prefix, sys.stdout.buffer)
            sys.stdout.buffer.flush()
            return ExitCode.OK
        with create_private_file(out) as file:
            count = write_archive(keys, prefix, file)
        revision = keys.revision
    content = {"file": str(out), "revision": revision, "keys": count}
    text = f"wrote {count_of(count, 'key')} at revision {revision} to {out}"
    print_result(get_common_options(arguments), "BackupDump", content, text)
    return ExitCode.OK
