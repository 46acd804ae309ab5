"""Decide whether a plan may run, and whether it gives the operator everything that was asked for. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from agents.errors import RefusedError
from etcdmanager.undelete._differences import extract_content
from etcdmanager.undelete.model import Plan, Role, SkipReason
from etcdmanager.undelete.search import SearchResult
from etcdmanager.undelete.terminating import StuckDeletion


def find_refusal(found: SearchResult, plan: Plan, stuck: Sequence[StuckDeletion]) -> RefusedError | None:
    """Return the reason why a plan cannot run, or None if it can. `stuck` has the deletions that will not finish."""
    for each in plan.skipped:
        if each.reason is SkipReason.STAYS_DELETED and found.candidates[each.key].role is Role.NAMED:
            return RefusedError(
                f"cannot bring back {each.key}: {each.detail}",
                code="cannot-undelete",
                hint="etcd-manager log shows the object's history, and etcd-manager extract writes any of its versions",
            )
    if found.unreadable and not plan.steps:
        return RefusedError(
            f"nothing can come back while objects are unreadable: {next(iter(found.unreadable.values()))}",
            code="object-undecodable",
            hint="read them with etcd-manager view and create them with kubectl, or add --exclude",
        )
    if not stuck:
        return None
    return RefusedError(
        f"{stuck[0].key} is still terminating, so it cannot be recreated: {'; '.join(stuck[0].causes[:3])}",
        code="still-terminating",
        hint="fix the cause and run the command again, or add --finish-deletion to remove the finalizers",
    )


def is_incomplete(found: SearchResult, plan: Plan) -> bool:
    """Return True if data or objects are missing, or differ from the recorded ones, after all steps have succeeded."""
    return (
        bool(found.unreadable or found.may_lack_deletions or plan.left_volumes)
        or any(step.losses for step in plan.steps)
        or any(each.is_loss for each in plan.skipped)
    )


def require_same_replacements(confirmed: Plan, plan: Plan) -> None:
    """Refuse a plan that overwrites content which the confirmed plan did not show."""
    shown = {step.key: extract_content(step.replaces) for step in confirmed.steps if step.replaces}
    for step in plan.steps:
        if step.replaces and extract_content(step.replaces) != shown.get(step.key):
            raise RefusedError(
                f"{step.key} changed after the plan was made; no object was recreated or replaced",
                code="changed-after-plan",
                hint="stop the tool that changes it, and run the command again",
            )
