"""`etcd-manager undelete OBJECT`: recreate deleted objects through the API server, without restoring the cluster."""

from __future__ import annotations

import argparse
import logging
import re
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

from agents.cli.confirm import (
    CommandPlan,
    ConfirmationMode,
    add_confirmation_options,
    get_confirmation_mode,
    show_plan_or_confirm,
)
from agents.cli.core import get_common_options, print_result
from agents.cli.progress import StepReporter
from agents.errors import AgentError, RefusedError, SpecError
from agents.exit_codes import ExitCode
from agents.host.atomic import durable_write
from agents.kube.options import add_kubeconfig_option, open_cluster_api
from agents.values.durations import parse_human_duration
from etcdmanager.apiserver.locate import add_api_server_options
from etcdmanager.commands.common.target import Target, resolve_target
from etcdmanager.commands.contents.data_source import open_object_decoder
from etcdmanager.commands.contents.object_output import format_yaml
from etcdmanager.commands.contents.open_backup import add_backup_reading_options
from etcdmanager.objects.names import ObjectKey, ObjectSelector, join_object_arguments, resolve_selector
from etcdmanager.timeline.timeline import Timeline, parse_bound
from etcdmanager.undelete import report
from etcdmanager.undelete._endangered import find_endangered_volumes, retain_volumes
from etcdmanager.undelete._survey import Survey, inspect_obstacles, take_survey, wait_for_deletions
from etcdmanager.undelete._survivors import detach_survivors, include_survivors
from etcdmanager.undelete.client import ParallelClient, object_path
from etcdmanager.undelete.executor import Executor
from etcdmanager.undelete.live import is_present, read_live_objects, read_revision
from etcdmanager.undelete.model import Action, Document, LiveObjects, Plan, Role, SkipReason, get_uid
from etcdmanager.undelete.plan import build_plan
from etcdmanager.undelete.rewrite import attach_owners, remap_owners
from etcdmanager.undelete.search import CLUSTER_IDENTITY, HistorySearch, SearchResult
from etcdmanager.undelete.terminating import StuckDeletion, finish_deletion

log = logging.getLogger(__name__)

