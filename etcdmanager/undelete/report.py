"""Format the plan and the result of `undelete` as text and as JSON. Neither contains the content of any object."""

from __future__ import annotations

import json
import shlex
from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from agents.cli.core import format_table
from etcdmanager.objects.names import ObjectKey
from etcdmanager.undelete._survivors import Survivor
from etcdmanager.undelete.executor import Outcome
from etcdmanager.undelete.model import Action, Plan, SkipReason, format_time, sort_key
from etcdmanager.undelete.search import SearchResult
from etcdmanager.undelete.terminating import StuckDeletion
from etcdmanager.undelete.volumes import RETAIN_PATCH

#: Lists that are only informative are cut after this many entries. The JSON output is complete.
_MAX_LISTED = 8


def build_plan_document(found: SearchResult, plan: Plan, stuck: Sequence[StuckDeletion]) -> dict[str, object]:
    """Return the content of the JSON document for a plan."""
    return {
        "points": [{"revision": point.revision, "time": point.time} for point in found.points],
        "deletions": [
            {**_identify(each.key), "revision": each.revision, "time": each.time} for each in found.deletions
        ],
        "objects": [
            {**_identify(step.key), "action": step.action.value, "notes": step.notes, "losses": step.losses}
            for step in plan.steps
        ],
        "skipped": [
            {**_identify(each.key), "reason": each.reason.value, "detail": each.detail, "isLoss": each.is_loss}
            for each in plan.skipped
        ],
        "unreadable": [
            {**_identify(key), "error": found.unreadable[key]} for key in sorted(found.unreadable, key=sort_key)
        ],
        "deletedNearby": [_identify(key) for key in sorted(found.nearby, key=sort_key)],
        "terminating": [{**_identify(each.key), "causes": each.causes} for each in stuck],
        "gaps": [str(gap) for gap in found.gaps],
    }


def format_plan(found: SearchResult, plan: Plan) -> str:
    """Return the plan as text."""
    lines = [
        f"The deletion of {_label(each.key)} began at {format_time(each.time)} (revision {each.revision})."
        for each in found.deletions[:_MAX_LISTED]
    ]
    lines += (f"Objects are read as of revision {each.revision} ({format_time(each.time)})." for each in found.points)
    lines += (
        f"{_label(each.key)} was also deleted at {format_time(each.time)}. To undo that deletion instead, add "
        f"--at {each.revision - 1}."
        for each in found.earlier[-_MAX_LISTED:]
    )
    lines += (f"Warning: {gap}." for gap in found.gaps)
    lines += ("", *_format_steps(plan))
    lines += _section("Notes", (f"{_label(step.key)} {note}" for step in plan.steps for note in step.notes))
    lines += _section("Will not come back", _list_losses(found, plan))
    for reason, title in (
        (SkipReason.EXISTS, "Already exist, and are not changed"),
        (SkipReason.CONTROLLER, "Left to their controllers"),
    ):
        counts = Counter(each.key.qualified_resource for each in plan.skipped if each.reason is reason)
        if counts:
            lines += ("", f"{title}: {', '.join(f'{name} ({count})' for name, count in sorted(counts.items()))}.")
    lines += _format_nearby(found.nearby)
    return "\n".join(lines)


def format_stuck_deletions(stuck: Sequence[StuckDeletion], *, will_finish: bool) -> str:
    """Return the part of the plan that explains unfinished deletions, or "" if there are none."""
    lines = []
    for each in stuck:
        lines += _section(f"{_label(each.key)} is still terminating", _shorten(each.causes))
    if stuck:
        verb = "will be" if will_finish else "can be"
        lines += (
            "",
            (
                f"The deletion {verb} finished first with --finish-deletion. This removes the finalizers without their "
                "cleanup, and removes Pods without waiting for them to stop."
            ),
        )
    return "".join(f"\n{line}" for line in lines)


def build_rescue_document(volumes: Sequence[ObjectKey], survivors: Sequence[Survivor]) -> dict[str, object]:
    """Return the JSON fields for the existing objects that are changed in order to save them."""
    return {
        "volumesToRetain": [key.name for key in volumes],
        "detached": [_identify(each.key) for each in survivors],
    }


def format_endangered_volumes(volumes: Sequence[ObjectKey]) -> str:
    """Return a warning about volumes that have not been retained yet, with the command that retains them."""
    names = [key.name for key in volumes]
    command = shlex.join(("kubectl", "patch", "persistentvolume", *names, "--patch", json.dumps(RETAIN_PATCH)))
    return (
        f"the data of {', '.join(map(str, volumes))} will be erased as the deletion proceeds. Once confirmed, undelete "
        f"first sets the reclaim policy to Retain. To do that now, run: {command}"
    )


def format_rescue_plan(volumes: Sequence[ObjectKey], survivors: Sequence[Survivor]) -> str:
    """Return the part of the plan that saves volumes and dependents, or "" if none are in danger."""
    lines = _section(
        "Moved from their old owners to the new ones, so that the garbage collector does not delete them",
        (_label(each.key) for each in survivors),
    )
    if volumes:
        lines += ("", f"Warning: {format_endangered_volumes(volumes)}")
    return "".join(f"\n{line}" for line in lines)


