"""`etcd-manager undelete OBJECT`: recreate deleted objects through the API server, without restoring the cluster."""

from __future__ import annotations

import argparse
import logging
import re
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

from agents.cli.confirm import CommandPlan, add_confirmation_options, get_confirmation_mode, show_plan_or_confirm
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
from etcdmanager.undelete.client import ParallelClient, object_path
from etcdmanager.undelete.executor import Executor
from etcdmanager.undelete.live import read_live_objects, read_revision
from etcdmanager.undelete.model import Action, Candidate, Document, LiveObjects, Plan, Role, SkipReason, get_uid
from etcdmanager.undelete.plan import build_plan
from etcdmanager.undelete.rewrite import attach_owners, remap_owners
from etcdmanager.undelete.search import CLUSTER_IDENTITY, HistorySearch, SearchResult
from etcdmanager.undelete.terminating import StuckDeletion, finish_deletion, inspect_deletion, is_gone
from etcdmanager.undelete.volumes import assume_retained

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
    get_confirmation_mode(arguments, target.cluster)
    with ParallelClient(open_cluster_api(arguments)) as client:
        found = _search(arguments, target, client)
        _require_same_cluster(client, found, target)
        plan, stuck = _plan_against_cluster(client, found, parse_human_duration(arguments.wait))
        refused = _find_refusal(found, plan, () if arguments.finish_deletion else stuck)
        command_plan = CommandPlan(
            kind="UndeletePlan",
            document={**target.identity_fields, **report.build_plan_document(found, plan, stuck)},
            text=report.format_plan(found, plan)
            + report.format_stuck_deletions(stuck, will_finish=arguments.finish_deletion),
            refused=refused,
            is_empty=not plan.steps and refused is None,
        )
        if (code := show_plan_or_confirm(arguments, target.cluster, command_plan)) is not None:
            return code
        return _execute(arguments, target, client, found, plan, stuck)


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


def _search(arguments: argparse.Namespace, target: Target, client: ParallelClient | None) -> SearchResult:
    def list_definitions() -> Iterable[Document]:
        path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        return client.call(lambda api: list(api.iter_objects(path))) if client else ()

    selectors: list[ObjectSelector] = [
        resolve_selector(text, namespace=arguments.namespace, custom_resources=list_definitions)
        for text in join_object_arguments(arguments.objects)
    ]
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


def _require_same_cluster(client: ParallelClient, found: SearchResult, target: Target) -> None:
    """Refuse to copy objects, and especially Secrets, into whichever cluster the current context selects."""
    live_uid = get_uid(client.call(lambda api: api.get(object_path(CLUSTER_IDENTITY))))
    if found.cluster_uid not in {"", live_uid}:
        raise RefusedError(
            f"the kubeconfig selects {client.server}, which is not the cluster that {target.store.url} records: their "
            "kube-system namespaces have different UIDs",
            code="another-cluster",
            hint="select the right cluster with --context or --kubeconfig, or write the manifests with --output DIR",
        )


def _plan_against_cluster(
    client: ParallelClient, found: SearchResult, wait: timedelta
) -> tuple[Plan, Sequence[StuckDeletion]]:
    """Return the plan, and the deletions that still stand in its way after `wait`."""
    candidates = list(found.candidates.values())
    live, blocking = _read_blocking(client, candidates)
    if blocking:
        # A deletion that began longer ago than `wait` is stuck, and waiting for it would only delay the explanation.
        newest = max(datetime.fromisoformat(each["metadata"]["deletionTimestamp"]) for each in blocking.values())
        StepReporter().show(f"waiting for the deletion of {next(iter(blocking))} to finish")
        client.wait_until(
            lambda: all(is_gone(client, *item) for item in blocking.items()),
            min(wait, newest + wait - datetime.now(UTC)),
        )
        live, blocking = _read_blocking(client, candidates)
    stuck = [inspect_deletion(client, key, document) for key, document in blocking.items()]
    return build_plan(candidates, assume_retained(live, {key for each in stuck for key in each.claimed_volumes})), stuck


def _read_blocking(
    client: ParallelClient, candidates: Sequence[Candidate]
) -> tuple[LiveObjects, dict[ObjectKey, Document]]:
    live = read_live_objects(client, candidates)
    steps = build_plan(candidates, live).steps
    return live, {step.key: live.terminating[step.key] for step in steps if step.key in live.terminating}


def _find_refusal(found: SearchResult, plan: Plan, stuck: Sequence[StuckDeletion]) -> RefusedError | None:
    for each in plan.skipped:
        if each.reason is SkipReason.STAYS_DELETED and found.candidates[each.key].role is Role.NAMED:
            return RefusedError(
                f"cannot bring back {each.key}: {each.detail}",
                code="cannot-undelete",
                hint="choose an earlier time with --at; etcd-manager log shows when the deletion began",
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
    plan: Plan,
    stuck: Sequence[StuckDeletion],
) -> ExitCode:
    subject = " ".join(arguments.objects) + (f" in namespace {arguments.namespace}" if arguments.namespace else "")
    subject += f" as of revision {', '.join(str(point.revision) for point in found.points)}"
    forced = "".join(f", after removing the finalizers that block {each.key}" for each in stuck)
    # Record the start too, so that the history shows a run that was killed.
    target.record_event(
        "undelete", f"{subject}: started to recreate {report.count_objects(len(plan.steps))}{forced}", arguments.reason
    )
    wait = parse_human_duration(arguments.wait)
    for each in stuck:
        finish_deletion(client, each, wait)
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
            **report.build_result_document(outcomes),
        },
        report.format_result(found, plan, outcomes),
    )
    return ExitCode.ERROR if any(outcome.error for outcome in outcomes) else ExitCode.OK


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
        found = _search(arguments, target, client)
        candidates, live = list(found.candidates.values()), LiveObjects(is_known=False)
        if client is not None:
            try:
                _require_same_cluster(client, found, target)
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
    return ExitCode.OK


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
