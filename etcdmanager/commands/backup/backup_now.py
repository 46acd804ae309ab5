"""`etcd-manager backup-now`: request a backup from the leader and wait for it to complete.

The request is written to the control store, where the leader sees it within seconds, so the command works from any
machine with write access to the store. With --at, no manager is involved, and this machine builds a backup of an
earlier point in time.
"""

from __future__ import annotations

import argparse
import sys

from agents.cli.help import HelpPage
from agents.cli.options import CommonOptions, get_common_options
from agents.cli.output import print_result
from agents.codec.encode import encode_attributes
from agents.errors import SpecError
from agents.values.counts import count_of, format_count
from agents.values.durations import parse_human_duration
from agents.values.sizes import format_size
from agents.values.timestamps import format_timestamp
from etcdmanager.commands.backup.keep import parse_pin_expiry
from etcdmanager.commands.common.point_in_time_options import add_point_in_time_options, parse_point_in_time_options
from etcdmanager.commands.common.progress import show_backup_wait, show_percentage
from etcdmanager.commands.common.target import add_cluster_arguments, resolve_target
from etcdmanager.config.spec import KOPS_NAMES
from etcdmanager.daemon.status.read import require_cluster
from etcdmanager.operations.backup_admin.request_backup import prepare_backup_request
from etcdmanager.operations.restore.point_in_time import PointRequest, create_point_in_time_backup
from etcdmanager.operations.target.leader_requests import request_backup_and_wait
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage.store import BackupStore

_STALL_TIMEOUT = "10m"
#: A member without quorum can have writes that no delta has, so its backup may be their only copy.
_KEEP_MEMBER_BACKUP = "30d"

HELP = HelpPage(
    examples="""
    # Back up before a risky change and keep the backup for 30 days
    etcd-manager backup-now --label before-upgrade --keep 30d

    # Create a backup of the data as of 15 minutes ago, without restoring it
    etcd-manager backup-now --at 15m
    """,
)


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    parser.add_argument(
        "--member",
        default="",
        metavar="NAME",
        help=(
            "back up this member's local data, even without quorum; the result becomes the latest backup, and is "
            f"pinned for {_KEEP_MEMBER_BACKUP} unless --keep is given (default: any member)"
        ),
    )
    parser.add_argument("--label", default="", help="describe the purpose of the backup; shown by list-backups -o wide")
    parser.add_argument(
        "--keep",
        nargs="?",
        const="",
        metavar="DURATION",
        help="protect the backup from deletion by retention for DURATION, or indefinitely if DURATION is omitted",
    )
    parser.add_argument(
        "--wait",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="wait for the backup to complete (the default)",
    )
    parser.add_argument(
        "--timeout",
        metavar="DURATION",
        help=f"stop waiting after DURATION (default: after {_STALL_TIMEOUT} without progress)",
    )
    add_point_in_time_options(parser)
    add_cluster_arguments(parser)


def run(arguments: argparse.Namespace) -> None:
    """Request a backup and wait for it unless --no-wait is given."""
    timeout = parse_human_duration(_STALL_TIMEOUT if arguments.timeout is None else arguments.timeout)
    etcd, keep = _parse_etcd_and_keep(arguments)
    if arguments.member and keep is None:
        keep = _KEEP_MEMBER_BACKUP
    until = parse_pin_expiry(keep or "", where="--keep")
    target = resolve_target(arguments, etcd)
    require_cluster(target.store)  # Fail early so that nothing is written to a mistyped store URL.
    if (point := parse_point_in_time_options(arguments, target)) is not None:
        if arguments.member or arguments.label or arguments.keep is not None or not arguments.wait:
            raise SpecError(
                "--at builds a backup of an earlier point in time on this machine, "
                "so it cannot be combined with --member, --label, --keep or --no-wait",
                code="usage",
            )
        _create_point_in_time_backup(get_common_options(arguments), target, point)
        return
    request = prepare_backup_request(
        target, member=arguments.member, label=arguments.label, keep=keep is not None, keep_until=until
    )
    options = get_common_options(arguments)
    if not arguments.wait:
        target.control.request_backup(request)
        print_result(
            options,
            "BackupRequest",
            {"id": request.id},
            f"requested a backup ({request.id}); the current or next leader will take it",
        )
        return
    try:
        name = request_backup_and_wait(
            target, request, within=timeout, extend_on_progress=arguments.timeout is None, on_wait=show_backup_wait()
        )
    except KeyboardInterrupt:
        print(f"request {request.id} stays queued, and the leader will still take the backup", file=sys.stderr)
        raise
    backups = BackupStore(target.store)
    manifest = backups.read_manifest(name)
    # Another request for the same backup may have asked for a longer pin.
    until = backups.read_pin(name).until if request.keep else None
    text = (
        f"created backup {name}"
        + (f" of {request.member}" if request.member else "")
        + (f", pinned until {format_timestamp(until)}" if until is not None else "")
    )
    content: dict[str, object] = {"name": name, "request": request.id, "member": request.member}
    if manifest is not None:
        state = "verified" if manifest.is_verified else "not verified"
        counts = f"{format_count(manifest.keys, 'key')}, {count_of(manifest.leases, 'lease')}"
        text += f": {state}, revision {manifest.revision}, {counts}"
        text += f", {format_size(manifest.gz_size_bytes)} in {manifest.took_seconds:.1f} s"
        content |= {"verified": manifest.is_verified, **encode_attributes(manifest, "revision", "keys", "leases")}
    print_result(options, "Backup", content, text)


def _create_point_in_time_backup(options: CommonOptions, target: Target, point: PointRequest) -> None:
    """Build a backup of an earlier point in time from deltas, so that individual objects can be extracted from it."""
    name = create_point_in_time_backup(target, point, report=show_percentage)
    text = (
        f"created backup {name}; nothing was restored\nto inspect it: etcd-manager browse {name} /registry/ --etcd "
        f"{target.etcd} {target.options}"
    )
    print_result(options, "Backup", {"name": name}, text)


def _parse_etcd_and_keep(arguments: argparse.Namespace) -> tuple[str, str | None]:
    """Return the etcd cluster name and the value of --keep.

    The value of --keep is a duration, or "" to keep the backup indefinitely, or None if the flag was not given.
    """
    if arguments.keep in KOPS_NAMES:  # In `--keep main`, argparse mistakes the cluster name for the duration.
        return str(arguments.keep), ""
    return str(arguments.etcd), arguments.keep