def format_rescue_result(volumes: Sequence[ObjectKey], survivors: Sequence[Survivor]) -> str:
    """Return the lines that precede the result if volumes or dependents were saved, or "" if none were."""
    lines = [
        *_section("Set to the reclaim policy Retain, which stays in effect", map(str, volumes)),
        *_section("Kept, and detached from their old owners", (_label(each.key) for each in survivors)),
    ]
    return "".join(f"{line}\n" for line in (*lines[1:], "")) if lines else ""


def build_result_document(outcomes: Collection[Outcome]) -> dict[str, object]:
    """Return the content of the JSON document for an executed plan."""
    return {
        "recreated": sum(map(_is_recreated, outcomes)),
        "failed": sum(bool(each.error) for each in outcomes),
        "objects": [
            {
                **_identify(each.step.key),
                "result": "failed" if each.error else "recreated" if _is_recreated(each) else "exists",
                "error": each.error,
                "notes": [*each.step.notes, *each.notes],
                "losses": [*each.step.losses, *each.losses],
            }
            for each in outcomes
        ],
    }


def format_result(found: SearchResult, plan: Plan, outcomes: Collection[Outcome]) -> str:
    """Return the result as text. It repeats the plan's notes, because --yes does not show the plan."""
    succeeded = [each for each in outcomes if not each.error]
    notes = [f"{_label(each.step.key)} {note}" for each in succeeded for note in (*each.step.notes, *each.notes)]
    notes += (
        f"{_label(each.step.key)} was created by something else in the meantime, and was not changed"
        for each in succeeded
        if not _is_recreated(each)
    )
    losses = [f"{_label(each.step.key)}: {loss}" for each in outcomes for loss in each.losses]
    lines = [
        *_section("Warnings", map(str, found.gaps)),
        *_section("Notes", notes),
        *_section("Did not come back", [*_list_losses(found, plan), *losses]),
        *_format_nearby(found.nearby),
        *_section("Failed", (f"{_label(each.step.key)}: {each.error}" for each in outcomes if each.error)),
        "",
        f"{summarize_result(outcomes).capitalize()}.",
    ]
    if len(succeeded) < len(outcomes):
        lines.append("Fix the causes, and run the same command again. It continues with the missing objects.")
    return "\n".join(lines[1:])


def summarize_result(outcomes: Collection[Outcome]) -> str:
    """Return a phrase that counts the recreated and the failed objects."""
    failed = sum(bool(each.error) for each in outcomes)
    summary = f"recreated {sum(map(_is_recreated, outcomes))} of {count_objects(len(outcomes))}"
    return f"{summary}; {failed} failed" if failed else summary


def count_objects(count: int) -> str:
    """Return a count with the right form of the noun."""
    return "1 object" if count == 1 else f"{count} objects"


def _is_recreated(outcome: Outcome) -> bool:
    # The `default` service account is normally created by its controller, and then receives its old settings.
    key = outcome.step.key
    is_ours = outcome.is_created or outcome.step.action is Action.COMPLETE or str(key) == "serviceaccount/default"
    return is_ours and outcome.is_present and not outcome.error


def _format_steps(plan: Plan) -> list[str]:
    if not plan.steps:
        return ["There is nothing to recreate."]
    names: dict[tuple[str, str, str], list[str]] = {}
    for step in plan.steps:
        names.setdefault((step.action.value, step.key.namespace, step.key.qualified_resource), []).append(step.key.name)
    rows = [(*group, len(each), ", ".join(_shorten(each))) for group, each in names.items()]
    table = format_table(("ACTION", "NAMESPACE", "RESOURCE", "COUNT", "NAMES"), rows, right=("COUNT",))
    return [f"Bring back {count_objects(len(plan.steps))}, in this order, with new UIDs:", table]


def _list_losses(found: SearchResult, plan: Plan) -> list[str]:
    return [
        *(f"{_label(key)}: {found.unreadable[key]}" for key in sorted(found.unreadable, key=sort_key)),
        *(f"{_label(step.key)}: {loss}" for step in plan.steps for loss in step.losses),
        *(f"{_label(each.key)}: {each.detail}" for each in plan.skipped if each.reason is SkipReason.STAYS_DELETED),
    ]


def _format_nearby(keys: Collection[ObjectKey]) -> list[str]:
    commands = [
        shlex.join(("etcd-manager", "undelete", str(key), *(("--namespace", key.namespace) if key.namespace else ())))
        for key in sorted(keys, key=sort_key)
    ]
    return _section("Deleted separately within a minute, and not included. To bring them back", _shorten(commands))


def _section(title: str, entries: Iterable[str]) -> list[str]:
    # Names and webhook messages are chosen by the cluster's users, and must not control the terminal.
    lines = ["  " + "".join(each if each.isprintable() else " " for each in entry) for entry in entries]
    return ["", f"{title}:", *lines] if lines else []


def _shorten(entries: Sequence[str]) -> list[str]:
    omitted = len(entries) - _MAX_LISTED
    return [*entries[:_MAX_LISTED], f"and {omitted} more"] if omitted > 1 else list(entries)


def _label(key: ObjectKey) -> str:
    return f"{key} in {key.namespace}" if key.namespace else str(key)


def _identify(key: ObjectKey) -> dict[str, object]:
    return {"object": str(key), "namespace": key.namespace}
