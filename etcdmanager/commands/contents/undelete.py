"""`etcd-manager undelete OBJECT`: recreate deleted objects through the API server, without restoring the cluster."""

from __future__ import annotations

import argparse
import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from agents.cli.confirm import (
    CommandPlan,
    ConfirmationMode,
    add_confirmation_options,
    get_confirmation_mode,
    show_plan_or_confirm,
)
from agents.cli.conventions import is_dry_run, reserve_output_options
from agents.cli.help import HelpPage
from agents.cli.options import CommonOptions, get_common_options
from agents.cli.output import completing_commands, print_result
from agents.cli.progress import StepReporter
from agents.errors import SpecError
from agents.exit_codes import ExitCode
from agents.host import strict_paths
from agents.kube.options import add_kubeconfig_option
from agents.values.counts import count_of
from agents.values.durations import parse_human_duration
from agents.values.timestamps import format_timestamp
from etcdmanager.commands.contents.incident_output import (
    complete_undelete_commands,
    format_incident,
    format_undelete_command,
)
from etcdmanager.commands.contents.open_backup import add_backup_reading_options, parse_backup_reading_options
from etcdmanager.commands.contents.options import add_api_server_options, open_live_api, parse_api_server_options
from etcdmanager.commands.contents.source_notes import escape_controls, show_search_progress
from etcdmanager.daemon.status.upstream import find_upstream_cluster
from etcdmanager.object_history.apiserver.decoder import ObjectDecoder
from etcdmanager.object_history.apiserver.locate import ApiServerOptions
from etcdmanager.object_history.objects.names import join_object_arguments, resolve_selector
from etcdmanager.object_history.timeline.timeline import Timeline, parse_bound, resolve_limit
from etcdmanager.object_history.undelete import report
from etcdmanager.object_history.undelete.client import ParallelClient
from etcdmanager.object_history.undelete.export import plan_export, write_manifests
from etcdmanager.object_history.undelete.live import connect_if_possible
from etcdmanager.object_history.undelete.model import Document
from etcdmanager.object_history.undelete.operation import Proposal, Result, Undelete
from etcdmanager.object_history.undelete.request import RecordedHistory, Request
from etcdmanager.object_history.undelete.scope import Scope, parse_label_selector
from etcdmanager.operations.backup_queries.api_server_finder import ApiServerFinder
from etcdmanager.operations.backup_queries.open_backup import BackupAccess
from etcdmanager.operations.target.target import Target
from etcdmanager.operations.target.upstream_refusals import build_unknown_deletion_error
from etcdmanager.stored.deltas.time_options import get_backup_name

if TYPE_CHECKING:
    from agents.kube.api import KubeApi

_log = logging.getLogger(__name__)

_MAX_LISTED = 8