#: The leader stores a change within six seconds (`deltas.collect.FLUSH_AFTER`), plus the time for the upload.
_RECORDING_DELAY = timedelta(seconds=8)
#: Leaves room for the number and the suffix within the usual limit of 255 bytes for a file name.
_MAX_FILE_STEM = 200


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to the parser."""
    parser.add_argument(
        "objects",
        nargs="+",
        metavar="OBJECT",
        help="objects to bring back with their dependents, named as in kubectl: namespace/shop, deploy/web, configmaps",
    )
    parser.add_argument("-n", "--namespace", default="", metavar="NAMESPACE", help="namespace of the objects")
    parser.add_argument(
        "--at",
        default="",
        metavar="TIME|REVISION",
        help="use the objects as of this time, such as 15m or 02:50 (default: just before their deletion began)",
    )
    parser.add_argument(
        "--output", default="", metavar="DIR", help="write the manifests to DIR for review, and change nothing"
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
    parser.add_argument("--reason", default="", metavar="TEXT", help="reason to record in the history")
    add_confirmation_options(parser, subject="to change")
    add_kubeconfig_option(parser)
    add_api_server_options(parser)
    add_backup_reading_options(parser)


def run(arguments: argparse.Namespace) -> ExitCode:
    """Find the deletion, show the plan, and execute it after confirmation."""
    _validate(arguments)
    target = resolve_target(arguments, arguments.etcd)
    if arguments.output:
        return _export(arguments, target)
    mode = get_confirmation_mode(arguments, target.cluster)
    with ParallelClient(open_cluster_api(arguments)) as client:
        selectors = _resolve_selectors(arguments, client)
        retained = _retain_before_search(arguments, target, client, selectors, mode)
        found = _search(arguments, target, client, selectors)
        _require_same_cluster(client, found.cluster_uid, target)
        found.unreadable = {key: error for key, error in found.unreadable.items() if not is_present(client, key)}
        survey = take_survey(client, list(found.candidates.values()))
        if not survey.endangered:
            survey = _await_deletions(arguments, client, survey)
        command_plan = _build_command_plan(arguments, target, client, found, survey, mode)
        if (code := show_plan_or_confirm(arguments, target.cluster, command_plan)) is not None:
            return code
        # Any amount of time may have passed at the prompt.
        survey = take_survey(client, survey.candidates) if mode is ConfirmationMode.ASK else survey
        if survey.endangered:
            retained += _retain(arguments, target, client, survey.endangered)
            survey = _await_deletions(arguments, client, take_survey(client, survey.candidates))
        return _execute(arguments, target, client, found, survey, retained)


def _validate(arguments: argparse.Namespace) -> None:
    """Reject invalid options before the slow search."""
    if arguments.at:
        parse_bound(arguments.at, now=datetime.now(UTC))
    if not all(word.strip() for word in arguments.objects):
        msg = "the object name is empty"
        raise SpecError(msg, code="usage", hint="for example: etcd-manager undelete namespace/shop")
    if not arguments.output:
        return
    if arguments.yes or arguments.finish_deletion:
        msg = "--output only writes files, so it cannot be combined with --yes or --finish-deletion"
        raise SpecError(msg, code="usage")
    directory = Path(arguments.output)
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise SpecError(
            f"--output {directory} is not an empty directory",
            code="usage",
            hint="choose a new directory, so that the manifests are not mixed with other files",
        )


def _resolve_selectors(arguments: argparse.Namespace, client: ParallelClient | None) -> list[ObjectSelector]:
    def list_definitions() -> Iterable[Document]:
        path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        return client.call(lambda api: list(api.iter_objects(path))) if client else ()

    return [
        resolve_selector(text, namespace=arguments.namespace, custom_resources=list_definitions)
        for text in join_object_arguments(arguments.objects)
    ]


def _retain_before_search(
    arguments: argparse.Namespace,
    target: Target,
    client: ParallelClient,
    selectors: Sequence[ObjectSelector],
    mode: ConfirmationMode,
) -> list[ObjectKey]:
    """Retain endangered volumes, or warn about them if there is no consent yet. They may not outlast the search."""
    volumes = find_endangered_volumes(client, lambda key: any(each.matches(key.etcd_key) for each in selectors))
    if not volumes:
        return []
    if mode is not ConfirmationMode.GIVEN:
        log.warning("%s", report.format_endangered_volumes(volumes))
        return []
    with open_object_decoder(arguments) as decoder:
        search = HistorySearch(Timeline(target.backups), decoder.decode, scratch=Path(arguments.scratch).absolute())
        _require_same_cluster(client, search.read_cluster_uid(now=target.now()), target)
    return _retain(arguments, target, client, volumes)


def _retain(
    arguments: argparse.Namespace, target: Target, client: ParallelClient, volumes: Sequence[ObjectKey]
) -> list[ObjectKey]:
    retain_volumes(client, volumes)
    text = f"set the reclaim policy of {', '.join(map(str, volumes))} to Retain"
    log.warning("%s", text)
    target.record_event("undelete", text, arguments.reason)
    return list(volumes)


def _search(
    arguments: argparse.Namespace, target: Target, client: ParallelClient | None, selectors: Sequence[ObjectSelector]
) -> SearchResult:
    timeline = Timeline(target.backups)
    if client is not None:
        # The latest deletions may not be in the store yet. Heartbeats are stored much later, so a timeout is normal.
        revision = read_revision(client)
        client.wait_until(
            lambda: timeline.resolve("latest", now=datetime.now(UTC)).revision >= revision, _RECORDING_DELAY
        )
    scratch, now = Path(arguments.scratch).absolute(), target.now()
    with open_object_decoder(arguments) as decoder:
        search = HistorySearch(timeline, decoder.decode, scratch=scratch)
        if arguments.at:
            return search.read_at(selectors, timeline.resolve(arguments.at, now=now))
        return search.read_before_deletion(selectors, now=now)


def _require_same_cluster(client: ParallelClient, recorded_uid: str, target: Target) -> None:
    """Refuse to copy objects, and especially Secrets, into whichever cluster the current context selects."""
    live_uid = get_uid(client.call(lambda api: api.get(object_path(CLUSTER_IDENTITY))))
    if recorded_uid not in {"", live_uid}:
        raise RefusedError(
            f"the kubeconfig selects {client.server}, which is not the cluster that {target.store.url} records: their "
            "kube-system namespaces have different UIDs",
            code="another-cluster",
            hint="select the right cluster with --context or --kubeconfig, or write the manifests with --output DIR",
        )


def _await_deletions(arguments: argparse.Namespace, client: ParallelClient, survey: Survey) -> Survey:
    """Give the deletions that block the plan time to finish, and return the state after that."""
    if not (blocking := survey.blocking):
        return survey
    StepReporter().show(f"waiting for the deletion of {next(iter(blocking))} to finish")
    wait_for_deletions(client, blocking, parse_human_duration(arguments.wait))
    return take_survey(client, survey.candidates)


def _build_command_plan(
    arguments: argparse.Namespace,
    target: Target,
    client: ParallelClient,
    found: SearchResult,
    survey: Survey,
    mode: ConfirmationMode,
) -> CommandPlan:
    will_finish: bool = arguments.finish_deletion
    stuck, survivors = inspect_obstacles(client, survey, will_finish=will_finish)
    # Volumes are worth retaining even if the deletion then turns out to be stuck.
    can_start = will_finish or (survey.endangered and mode is not ConfirmationMode.PLAN)
    refused = _find_refusal(found, survey.plan, () if can_start else stuck)
    # A refused plan saves nothing, so it must not promise that.
    plan, survivors = (survey.plan, []) if refused else (survey.predict_plan(survivors), survivors)
    return CommandPlan(
        kind="UndeletePlan",
        document={
            **target.identity_fields,
            **report.build_plan_document(found, plan, stuck),
            **report.build_rescue_document(survey.endangered, survivors),
        },
        text=report.format_plan(found, plan)
        + report.format_stuck_deletions(stuck, will_finish=will_finish)
        + report.format_rescue_plan(survey.endangered, survivors),
        refused=refused,
        is_empty=not plan.steps and refused is None,
    )


def _find_refusal(found: SearchResult, plan: Plan, stuck: Sequence[StuckDeletion]) -> RefusedError | None:
    for each in plan.skipped:
        if each.reason is SkipReason.STAYS_DELETED and found.candidates[each.key].role is Role.NAMED:
            return RefusedError(
                f"cannot bring back {each.key}: {each.detail}",
                code="cannot-undelete",
                hint="choose an earlier time with --at; etcd-manager log shows when the deletion began",
            )
    if found.unreadable and not plan.steps:
        return RefusedError(
            f"the only missing objects are unreadable: {next(iter(found.unreadable.values()))}",
            code="object-undecodable",
            hint="read them with etcd-manager view, and create them with kubectl",
        )
    if not stuck:
        return None
    return RefusedError(
        f"{stuck[0].key} is still terminating, so it cannot be recreated: {'; '.join(stuck[0].causes[:3])}",
        code="still-terminating",
        hint="fix the cause and run the command again, or add --finish-deletion to remove the finalizers",
    )


def _execute(
    arguments: argparse.Namespace,
    target: Target,
    client: ParallelClient,
    found: SearchResult,
    survey: Survey,
    retained: Sequence[ObjectKey],
) -> ExitCode:
    stuck, survivors = inspect_obstacles(client, survey, will_finish=arguments.finish_deletion)
    if refused := _find_refusal(found, survey.plan, () if arguments.finish_deletion else stuck):
        raise refused
    plan = survey.predict_plan(survivors)
    subject = " ".join(arguments.objects) + (f" in namespace {arguments.namespace}" if arguments.namespace else "")
    subject += f" as of revision {', '.join(str(point.revision) for point in found.points)}"
    forced = "".join(f", after removing the finalizers that block {each.key}" for each in stuck)
    # Record the start too, so that the history shows a run that was killed.
    target.record_event(
        "undelete", f"{subject}: started to recreate {report.count_objects(len(plan.steps))}{forced}", arguments.reason
    )
    wait = parse_human_duration(arguments.wait)
    if survey.endangered:
        retained = [*retained, *_retain(arguments, target, client, survey.endangered)]
    detach_survivors(client, survivors)
    for each in stuck:
        finish_deletion(client, each, wait)
    if stuck or survivors:
        # A deletion can take more than was predicted. For example, the API server deletes a Service's Endpoints.
        candidates = include_survivors(survey.candidates, survivors)
        plan = build_plan(candidates, read_live_objects(client, candidates))
    executor = Executor(client, plan, report_progress=StepReporter().show)
    outcomes = executor.outcomes.values()
    try:
        executor.run(wait)
    except KeyboardInterrupt:
        log.warning("interrupted; run the same command again to recreate the remaining objects")
        raise
    finally:
        target.record_event("undelete", f"{subject}: {report.summarize_result(outcomes)}", arguments.reason)
    print_result(
        get_common_options(arguments),
        "UndeleteResult",
        {
            **target.identity_fields,
            **report.build_plan_document(found, plan, stuck),
            **report.build_rescue_document(retained, survivors),
            **report.build_result_document(outcomes),
        },
        report.format_rescue_result(retained, survivors) + report.format_result(found, plan, outcomes),
    )
    return ExitCode.ERROR if found.unreadable or any(outcome.error for outcome in outcomes) else ExitCode.OK


def _export(arguments: argparse.Namespace, target: Target) -> ExitCode:
    """Write the manifests. The cluster is optional, because it may be down or gone."""
    with ExitStack() as cleanup:
        client: ParallelClient | None
        try:
            client = cleanup.enter_context(ParallelClient(open_cluster_api(arguments)))
            read_revision(client)
        except AgentError as error:
            log.warning("cannot read the live cluster, so the manifests include objects that still exist: %s", error)
            client = None
        found = _search(arguments, target, client, _resolve_selectors(arguments, client))
        candidates, live = list(found.candidates.values()), LiveObjects(is_known=False)
        if client is not None:
            try:
                _require_same_cluster(client, found.cluster_uid, target)
                live = read_live_objects(client, candidates)
            except RefusedError as error:
                log.warning("ignoring the live cluster: %s", error)
    plan = build_plan(candidates, live)
    files = _write_manifests(plan, Path(arguments.output))
    text = (
        f"{report.format_plan(found, plan)}\n\nWrote {len(files)} file{'s' * (len(files) != 1)} to {arguments.output}, "
        "with Secret values in full. The cluster has not been changed.\nUnlike undelete itself, kubectl create -f "
        "does not restore references to recreated owners, and does not release volumes to their claims."
    )
    document = {**target.identity_fields, **report.build_plan_document(found, plan, ()), "files": files}
    print_result(get_common_options(arguments), "UndeletePlan", document, text)
    return ExitCode.ERROR if found.unreadable else ExitCode.OK


def _write_manifests(plan: Plan, directory: Path) -> list[str]:
    """Write one file for each object. The names sort in the order of the plan, and differ at least in their numbers."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    steps = [step for step in plan.steps if step.action is Action.CREATE]
    files = []
    for number, step in enumerate(steps, start=1):
        stem = "_".join(filter(None, (step.key.qualified_resource, step.key.namespace, step.key.name)))
        path = (
            directory
            / f"{number:0{len(str(len(steps)))}}-{re.sub(r'[^A-Za-z0-9._-]', '-', stem)[:_MAX_FILE_STEM]}.yaml"
        )
        manifest = attach_owners(step.manifest, remap_owners(step.owners, plan.uids))
        durable_write(path, [format_yaml(manifest).encode()], mode=0o600)
        files.append(str(path))
    return files
