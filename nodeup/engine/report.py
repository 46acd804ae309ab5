"""Format plans and run results as text and as JSON. No I/O. The output never contains secrets."""

from __future__ import annotations

import difflib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from agents.redaction import redact
from agents.values._counts import count_of
from nodeup.engine.converge import ConvergeResult, StepOutcome, StepStatus
from nodeup.engine.diff import FieldChange, ResourceDiff, format_field_value
from nodeup.engine.edits import Overwrite, describe_edits
from nodeup.engine.graph import Step
from nodeup.engine.restarts import PredictedRestart, predict_restarts
from nodeup.resources.asset import Asset
from nodeup.resources.certificate import ADOPTED_FROM_UPSTREAM, BootstrapCertificates, Certificate, Kubeconfig
from nodeup.resources.content import ActualContent, LiteralContent
from nodeup.resources.file import File
from nodeup.resources.image import ImageFiles
from nodeup.resources.revert import FileRevert, UnitRevert
from nodeup.resources.unit import Unit

#: Longer diffs are truncated in text output. `--json` shows the full diff.
MAX_DIFF_LINES = 60


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanReport:
    """The changes and restarts that applying a plan would cause."""

    differences: tuple[ResourceDiff, ...]
    unreadable: tuple[StepOutcome, ...]
    restarts: tuple[PredictedRestart, ...]
    #: The files with edits by hooks or other programs that the plan overwrites or keeps.
    edits: tuple[Overwrite, ...] = ()

    @property
    def changes(self) -> tuple[ResourceDiff, ...]:
        """The differences that affect the machine. Asset downloads and in-memory kubeconfigs are excluded."""
        return tuple(
            difference for difference in self.differences if not isinstance(difference.desired, Asset | Kubeconfig)
        )

    @property
    def downloads(self) -> tuple[ResourceDiff, ...]:
        """The assets and image files that would be downloaded."""
        return tuple(
            difference for difference in self.differences if isinstance(difference.desired, Asset | ImageFiles)
        )

    @property
    def is_empty(self) -> bool:
        """True if the machine already matches the plan."""
        return not (self.changes or self.restarts or self.unreadable or any(edit.is_deferred for edit in self.edits))

    @property
    def summary(self) -> str:
        """A one-line count of changes, restarts and downloads."""
        counts = [(len(self.changes), "change"), (len(self.restarts), "restart"), (len(self.downloads), "download")]
        text = ", ".join(count_of(count, word) for count, word in counts)
        return f"{text}, {len(self.unreadable)} not readable." if self.unreadable else f"{text}."


def build_plan_report(steps: Sequence[Step], outcomes: Sequence[StepOutcome], *, unit_directory: str) -> PlanReport:
    """Build a plan report from the outcomes of reading every step."""
    differences = tuple(outcome.difference for outcome in outcomes if outcome.difference is not None)
    restarts = predict_restarts(steps, differences, unit_directory=unit_directory)
    return PlanReport(
        differences=differences,
        unreadable=tuple(outcome for outcome in outcomes if outcome.status is StepStatus.FAILED),
        restarts=(*restarts, *_predict_hook_runs(outcomes, {restart.unit for restart in restarts})),
        edits=_list_edits(outcomes),
    )


def format_plan_lines(report: PlanReport, *, with_diffs: bool = True) -> Iterator[str]:
    """Yield the plan as human-readable lines.

    The markers are + created, ~ changed, - removed, ↓ downloaded, ↻ restarted, ! unreadable and ✎ edited by others.
    """
    for difference in report.differences:
        if isinstance(difference.desired, Kubeconfig):
            continue
        yield _format_headline(difference)
        if with_diffs:
            yield from _truncate_diff(list(_format_content_diff(difference)))
    for restart in report.restarts:
        yield f"↻ {restart.unit} restart, because {restart.because}"
    for outcome in report.unreadable:
        yield f"! {outcome.id} cannot be read: {outcome.error}"
    yield from (f"✎ {note}" for note in describe_edits(report.edits))
    yield report.summary


def build_plan_document(report: PlanReport) -> dict[str, object]:
    """Return the plan as a JSON-serializable document."""
    return {
        "apiVersion": "node-agents/v1",
        "kind": "NodePlan",
        "items": [_build_difference_document(difference) for difference in report.differences],
        "restarts": [{"unit": restart.unit, "because": restart.because} for restart in report.restarts],
        "unreadable": [{"id": outcome.id, "error": str(outcome.error)} for outcome in report.unreadable],
        "edits": [_build_edit_document(edit) for edit in report.edits],
        "summary": {
            "changes": len(report.changes),
            "restarts": len(report.restarts),
            "downloads": len(report.downloads),
        },
    }