HELP = HelpPage(
    examples="""
    # Show what would come back with a deleted namespace
    etcd-manager undelete namespace/shop --plan

    # Bring back a Deployment as it was at 02:50 UTC
    etcd-manager undelete deployment/web --namespace shop --at 02:50

    # Bring back what was deleted between ten and five minutes ago, except Jobs
    etcd-manager undelete --since 10m --until 5m --exclude jobs

    # Undo helm uninstall
    etcd-manager undelete --release shop --namespace shop

    # Also put the old content back into objects that were recreated
    etcd-manager undelete namespace/shop --replace

    # Write the manifests for review instead of creating the objects
    etcd-manager undelete crd/widgets.example.com --out manifests
    """,
    findings="data or objects did not come back, or live objects differ from the deleted ones",
)


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    parser.add_argument(
        "objects",
        nargs="*",
        metavar="OBJECT",
        help="objects to bring back with their dependents, named as in kubectl: namespace/shop, deploy/web, configmaps",
    )
    parser.add_argument("-n", "--namespace", default="", metavar="NAMESPACE", help="namespace of the objects")
    parser.add_argument("-l", "--selector", metavar="SELECTOR", help="select objects by their labels, as in kubectl")
    parser.add_argument("--release", metavar="NAME", help="select the objects and records of a Helm release")
    parser.add_argument(
        "--exclude",
        action="append",
        default=[],
        metavar="OBJECT",
        help="leave out a type or an object, such as jobs or secret/old; may be repeated",
    )
    parser.add_argument(
        "--since", metavar="TIME|REVISION", help="undo the incidents since this time, such as 10m or 02:50"
    )
    parser.add_argument(
        "--until", metavar="TIME|REVISION", help="do not undo deletions that began after this time (default: now)"
    )
    point = parser.add_mutually_exclusive_group()
    point.add_argument(
        "--at",
        default="",
        metavar="TIME|REVISION",
        help="use the objects as of this time, such as 15m or 02:50 (default: just before their deletion began)",
    )
    point.add_argument(
        "--before",
        metavar="REVISION|TIME",
        help="like --at, but use the objects from just before a revision or time that `etcd-manager log` printed",
    )
    parser.add_argument(
        "--out",
        "--output",
        dest="output",
        default="",
        metavar="DIR",
        help="write the manifests to DIR for review, and change nothing",
    )
    reserve_output_options(parser, "--output")
    parser.add_argument("--replace", action="store_true", help="also put the old content back into objects that exist")
    parser.add_argument(
        "--allow-rerun", action="store_true", help="bring back named one-time work although it may run again"
    )
    parser.add_argument(
        "--finish-deletion",
        action="store_true",
        help="if a deletion is stuck in Terminating, remove the finalizers that block it, skipping their cleanup",
    )
    parser.add_argument(
        "--wait",
        default="45s",
        metavar="DURATION",
        help="wait this long for a deletion to finish, and retry temporary failures for this long (default: 45s)",
    )
    parser.add_argument(
        "--show-secrets",
        action="store_true",
        help="show free text in the diffs of --replace, such as Secrets and variables",
    )
    parser.add_argument("--reason", default="", metavar="TEXT", help="reason to record in the history")
    add_confirmation_options(parser, subject="to change")
    add_kubeconfig_option(parser)
    add_api_server_options(parser)
    add_backup_reading_options(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Find the deletion, show the plan, and execute it after confirmation."""
    with completing_commands(partial(complete_undelete_commands, arguments)):
        return _run(arguments)


def _run(arguments: argparse.Namespace) -> ExitCode:
    pinned_before = _convert_before(arguments)
    _validate_options(arguments)
    options = get_common_options(arguments)
    access = parse_backup_reading_options(arguments)
    open_api = partial(open_live_api, arguments)
    target = access.find_target()
    open_decoder = partial(_open_decoder, parse_api_server_options(arguments), access, open_api, arguments.objects)
    open_history = partial(_open_history, target, open_decoder, access.scratch)
    if arguments.output:
        with ExitStack() as cleanup:
            warning = "cannot read the live cluster, so the manifests include objects that still exist: %s"
            live = connect_if_possible(open_api, cleanup, partial(_log.warning, warning))
            found, exported = plan_export(_build_request(arguments, target, live), open_history(), live)
        return _export(options, target, Proposal(found=found, plan=exported), arguments.output)
    mode = get_confirmation_mode(arguments, target.cluster)
    history = open_history()

    def record_event(text: str) -> None:
        if history.no_deltas is None:  # Nothing is written to a store that upstream etcd-manager runs.
            target.record_event("undelete", text, arguments.reason)

    with ParallelClient(open_api()) as client:
        undelete = Undelete(_build_request(arguments, target, client), history, client, record_event=record_event)
        proposal = undelete.propose(
            has_consent=mode is ConfirmationMode.GIVEN, is_plan_only=mode is ConfirmationMode.PLAN
        )
        if pinned_before:  # The operator adds these options to the command, which cannot have both.
            proposal.found.pinned_options = ("--before", pinned_before, *proposal.found.pinned_options[2:])
        plan = _build_command_plan(
            target, proposal, will_finish=arguments.finish_deletion, show_secrets=arguments.show_secrets
        )
        if (code := show_plan_or_confirm(arguments, target.cluster, plan)) is not None:
            return ExitCode.FINDING if plan.is_empty and proposal.is_incomplete else code
        result = undelete.execute(proposal)
    _print_result(options, target, result, show_secrets=arguments.show_secrets)
    return _choose_exit_code(has_failed=result.has_failed, is_incomplete=result.is_incomplete)


def _convert_before(arguments: argparse.Namespace) -> str:
    """Set --at from --before. Return a value of --before that means the same at any later time, or "" without it."""
    if arguments.before is None:
        return ""
    before = parse_bound(arguments.before, now=datetime.now(UTC), option="--before")
    if isinstance(before, datetime):
        arguments.at = format_timestamp(before - timedelta.resolution)
        return format_timestamp(before)
    if before is None or before < 2:
        raise SpecError(f"--before {arguments.before}: expected a past time, or a revision after 1", code="usage")
    arguments.at = str(before - 1)
    return str(before)


def _validate_options(arguments: argparse.Namespace) -> None:
    """Reject invalid options before the slow search. An empty value must not select everything."""
    now = datetime.now(UTC)
    filters = (arguments.selector, arguments.release, arguments.since)
    # Only the timeline can check REVISION@CHAIN, which `undo` prints.
    if arguments.at and "@" not in arguments.at[1:] and not get_backup_name(arguments.at):
        parse_bound(arguments.at, now=now)
    if arguments.selector is not None:
        parse_label_selector(arguments.selector)
    since, until = (
        None if text is None or get_backup_name(text) else parse_bound(text, now=now, option=option)
        for option, text in (("--since", arguments.since), ("--until", arguments.until))
    )
    problems = {
        "the object name is empty": not all(word.strip() for word in (*arguments.objects, *arguments.exclude)),
        "no object, --since, --release, --selector, or --namespace with --at given": not (
            arguments.objects or any(filters) or (arguments.namespace.strip() and arguments.at)
        ),
        "--release needs a name and --namespace": arguments.release is not None
        and not (arguments.release and arguments.namespace),
        "--since needs a time in the past": arguments.since is not None
        and since is None
        and not get_backup_name(arguments.since),
        "--since is later than --until": since and type(since) is type(until) and since > until,  # type: ignore[operator]
        "--since cannot be combined with --at or --before": arguments.since and arguments.at,
        "--allow-rerun applies only to objects that are named": arguments.allow_rerun and not arguments.objects,
    }
    for message in (message for message, is_found in problems.items() if is_found):
        raise SpecError(message, code="usage", hint="for example: etcd-manager undelete namespace/shop")
    if arguments.output and is_dry_run(arguments):
        raise SpecError("--out writes files, so it cannot be combined with --dry-run", code="usage")
    if arguments.output.lower() == "json":
        _log.warning("%s is the directory for the manifests; for JSON output, use -o json", arguments.output)
    if arguments.output:
        _validate_output(
            Path(arguments.output), changes_cluster=arguments.yes or arguments.finish_deletion or arguments.replace
        )


def _build_request(arguments: argparse.Namespace, target: Target, client: ParallelClient | None) -> Request:
    """Custom resource types are looked up in the live cluster. `client` is None if that is unreachable."""

    def list_definitions() -> list[Document]:
        return client.list_objects("/apis/apiextensions.k8s.io/v1/customresourcedefinitions") if client else []

    resolve = partial(resolve_selector, custom_resources=list_definitions)
    resolve_time = partial(resolve_limit, backups=target.backups, now=target.now())
    names = join_object_arguments(arguments.objects)
    excluded = [
        text for word in arguments.exclude for part in word.split(",") for text in join_object_arguments([part])
    ]
    return Request(
        scope=Scope(
            selectors=[resolve(text, namespace=arguments.namespace) for text in names],
            namespace=resolve("", namespace=arguments.namespace).namespace,
            labels=arguments.selector or "",
            release=arguments.release or "",
        ),
        excluded=[resolve(text, namespace="") for text in excluded],
        at=arguments.at,
        since=resolve_time(arguments.since, option="--since") if arguments.since else None,
        until=resolve_time(arguments.until, option="--until") if arguments.until else None,
        may_replace=arguments.replace,
        may_rerun=arguments.allow_rerun,
        will_finish_deletion=arguments.finish_deletion,
        wait=parse_human_duration(arguments.wait),
    )


def _validate_output(directory: Path, *, changes_cluster: bool) -> None:
    if changes_cluster:
        msg = "--out only writes files, so it cannot be combined with --yes, --replace or --finish-deletion"
        raise SpecError(msg, code="usage")
    if strict_paths.exists(directory) and (not strict_paths.is_dir(directory) or any(directory.iterdir())):
        raise SpecError(
            f"--out {directory} is not an empty directory",
            code="usage",
            hint="choose a new directory, so that the manifests are not mixed with other files",
        )


def _open_history(
    target: Target, open_decoder: Callable[[], AbstractContextManager[ObjectDecoder]], scratch: Path
) -> RecordedHistory:
    upstream = find_upstream_cluster(target.store, target.etcd)
    return RecordedHistory(
        timeline=show_search_progress(Timeline(target.backups)),
        url=target.store.url,
        open_decoder=open_decoder,
        scratch=scratch.absolute(),
        now=target.now,
        no_deltas=build_unknown_deletion_error(upstream) if upstream else None,
        report_progress=StepReporter().show,
    )


def _open_decoder(
    options: ApiServerOptions, access: BackupAccess, open_api: Callable[[], KubeApi], objects: Sequence[str]
) -> AbstractContextManager[ObjectDecoder]:
    def read_live_version() -> str:
        with open_api() as api:
            return str(api.get("/version").get("gitVersion", ""))

    finder = ApiServerFinder(options, access, read_live_version=read_live_version)
    finder.check_before_download(objects)
    return finder.start_decoder(objects)


def _build_document(target: Target, proposal: Proposal, *, show_secrets: bool = False) -> dict[str, object]:
    return {
        **target.identity_fields,
        **report.build_plan_document(proposal.found, proposal.plan, proposal.stuck, show_secrets=show_secrets),
        **report.build_rescue_document(proposal.volumes, proposal.survivors),
        "volumesToRevive": [key.name for key in proposal.revived],
        "pinnedOptions": proposal.found.pinned_options,
        "routineDeletions": [report.identify(key) for key in proposal.found.routine],
    }


def _format_period(proposal: Proposal, *, is_done: bool = False) -> str:
    """Return the lines about deletions in the period that may have been intended, or "" if there are none."""
    routine = proposal.found.routine
    incidents = proposal.found.incidents
    lines: list[str] = []
    if routine:
        lines += ("", "Routine deletions by controllers, which are undone only if you name the objects:")
        lines += (f"  {report.format_label(key)}" for key in routine[:_MAX_LISTED])
        lines += [f"  and {len(routine) - _MAX_LISTED} more"] if routine[_MAX_LISTED:] else []
    if len(incidents) > 1:
        counted = count_of(len(incidents), "separate incident")
        lines += ("", f"Warning: this period has {counted}, and some may have been intended:")
        for each in incidents[:_MAX_LISTED]:
            lines.append(f"  {format_incident(each)}")
            lines += [] if is_done else [f"    to undo only this one: {format_undelete_command(each.arguments, '')}"]
        lines += ["  and others, which log --deleted lists"] if incidents[_MAX_LISTED:] else []
    return "".join(f"\n{escape_controls(line)}" for line in (*lines, "")) if lines else ""


def _build_command_plan(target: Target, proposal: Proposal, *, will_finish: bool, show_secrets: bool) -> CommandPlan:
    refused = proposal.refused
    refusal = refused and {"code": refused.code, "message": str(refused), "hint": refused.hint}
    return CommandPlan(
        kind="UndeletePlan",
        document=_build_document(target, proposal, show_secrets=show_secrets) | {"refused": refusal},
        text=report.format_plan(proposal.found, proposal.plan, show_secrets=show_secrets)
        + _format_period(proposal)
        + report.format_stuck_deletions(proposal.stuck, will_finish=will_finish)
        + report.format_rescue_plan(proposal.volumes, proposal.survivors)
        + report.describe_revived_volumes(proposal.revived, is_done=False)
        + (f"\n\nThis plan is refused: {refused}\nhint: {refused.hint}" if refused else ""),
        refused=refused,
        is_empty=not (proposal.plan.steps or proposal.revived) and refused is None,
        confirm_options=proposal.found.pinned_options,
    )


def _print_result(options: CommonOptions, target: Target, result: Result, *, show_secrets: bool) -> None:
    executed = result.executed
    print_result(
        options,
        "UndeleteResult",
        _build_document(target, executed)
        | report.build_result_document(result.outcomes, result.undo_revision, show_secrets=show_secrets),
        (f"{period.lstrip()}\n" if (period := _format_period(executed, is_done=True)) else "")
        + report.format_rescue_result(executed.volumes, executed.survivors)
        + report.describe_revived_volumes(executed.revived, is_done=True)
        + report.format_result(
            executed.found, executed.plan, result.outcomes, result.undo_revision, show_secrets=show_secrets
        ),
    )


def _export(options: CommonOptions, target: Target, proposal: Proposal, directory: str) -> ExitCode:
    files = write_manifests(proposal.plan, Path(directory))
    text = (
        f"{report.format_plan(proposal.found, proposal.plan)}{_format_period(proposal)}\n\n"
        f"Wrote {count_of(len(files), 'file')} to {directory}, "
        "with Secret values in full. The cluster has not been changed.\nUnlike undelete itself, kubectl create -f "
        "does not restore status or references to recreated owners, and does not release volumes to their claims."
    )
    print_result(options, "UndeletePlan", _build_document(target, proposal) | {"files": files}, text)
    return _choose_exit_code(has_failed=bool(proposal.found.unreadable), is_incomplete=proposal.is_incomplete)


def _choose_exit_code(*, has_failed: bool, is_incomplete: bool) -> ExitCode:
    return ExitCode.ERROR if has_failed else ExitCode.FINDING if is_incomplete else ExitCode.OK
