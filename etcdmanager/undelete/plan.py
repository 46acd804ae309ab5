"""Build the plan from the candidates and the live cluster. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from etcdmanager.undelete.model import (
    CLAIMS,
    Action,
    Candidate,
    LiveObjects,
    Plan,
    Role,
    SkipReason,
    Step,
    get_uid,
    sort_key,
)
from etcdmanager.undelete.ordering import order_steps
from etcdmanager.undelete.rewrite import build_account_patch, build_manifest, has_pending_owners
from etcdmanager.undelete.selection import select_skipped
from etcdmanager.undelete.volumes import plan_claim


def build_plan(candidates: Sequence[Candidate], live: LiveObjects) -> Plan:
    """Return the steps that bring the candidates back. After those steps have run, a new plan has no steps."""
    uids = {**live.owner_uids}
    uids |= {each.uid: get_uid(live.objects[each.key]) for each in candidates if each.key in live.objects}
    candidates = [each for each in candidates if live.is_known or each.role is not Role.PREREQUISITE]
    skipped = select_skipped(candidates, live)
    available = {*uids, *(each.uid for each in candidates if each.key not in skipped)}
    steps = []
    for candidate in candidates:
        if candidate.key not in skipped:
            steps.append(_build_step(candidate, Action.CREATE, available, live))
        elif (current := live.objects.get(candidate.key)) is not None:
            step = _build_step(candidate, Action.COMPLETE, available, live)
            exists = skipped[candidate.key].reason is SkipReason.EXISTS
            is_recreated = exists and get_uid(current) != candidate.uid
            if (has_pending_owners(current) and (is_recreated or candidate.owners)) or (
                is_recreated and (step.volume or build_account_patch(step.manifest, current))
            ):
                steps.append(step)
                del skipped[candidate.key]
            elif exists and candidate.role is Role.PREREQUISITE:
                del skipped[candidate.key]
    return Plan(
        stages=order_steps(steps),
        skipped=tuple(skipped[key] for key in sorted(skipped, key=sort_key)),
        uids=uids,
    )


def _build_step(candidate: Candidate, action: Action, available: Collection[str], live: LiveObjects) -> Step:
    manifest, notes = build_manifest(candidate)
    orphaned = tuple(
        f"comes back without its owner {owner['kind']} {owner['name']}"
        for owner in candidate.owners
        if owner["uid"] not in available
    )
    if candidate.role is Role.PREREQUISITE:
        notes += ("was also deleted, and other objects need it",)
    managers = tuple(
        each for each in candidate.document["metadata"].get("managedFields") or () if "subresource" not in each
    )
    step = Step(
        key=candidate.key,
        action=action,
        old_uid=candidate.uid,
        manifest=manifest,
        owners=tuple(owner for owner in candidate.owners if owner["uid"] in available),
        managed_fields=managers if any(each.get("operation") == "Apply" for each in managers) else (),
        notes=(*candidate.notes, *notes, *orphaned) if action is Action.CREATE else (),
    )
    return plan_claim(step, candidate, live) if candidate.key.qualified_resource == CLAIMS else step
