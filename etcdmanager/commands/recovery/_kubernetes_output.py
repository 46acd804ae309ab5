"""Add Kubernetes to the plan and the result of a restore."""

from __future__ import annotations

import logging
import shlex
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from agents.cli.confirm import CommandPlan
from agents.cli.options import CommonOptions
from agents.cli.output import print_result
from agents.cli.progress import print_progress
from agents.codec.encode import encode_attributes
from agents.values.names import format_names
from etcdmanager.operations.recovery.kubernetes._health import find_longer_leases
from etcdmanager.operations.recovery.kubernetes.model import ClusterOutcome, Concern, RestoreImpact
from etcdmanager.operations.recovery.kubernetes.survey import KubernetesSurvey, complete_survey
from etcdmanager.operations.recovery.kubernetes.wait import (
    describe_unchecked,
    list_urgent_problems,
    wait_for_kubernetes,
)
from etcdmanager.stored.control.hold import ClientHold
from etcdmanager.stored.control.receipt import RestoreReceipt

log = logging.getLogger(__name__)

#: A controller restarts and then waits 15 s for the restored Lease. A node takes about 30 s to register again.
_MAX_WAIT = timedelta(seconds=60)
_VERDICTS = {
    "ready": "The restore succeeded, and Kubernetes is ready.",
    "degraded": "The restore succeeded, so do not repeat it. Kubernetes needs the fixes above.",
    "unknown": "The restore succeeded, so do not repeat it. Kubernetes was not fully checked.",
}
_OUTAGE = (
    "The Kubernetes API will be cut off from etcd for up to 30 s, so that its controllers restart.\n"
    "Pods created since the backup are force-deleted: the restored pods start while those are still shutting down."
)
_UNELECTED = "Controllers without leader election are not covered: restart their pods if they keep state in memory."
_MANUAL_CHECK = "To check: each Lease in use must get a new renewTime in `kubectl get leases -A -o yaml`."


@dataclass(frozen=True, slots=True, kw_only=True)
class FinishedRestore:
    """A restore that succeeded, and the output that describes its etcd."""

    kind: str
    document: Mapping[str, object]
    text: str
    #: None if upstream etcd-manager executed the restore.
    receipt: RestoreReceipt | None
    #: The backup of the replaced data, or "" if there is none to compare with.
    pre_restore: str = ""


def add_impact_to_plan(plan: CommandPlan, survey: KubernetesSurvey) -> CommandPlan:
    """Return the plan with its effects on Kubernetes."""
    if not survey.is_kubernetes:
        return plan
    outage = () if plan.document.get("upstream") else (_OUTAGE,)
    text = "\n".join((plan.text, *format_impact(survey.impact), *outage))
    return replace(
        plan,
        document={**plan.document, "kubernetes": survey.impact},
        text=text,
        preview_text=text + plan.preview_text.removeprefix(plan.text),
    )


def format_impact(impact: RestoreImpact) -> list[str]:
    """Return the lines that say what a restore loses."""
    title = f"Kubernetes, compared with {impact.compared_with}:" if impact.compared_with else "Kubernetes:"
    if impact.compared_with and not impact.changes:
        title += " no nodes, volumes, load balancers or Jobs are affected."
    return [title, *_format_findings(impact.changes, impact.not_checked)]


def print_restore_result(
    options: CommonOptions, restore: FinishedRestore, survey: KubernetesSurvey, timeout: timedelta, *, is_quiet: bool
) -> None:
    """Print the result of a restore, wait for Kubernetes, and print its state. Nothing that ends the wait is an error.

    `is_quiet` keeps text off stderr.
    """
    hold = restore.receipt.hold if restore.receipt else None
    if not survey.is_kubernetes and (hold is None or survey.target.etcd != "main"):
        print_result(options, restore.kind, restore.document, restore.text)
        return
    planned, outcome = survey.impact, describe_unchecked("upstream etcd-manager does not report when clients are back")
    urgent = list_urgent_problems(survey, restore.receipt)
    try:
        if not options.json:
            lines = [restore.text, *_format_hold(hold), *_format_findings(urgent, ()), _UNELECTED]
            print_result(options, restore.kind, {}, "\n".join(lines))
            print(end="", flush=True)
        if restore.receipt is not None:
            started, seconds = time.monotonic(), min(timeout, _MAX_WAIT).total_seconds()
            if not is_quiet:
                print_progress(f"etcd is restored; waiting up to {seconds:.0f} s for Kubernetes (Ctrl-C ends the wait)")
            survey = complete_survey(
                survey, restore.receipt.backup, restore.pre_restore, deadline=started + seconds / 3
            )
            outcome = wait_for_kubernetes(survey, restore.receipt, deadline=started + seconds)
    except KeyboardInterrupt:
        outcome = describe_unchecked("the wait was interrupted")
    except Exception as error:  # Any exit code but 0 would lead a script to repeat the restore.
        log.debug("the check of Kubernetes failed", exc_info=True)
        outcome = describe_unchecked(f"the check failed: {error}")
    outcome = outcome if outcome.source else replace(outcome, notes=find_longer_leases(hold))
    if survey.live.context:
        outcome = _name_context(outcome, survey.live.context)
    overall = replace(outcome, problems=urgent + outcome.problems)
    document = {
        **encode_attributes(overall, "state", "source", "working", "problems", "not_checked", "notes"),
        "hold": hold,
        "notCovered": _UNELECTED,
        "impact": survey.impact,
    }
    lines = [
        *(format_impact(survey.impact) if survey.impact.changes != planned.changes else ()),
        *_format_outcome(outcome),
        _VERDICTS[overall.state],
    ]
    print_result(options, restore.kind, {**restore.document, "kubernetes": document}, "\n".join(lines))


def _name_context(outcome: ClusterOutcome, context: str) -> ClusterOutcome:
    """Add --context to the fixes, because the current context may be that of another cluster."""
    kubectl = f"kubectl --context {shlex.quote(context)} "

    def rewrite(concerns: Sequence[Concern]) -> tuple[Concern, ...]:
        return tuple(replace(concern, fix=concern.fix.replace("kubectl ", kubectl)) for concern in concerns)

    return replace(outcome, problems=rewrite(outcome.problems), notes=rewrite(outcome.notes))


def _format_hold(hold: ClientHold | None) -> list[str]:
    if hold is None:
        return []
    doubt = " Their Leases were unreadable, so restart any whose Lease lasts longer." if hold.is_assumed else ""
    return [f"Clients were cut off for at least {hold.seconds} s, so that leader-elected controllers exited.{doubt}"]


def _format_outcome(outcome: ClusterOutcome) -> list[str]:
    title = f"Kubernetes, read from {outcome.source}: {', '.join(outcome.working)}" if outcome.source else "Kubernetes:"
    return [
        title,
        *_format_findings(outcome.problems, outcome.not_checked),
        *_format_findings([replace(note, summary=f"Note: {note.summary}") for note in outcome.notes], ()),
        *(() if outcome.source else (f"  {_MANUAL_CHECK}",)),
    ]


def _format_findings(concerns: Sequence[Concern], not_checked: Sequence[str]) -> list[str]:
    lines = []
    for concern in concerns:
        names = f": {format_names(concern.objects)}" if concern.objects else ""
        lines += [f"  {concern.summary}{names}", f"    fix: {concern.fix}"]
    return lines + [f"  Not checked: {text}" for text in not_checked]