def format_result_lines(result: ConvergeResult) -> Iterator[str]:
    """Yield a run's result as human-readable lines, listing changed, failed and skipped steps in that order."""
    for outcome in result.with_status(StepStatus.CHANGED):
        difference = outcome.difference
        yield (
            f"{_format_headline(difference) if difference else outcome.id}  ({outcome.duration.total_seconds():.1f} s)"
        )
    for outcome in result.with_status(StepStatus.FAILED):
        yield f"✗ {outcome.id}: {outcome.error}"
        if outcome.error is not None and outcome.error.hint:
            yield f"    hint: {outcome.error.hint}"
    for outcome in result.with_status(StepStatus.SKIPPED):
        yield f"- {outcome.id}: skipped, {outcome.reason}"
    yield format_result_summary(result)


def format_result_summary(result: ConvergeResult) -> str:
    """Return one line with the step counts, the duration and any need for a reboot. It starts with "N changes"."""
    counts = Counter(outcome.status for outcome in result.outcomes)
    changes = count_of(counts[StepStatus.CHANGED], "change")
    others = [
        f"{counts[status]} {status.value}"
        for status in StepStatus
        if counts[status] and status is not StepStatus.CHANGED
    ]
    summary = f"{', '.join([changes, *others])} in {result.duration.total_seconds():.1f} s"
    return f"{summary}; reboot required for {', '.join(result.deferred_paths)}" if result.deferred_paths else summary


def build_result_document(result: ConvergeResult) -> dict[str, object]:
    """Return a run's result as a JSON-serializable document."""
    return {
        "apiVersion": "node-agents/v1",
        "kind": "NodeRun",
        "complete": result.is_complete,
        "rebootRequiredFor": result.deferred_paths,
        "durationSeconds": round(result.duration.total_seconds(), 3),
        "items": [
            _build_outcome_document(outcome)
            for outcome in result.outcomes
            if outcome.status is not StepStatus.UNCHANGED
        ],
        "edits": [_build_edit_document(edit) for edit in _list_edits(result.outcomes)],
        "timeline": build_timeline(result),
    }


def build_timeline(result: ConvergeResult) -> list[dict[str, object]]:
    """Return the start time, end time and number of changes for each kind of step and for each unit."""
    kinds: dict[str, list[StepOutcome]] = {}
    for outcome in result.outcomes:
        name = outcome.id if outcome.id.startswith("unit:") else outcome.id.partition(":")[0]
        kinds.setdefault(name, []).append(outcome)
    rows = []
    for name, outcomes in kinds.items():
        begin = min(outcome.started for outcome in outcomes).total_seconds()
        end = max(outcome.started + outcome.duration for outcome in outcomes).total_seconds()
        changed = sum(outcome.status is StepStatus.CHANGED for outcome in outcomes)
        rows.append(
            {"phase": name, "from": round(begin, 3), "to": round(end, 3), "steps": len(outcomes), "changed": changed}
        )
    return sorted(rows, key=lambda row: (row["from"], row["phase"]))


def _predict_hook_runs(outcomes: Iterable[StepOutcome], known: set[str]) -> Iterator[PredictedRestart]:
    overwrites = (one.overwrite for one in outcomes if one.overwrite is not None)
    paths = {hook: overwrite.path for overwrite in overwrites for hook in overwrite.hooks if hook not in known}
    return (
        PredictedRestart(unit=hook, because=f"{path} is rewritten, so the hook runs again")
        for hook, path in paths.items()
    )


def _list_edits(outcomes: Iterable[StepOutcome]) -> tuple[Overwrite, ...]:
    overwrites = (one.overwrite for one in outcomes if one.overwrite is not None)
    return tuple(one for one in overwrites if one.is_edit or one.kept_for)


def _build_edit_document(edit: Overwrite) -> dict[str, object]:
    (text,) = describe_edits((edit,))
    return {
        "path": edit.path,
        "origin": edit.origin.value,
        "hooks": list(edit.hooks),
        "keptFor": list(edit.kept_for),
        "text": text,
    }


def _format_headline(difference: ResourceDiff) -> str:
    step = difference.desired
    kind, _, name = step.id.partition(":")
    match step:
        case Asset():
            return f"↓ {step.url}"
        case FileRevert() | UnitRevert():
            return _format_revert(step, difference.actual)
        case Certificate() | BootstrapCertificates():
            return f"{'+' if difference.is_creation else '~'} {_format_issuance(step, difference.actual)}"
        case _ if difference.is_creation:
            return f"+ {kind} {_format_creation(step, name)}"
        case _:
            return f"~ {kind} {name}  {'; '.join(_format_field_change(change) for change in difference.changes)}"


def _format_creation(step: Step, name: str) -> str:
    match step:
        case File():
            return f"{name}  ({format_field_value(step.content)})"
        case Unit():
            return f"{step.full_name}{' (enabled)' if step.enabled else ''}{' (started)' if step.running else ''}"
        case _:
            return f"{name}{_format_name_list(step)}"


def _format_revert(step: FileRevert | UnitRevert, actual: object) -> str:
    kind, name = ("file", step.path) if isinstance(step, FileRevert) else ("unit", step.name)
    found = actual.found if isinstance(actual, FileRevert | UnitRevert) else ""
    if step.version is not None:
        return f"~ {kind} {name}  {step.reason}: restore the previous version"
    return f"- {kind} {name}  {step.reason}{f': {found}' if found not in {'', step.reason} else ''}"


