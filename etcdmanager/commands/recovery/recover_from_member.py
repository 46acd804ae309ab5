"""`etcd-manager recover-from-member`: build a new cluster from a surviving member after quorum is permanently lost.

1. Compare the surviving members, the newest backup and the deltas, and show which copy loses the least data.
2. Once the operator has typed the name to confirm, back up the chosen member, with or without quorum.
3. Restore that backup on the reachable peers. This is a normal restore, with verification, trash and a receipt.

etcd's own --force-new-cluster rewrites the only copy in place. This command works on a copy, and the old data stays in
the trash. Unreachable peers are declared gone: if they were still running, they could continue to serve the old data.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from agents.cli.confirm import CommandPlan, add_confirmation_options, show_plan_or_confirm
from agents.cli.options import get_common_options
from agents.cli.output import print_result
from agents.cli.tables import format_table
from agents.codec.encode import encode_attributes
from agents.errors import AgentError, SpecError
from agents.exit_codes import ExitCode
from agents.values._counts import count_of
from agents.values.durations import parse_human_duration
from etcdmanager.commands.common.backup_argument import parse_etcd_and_name
from etcdmanager.commands.common.progress import show_backup_wait
from etcdmanager.commands.common.target import add_target_options, resolve_target
from etcdmanager.commands.recovery._restore.kubernetes_output import FinishedRestore, print_restore_result
from etcdmanager.commands.recovery._restore.progress import RestoreProgressPrinter, choose_text_style
from etcdmanager.daemon.status.formatting import format_count
from etcdmanager.daemon.status.read import ClusterReport
from etcdmanager.operations.recovery.from_member import (
    back_up_member,
    check_recovery_allowed,
    choose_member,
    queue_recovery,
    read_report_for_recovery,
)
from etcdmanager.operations.recovery.kubernetes.survey import survey_backup
from etcdmanager.operations.recovery.restore_watch import RestoreWatcher
from etcdmanager.operations.recovery.sources import (
    RecoverySource,
    format_recovery_command,
    list_gone_members,
    list_members_able_to_restore,
    list_members_recoverable_from_disk,
    list_recovery_sources,
)
from etcdmanager.operations.target.latest_report import read_latest_report
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.control.recorder import require_managed_store


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    parser.add_argument(
        "words",
        nargs="*",
        metavar="[ETCD] [NAME]",
        help="etcd cluster (default main) and the member to recover from; omit NAME to compare the possible sources",
    )
    add_confirmation_options(parser, subject="that has permanently lost quorum")
    parser.add_argument("--reason", default="", help="record a reason with the restore, for example INC-123")
    parser.add_argument(
        "--timeout", default="30m", metavar="DURATION", help="wait at most DURATION for the recovery (default 30m)"
    )
    add_target_options(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Compare the possible recovery sources, or recover from the named member."""
    etcd, name = _parse_etcd_and_member(arguments)
    target = resolve_target(arguments, etcd)
    require_managed_store(target.store)
    report, refusal = read_report_for_recovery(target)
    now = datetime.now(UTC)
    sources = list_recovery_sources(report, target.backups, now)
    gone = list_gone_members(report)
    blocker = refusal or check_recovery_allowed(target, report)
    advice = _format_advice(target, sources, blocker, on_disk=list_members_recoverable_from_disk(report), gone=gone)
    stored = next((copy for copy in sources if not copy.is_member), None)
    if stored is not None and report.is_stale(now) and not report.refuted:
        advice += (
            "\nIf all machines and volumes are lost, start new ones, then: "
            f"{format_recovery_command(target, stored, ())}"
        )
    if not name:
        items = [encode_attributes(copy, "source", "revision", "says", "is_member") for copy in sources]
        refused = {"code": blocker.code, "reason": str(blocker)} if blocker is not None else None
        print_result(
            get_common_options(arguments),
            "RecoveryAdvice",
            {**target.identity_fields, "refused": refused, "items": items},
            advice,
        )
        return ExitCode.OK if sources else ExitCode.FINDING
    if blocker is not None:
        raise blocker
    name = choose_member(target, report, sources, name)
    document = {"cluster": target.cluster, "member": name, "gone": gone, "changed": False}
    plan = CommandPlan(
        kind="RecoveryPlan", document=document, text=f"{advice}\n{_format_plan(target, report, name, gone)}"
    )
    if (exit_code := show_plan_or_confirm(arguments, target.cluster, plan)) is not None:
        return exit_code
    # Check again, because a machine may have come back and restored quorum while the operator was reading the plan.
    if (blocker := check_recovery_allowed(target, read_latest_report(target))) is not None:
        raise blocker
    timeout = parse_human_duration(arguments.timeout)
    try:
        backup = back_up_member(target, name, timeout=timeout, on_wait=show_backup_wait())
        survey = survey_backup(target, backup.name, scratch=Path(tempfile.gettempdir()))
    except KeyboardInterrupt:
        print(f"nothing was restored, but the backup of {name} will still be taken", file=sys.stderr)
        raise
    command = queue_recovery(target, report, sources, backup, reason=arguments.reason, timeout=timeout)
    printer = RestoreProgressPrinter(choose_text_style())
    receipt = RestoreWatcher(target, target.control, command, listener=printer).wait_until_finished(timeout)
    summary = (
        f"recovered from {name}: serving {format_count(receipt.keys, 'key')} on {', '.join(receipt.members)}; "
        f"the data is saved as backup {backup.name}"
    )
    content = {"member": name, "backup": backup.name, **encode_attributes(receipt, "command", "members", "keys")}
    finished = FinishedRestore(kind="RecoveryResult", document=content, text=summary, receipt=receipt)
    print_restore_result(get_common_options(arguments), finished, survey, timeout, is_quiet=False)
    return ExitCode.OK


