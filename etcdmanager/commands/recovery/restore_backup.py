"""`etcd-manager restore-backup`: plan, verify, confirm, queue and watch a restore.

    resolve name --> verify backup --> rules S2..S9 --> plan --confirm--> queue command --> wait for receipt
       exit 5           exit 6           exit 4        exit 0        (upstream's format)   exit 0 or an error

    --at: find the restore path --> rules --> plan --confirm--> back up that point, then as above

The cluster is not changed before the command is queued. The leader performs the restore and decides when it passes the
point of no return. The restore continues even if this process exits. Afterwards the command waits for Kubernetes, whose
state does not affect the exit code.
"""

from __future__ import annotations

import argparse
import tempfile
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from pathlib import Path

from agents.cli.confirm import (
    CommandPlan,
    ConfirmationMode,
    add_confirmation_options,
    get_confirmation_mode,
    show_plan_or_confirm,
)
from agents.cli.options import get_common_options
from agents.cli.output import print_result
from agents.cli.progress import StepReporter, print_progress
from agents.codec.encode import encode_attributes
from agents.errors import SpecError
from agents.exit_codes import ExitCode
from agents.values.durations import parse_human_duration
from etcdmanager.commands.common.backup_argument import add_backup_argument, parse_etcd_and_backup
from etcdmanager.commands.common.deleted_cluster import explaining_deletion
from etcdmanager.commands.common.missing_data import warn_about_missing_data
from etcdmanager.commands.common.point_in_time_options import add_point_in_time_options, parse_point_in_time_options
from etcdmanager.commands.common.progress import show_backup_progress, show_message, show_percentage
from etcdmanager.commands.common.target import add_target_options, resolve_target
from etcdmanager.commands.recovery._kubernetes_output import (
    FinishedRestore,
    add_impact_to_plan,
    format_impact,
    print_restore_result,
)
from etcdmanager.commands.recovery._restore_plan_output import (
    format_data_warnings,
    format_store_warnings,
    preview_point_in_time_restore,
    preview_restore,
)
from etcdmanager.commands.recovery._restore_progress import (
    RestoreProgressPrinter,
    RestoreProgressStyle,
    choose_text_style,
)
from etcdmanager.config.spec import ETCD_CLUSTER_NAMES
from etcdmanager.daemon.status.advice import insert_cluster_name
from etcdmanager.daemon.status.formatting import format_count
from etcdmanager.operations.recovery.backup_choice import choose_backup
from etcdmanager.operations.recovery.kubernetes.survey import KubernetesSurvey, UnpackedBackup, survey_plan
from etcdmanager.operations.recovery.point_in_time import (
    PointInTimePlan,
    PointRequest,
    create_backup_for_plan,
    plan_point_in_time_restore,
)
from etcdmanager.operations.recovery.restore_checks import (
    RestoreCheckResult,
    RestoreOverrides,
    require_no_concurrent_restore,
    require_restore_allowed,
)
from etcdmanager.operations.recovery.restore_plan import LocalVerification, RestorePlan, plan_restore
from etcdmanager.operations.recovery.restore_queue import QueuedRestore, queue_restore, wait_for_restore
from etcdmanager.operations.recovery.upstream_restore import describe_queued_restore
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.storage._corruption import retry_without_corrupt_backups
from etcdmanager.stored.control.backup_request import BackupResponse
from etcdmanager.stored.control.receipt import RestoreReceipt
from etcdmanager.stored.control.recorder import RESTORE_INSTEAD, require_managed_store
from etcdmanager.stored.deltas.latest_point import is_latest_alias


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    etcd: str
    backup: str
    #: The point that --at or --before selects, or None if neither was given.
    point: PointRequest | None
    overrides: RestoreOverrides
    binaries: tuple[str, ...]
    scratch: Path


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    add_backup_argument(parser, optional=True)
    add_point_in_time_options(parser)
    add_confirmation_options(parser, subject="whose data is replaced")
    parser.add_argument("--reason", default="", help="record a reason with the restore, for example INC-123")
    parser.add_argument(
        "--gone",
        action="append",
        default=[],
        metavar="NAME",
        help="restore without waiting for this member, whose machine is permanently down; repeatable",
    )
    parser.add_argument(
        "--exact",
        action="store_true",
        help="also rewind the Kubernetes objects that record machines and disks, for example after a break-in",
    )
    rules = parser.add_argument_group("overriding safety rules")
    rules.add_argument(
        "--discard-newer", action="store_true", help="restore even if a live member has newer data (rule S3)"
    )
    rules.add_argument(
        "--again",
        action="store_true",
        help="restore even if another restore finished in the last ten minutes (rule S7)",
    )
    rules.add_argument(
        "--clone", action="store_true", help="restore even if the backup belongs to another cluster (rule S8)"
    )
    rules.add_argument(
        "--anyway",
        action="store_true",
        help="restore even if the API servers lack a key of the backup, or upstream's image may lack its etcd version",
    )
    rules.add_argument(
        "--supersede",
        action="store_true",
        help="abandon and replace a restore that is stuck after its point of no return",
    )
    parser.add_argument(
        "--wait",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="wait for the restore to finish (the default)",
    )
    parser.add_argument(
        "--timeout",
        default="30m",
        metavar="DURATION",
        help="stop waiting after DURATION without progress (default 30m)",
    )
    parser.add_argument(
        "--progress",
        choices=("auto", "json"),
        default="auto",
        help="select the progress format; json prints one line of JSON per change to stderr",
    )
    parser.add_argument(
        "--scratch",
        metavar="DIR",
        default=tempfile.gettempdir(),
        help="unpack the backup in DIR for verification (default: TMPDIR)",
    )
    add_target_options(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Restore a backup, or only show the plan."""
    request = _parse_request(arguments)
    target = resolve_target(arguments, request.etcd)
    require_managed_store(target.store, instead=RESTORE_INSTEAD)
    if is_latest_alias(arguments.at):
        warn_about_missing_data(target.backups)
    with explaining_deletion(target):
        restore = partial(_restore, arguments, request, target)
        # Without --at, an older backup would mean older data, which the operator must choose.
        return retry_without_corrupt_backups(restore) if request.point else restore()


def _restore(arguments: argparse.Namespace, request: _Request, target: Target) -> ExitCode:
    mode = get_confirmation_mode(arguments, target.cluster)

    def confirm(preview: CommandPlan, checks: RestoreCheckResult) -> ExitCode | None:
        exit_code = show_plan_or_confirm(arguments, target.cluster, preview)
        if mode is ConfirmationMode.ASK:
            require_no_concurrent_restore(checks, target)
        return exit_code

    at = request.point.at if request.point is not None else ""
    backup = choose_backup(target, request.backup, at, on_warning=show_message)
    if backup is None and request.point is not None:
        point = plan_point_in_time_restore(target, target.control, request.point, request.overrides)
        preview = preview_point_in_time_restore(point, target, request.overrides, request.binaries)
        survey = survey_plan(
            target, point, scratch=request.scratch, clone=request.overrides.clone, exact=request.overrides.exact
        )
        if (exit_code := confirm(add_impact_to_plan(preview, survey), point.judgement)) is not None:
            return exit_code
        backup = create_backup_for_plan(point, target.backups, scratch=request.scratch, report=show_percentage)
        plan = _plan(target, backup, request, verify=not arguments.wait, point=point)
        require_restore_allowed(plan.judgement)
        warnings = format_data_warnings(plan)
    else:
        # Skip verifying the backup on this machine if the restore is already confirmed and the command will wait for
        # its result. Each member verifies the backup before anything is stopped, so corruption is still reported.
        is_confirmed, unpacked = mode is ConfirmationMode.GIVEN, UnpackedBackup(target)
        plan = _plan(
            target, backup or request.backup, request, verify=not (is_confirmed and arguments.wait), unpacked=unpacked
        )
        preview = preview_restore(plan, request.overrides, request.binaries)
        survey = survey_plan(
            target,
            plan,
            scratch=request.scratch,
            clone=request.overrides.clone,
            exact=request.overrides.exact,
            unpacked=unpacked,
        )
        if (exit_code := confirm(add_impact_to_plan(preview, survey), plan.judgement)) is not None:
            return exit_code
        warnings = [*format_data_warnings(plan), *format_store_warnings(plan)] if is_confirmed else []
    if survey.is_kubernetes and mode is ConfirmationMode.GIVEN and arguments.progress != "json":
        warnings += format_impact(survey.impact)
    if warnings:
        show_message("\n".join(warnings))
    return _execute(arguments, request, plan, survey)


def _execute(arguments: argparse.Namespace, request: _Request, plan: RestorePlan, survey: KubernetesSurvey) -> ExitCode:
    options, timeout = get_common_options(arguments), parse_human_duration(arguments.timeout)
    keep_latest = not (request.overrides.exact or request.overrides.clone)
    queued = queue_restore(plan, request.overrides, reason=arguments.reason, timeout=timeout, keep_latest=keep_latest)
    if arguments.wait:
        style = RestoreProgressStyle.JSON if arguments.progress == "json" else choose_text_style()
        finished = _watch(queued, timeout, style, is_exact=request.overrides.exact)
        print_restore_result(options, finished, survey, timeout, is_quiet=style is RestoreProgressStyle.JSON)
    else:
        print_result(options, "RestoreCommand", _identify(queued), _format_queued(queued, arguments.timeout))
    return ExitCode.OK


def _parse_request(arguments: argparse.Namespace) -> _Request:
    point = parse_point_in_time_options(arguments)
    if point is None and set(arguments.words) <= set(ETCD_CLUSTER_NAMES):
        raise SpecError(
            "no backup specified",
            code="usage",
            hint="specify latest, a name from `etcd-manager list-backups`, or a point in time with --at",
        )
    etcd, backup = parse_etcd_and_backup(arguments, default="" if point is None else "latest")
    return _Request(
        etcd=etcd,
        backup=backup,
        point=point,
        overrides=RestoreOverrides(
            discard_newer=arguments.discard_newer,
            again=arguments.again,
            clone=arguments.clone,
            supersede=arguments.supersede,
            anyway=arguments.anyway,
            gone=tuple(arguments.gone),
            exact=arguments.exact,
        ),
        binaries=tuple(arguments.binaries),
        scratch=Path(arguments.scratch),
    )


def _plan(
    target: Target,
    backup: str,
    request: _Request,
    *,
    verify: bool,
    point: PointInTimePlan | None = None,
    unpacked: UnpackedBackup | None = None,
) -> RestorePlan:
    verification = LocalVerification(
        is_required=verify,
        scratch=request.scratch,
        progress_for=partial(show_backup_progress, StepReporter()),
        inspect=unpacked.inspect if unpacked else None,
    )
    return plan_restore(target, backup, request.overrides, verification, point=point)


def _identify(queued: QueuedRestore) -> dict[str, object]:
    return {"command": queued.command.name, "backup": queued.command.backup}


def _format_queued(queued: QueuedRestore, timeout: str) -> str:
    target, command = queued.plan.target, queued.command
    if queued.plan.is_upstream:
        return describe_queued_restore(target, command)
    text = (
        f"queued {command.name}; the restore starts once a manager is the leader, "
        f"and expires if it has not started within {timeout}\n"
        f"to follow its progress: etcd-manager status {target.etcd}"
    )
    if queued.plan.may_run_upstream:
        text += f"\n{describe_queued_restore(target, command, is_upstream=False)}"
    return text


def _watch(
    queued: QueuedRestore, timeout: timedelta, style: RestoreProgressStyle, *, is_exact: bool
) -> FinishedRestore:
    target, command = queued.plan.target, queued.command
    if queued.plan.is_executor_unknown and style is not RestoreProgressStyle.JSON:
        print_progress(describe_queued_restore(target, command, is_upstream=False))
    finished = wait_for_restore(queued, timeout, listener=RestoreProgressPrinter(style), on_message=print_progress)
    if finished is None:
        text = (
            f"Upstream etcd-manager restored {command.backup}, and is about to let clients in. Restart the API servers."
        )
        document = {**_identify(queued), "upstream": True}
        return FinishedRestore(kind="RestoreResult", document=document, text=text, receipt=None)
    receipt, pre_restore = finished
    # After an exact restore, the latest objects are older than those that the undo brings back.
    is_undo_exact = is_exact or (receipt.kept is not None and bool(receipt.kept.failure))
    undo = _format_undo_command(target, pre_restore, is_exact=is_undo_exact)
    return FinishedRestore(
        kind="RestoreResult",
        document=_build_result_document(receipt, pre_restore, undo),
        text=insert_cluster_name(_format_result(receipt, pre_restore, undo), target.etcd),
        receipt=receipt,
        pre_restore=pre_restore.backup if pre_restore is not None else "",
    )


def _format_undo_command(target: Target, pre_restore: BackupResponse | None, *, is_exact: bool) -> str:
    if pre_restore is None or not pre_restore.backup:
        return ""
    options = "--discard-newer --again --exact" if is_exact else "--discard-newer --again"
    return f"etcd-manager restore-backup {target.etcd} {pre_restore.backup} {options} {target.options}"


def _format_result(receipt: RestoreReceipt, pre_restore: BackupResponse | None, undo: str) -> str:
    seconds = sum(receipt.took.values())
    contents = f"{format_count(receipt.keys)} keys at revision {receipt.revision}"
    members = f"{len(receipt.members)} member{'s' * (len(receipt.members) != 1)}"
    lines = [f"Restored {receipt.backup}: {contents} on {members}, in {seconds:.1f} s."]
    if not receipt.bumped:
        lines.append(
            "This etcd version cannot bump the revision during a restore. Restart the API servers, "
            "because their watches still refer to the old data."
        )
    if undo:
        lines.append(f"Undo: {undo}")
        if pre_restore is not None and pre_restore.doubt:
            lines.append(f"That backup {pre_restore.doubt} (run `etcd-manager trash` there).")
    elif pre_restore is not None:
        lines.append(f"Failed to back up the replaced data ({pre_restore.code}): {pre_restore.error}")
        lines.append(
            "The replaced data is in data-trashcan/ on each member. To undo the restore, "
            "turn that data into a backup with `etcd-manager trash` on a member."
        )
    elif receipt.undo_request:
        lines.append(
            "The replaced data is still being backed up. To undo the restore, "
            "use the backup that list-backups will show as pre-restore."
        )
    return "\n".join(lines)


def _build_result_document(receipt: RestoreReceipt, pre_restore: BackupResponse | None, undo: str) -> dict[str, object]:
    return {
        **encode_attributes(receipt, "command", "backup", "finished_at", "members", "revision", "keys", "bumped"),
        "preRestoreBackup": pre_restore.backup if pre_restore is not None else "",
        "undo": undo,
        "undoDoubt": pre_restore.doubt if pre_restore is not None else "",
        "took": receipt.took,
    }