def _format_issuance(step: Certificate | BootstrapCertificates, actual: object) -> str:
    defect = actual.defect if isinstance(actual, Certificate | BootstrapCertificates) else ""
    if defect == ADOPTED_FROM_UPSTREAM:
        names = step.name if isinstance(step, Certificate) else ", ".join(step.names)
        return f"certificate {names}: keep what upstream nodeup installed"
    if isinstance(step, Certificate):
        return f"certificate {step.name}: issue it, because {defect or 'it does not exist yet'}"
    return (
        f"certificates {', '.join(step.names)}: request from kops-controller, "
        f"because {defect or 'they do not exist yet'}"
    )


def _format_name_list(step: Step) -> str:
    names = getattr(step, "names", ())
    return f": {', '.join(names)}" if names else ""


def _format_field_change(change: FieldChange) -> str:
    if change.field == "names" and isinstance(change.desired, tuple) and isinstance(change.actual, tuple):
        return f"missing: {', '.join(str(name) for name in change.desired if name not in change.actual)}"
    if change.field == "on_change":
        return f"commands left pending by an interrupted run: {format_field_value(change.desired)}"
    if change.field == "mode" and isinstance(change.actual, int) and isinstance(change.desired, int):
        return f"mode {change.actual:04o} → {change.desired:04o}"
    if change.field == "definition":
        return "its unit file changes"
    if change.field in {"stale", "defect", "differing", "unready"}:
        return format_field_value(change.actual)
    return f"{change.field} {format_field_value(change.actual)} → {format_field_value(change.desired)}"


def _format_content_diff(difference: ResourceDiff) -> Iterator[str]:
    """Yield a unified diff of changed text content, if both versions are safe to show."""
    for change in difference.changes:
        before, after = _get_diffable_texts(change)
        if before is None or after is None:
            continue
        # Another program may have added credentials to the file, such as a registry's password.
        redacted = redact(before.encode(), ()).decode(errors="replace")
        planned = after.splitlines()
        current = _restore_planned_lines(redacted.splitlines(), set(before.splitlines()).intersection(planned))
        for line in difflib.unified_diff(current, planned, "current", "desired", lineterm="", n=2):
            yield f"    {line}"


def _restore_planned_lines(lines: Iterable[str], planned: Iterable[str]) -> list[str]:
    """Undo the redaction of the lines that the plan has too, so that they do not appear as changed."""
    originals = {redact(line.encode(), ()).decode(errors="replace"): line for line in planned}
    return [originals.get(line, line) for line in lines]


def _get_diffable_texts(change: FieldChange) -> tuple[str | None, str | None]:
    if (
        isinstance(change.actual, ActualContent)
        and isinstance(change.desired, LiteralContent)
        and change.actual.content is not None
    ):
        return _decode_text(change.actual.content), _decode_text(change.desired.content)
    if change.field == "definition" and isinstance(change.actual, str) and isinstance(change.desired, str):
        return change.actual, change.desired
    return None, None


def _decode_text(content: bytes) -> str | None:
    try:
        return content.decode()
    except UnicodeDecodeError:
        return None


def _truncate_diff(lines: list[str]) -> list[str]:
    if len(lines) <= MAX_DIFF_LINES:
        return lines
    omitted = count_of(len(lines) - MAX_DIFF_LINES, "more line")
    return [*lines[:MAX_DIFF_LINES], f"    … {omitted}; use --json for the full diff"]


def _build_difference_document(difference: ResourceDiff) -> dict[str, object]:
    changes = [
        {"field": c.field, "actual": format_field_value(c.actual), "desired": format_field_value(c.desired)}
        for c in difference.changes
    ]
    document: dict[str, object] = {
        "id": difference.id,
        "action": _classify_action(difference),
        "text": _format_headline(difference),
        "changes": changes,
    }
    diff = [line[4:] for line in _format_content_diff(difference)]
    return {**document, "diff": diff} if diff else document


def _classify_action(difference: ResourceDiff) -> str:
    match difference.desired:
        case FileRevert(version=None) | UnitRevert(version=None):
            return "remove"
        case _:
            return "create" if difference.is_creation else "change"


def _build_outcome_document(outcome: StepOutcome) -> dict[str, object]:
    document: dict[str, object] = {
        "id": outcome.id,
        "status": outcome.status.value,
        "startedSeconds": round(outcome.started.total_seconds(), 3),
        "durationSeconds": round(outcome.duration.total_seconds(), 3),
    }
    if outcome.difference is not None:
        document["text"] = _format_headline(outcome.difference)
    if outcome.error is not None:
        document["error"] = {"code": outcome.error.code, "message": str(outcome.error), "hint": outcome.error.hint}
    if outcome.reason:
        document["reason"] = outcome.reason
    return document