def _parse_etcd_and_member(arguments: argparse.Namespace) -> tuple[str, str]:
    etcd, name = parse_etcd_and_name(arguments, wanted="[ETCD] [NAME]", default="")
    if not name and arguments.yes and not arguments.plan:
        raise SpecError(
            "--yes needs the name of a member; nothing was changed",
            code="usage",
            hint="omit --yes to compare the members' data",
        )
    return etcd, name


def _format_advice(
    target: Target,
    sources: tuple[RecoverySource, ...],
    blocker: AgentError | None,
    *,
    on_disk: Sequence[str],
    gone: Sequence[str],
) -> str:
    if not sources:
        return "no member's etcd is responding and there is no backup; reattach a member's volume to recover its data"
    if blocker is not None:
        # The report may be older than the newest backup, so differences in revision do not show how much data would be
        # lost.
        known = [(c.source, str(c.revision) if c.revision else None, c.says) for c in sources]
        cause = str(blocker).removeprefix(f"{blocker.code}: ").removeprefix("refused, nothing was changed: ")
        return "\n".join(
            (
                f"Copies of the data of {target.cluster} / {target.etcd}, as last reported:",
                format_table(("SOURCE", "REVISION", ""), known, right={"REVISION"}),
                f"! {blocker.code}: {cause}" + (f"; {blocker.hint}" if blocker.hint else ""),
            )
        )
    rows = [
        (c.source, str(c.revision) if c.revision else None, _describe_data_loss(sources, c), c.says) for c in sources
    ]
    lines = [f"Recovery sources for {target.cluster} / {target.etcd}, least data loss first:"]
    lines.append(format_table(("SOURCE", "REVISION", "LOSES", ""), rows, right={"REVISION", "LOSES"}))
    lines.append("The best option, with no data loss, is to bring back the volume of one more member.")
    unresponsive = [c.source for c in sources if c.is_member and not c.revision]
    if unresponsive:
        lines.append(
            f"First try to get etcd on {', '.join(unresponsive)} responding, because it may have the newest data: "
            f"etcd-manager status {target.etcd}"
        )
        if on_disk:
            command = f"etcd-manager recover-from-member {target.etcd} {on_disk[0]} {target.options}"
            lines.append(
                f"An etcd that was started without quorum never responds, but you can recover from its disk: {command}"
            )
        return "\n".join(lines)
    lines.append(f"Otherwise: {format_recovery_command(target, sources[0], gone)}")
    return "\n".join(lines)


def _describe_data_loss(sources: Sequence[RecoverySource], copy: RecoverySource) -> str:
    members = [other for other in sources if other.is_member]
    if not copy.revision or any(not other.revision for other in members):
        return "unknown"
    best = sources[0]
    if not members or (0 not in {best.cluster_id, copy.cluster_id} and best.cluster_id != copy.cluster_id):
        return "all later writes"
    return format_count(best.revision - copy.revision, "revision")


def _format_plan(target: Target, report: ClusterReport, name: str, gone: tuple[str, ...]) -> str:
    responding = list_members_able_to_restore(report)
    others = ", ".join(other for other in responding if other != name)
    notes = (
        [
            (
                f"The logs of {others} are not examined. Any writes that exist only there remain in data-trashcan/ on "
                "those members."
            )
        ]
        if others
        else []
    )
    return "\n".join(
        (
            f"Plan for {target.cluster} / {target.etcd}",
            (
                f" 1 back up    the local data of {name}, up to the end of its log, without quorum; "
                "the backup is exempt from retention"
            ),
            (
                f" 2 restore    that backup on {', '.join(responding)} as a new cluster; "
                "each member's old data is moved to data-trashcan/"
            ),
            (
                f" 3 grow       to the desired {count_of(report.desired_member_count, 'member')} "
                "as machines with empty disks join"
            ),
            (
                f"Declared permanently gone: {', '.join(gone) or 'none'}. MAKE SURE THAT THEY ARE OFF: "
                "if they are running, they could serve the old data."
            ),
            (
                "Any last-moment writes that reached only those members are lost. "
                "There is no way to tell whether such writes exist."
            ),
            *notes,
        )
    )
