"""Order the steps of a plan, so that each object finds what it needs. No I/O.

Dependents come before their owners. An operator that sees its custom resource without the Secret that it generated
would generate a new password, and a StatefulSet without its claims would get empty volumes. The executor adds the owner
references afterwards, because the garbage collector deletes an object whose owner does not exist.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete._internal.dependents import strip_ordinal
from etcdmanager.object_history.undelete._internal.handler import Stage
from etcdmanager.object_history.undelete._kinds import handler_for
from etcdmanager.object_history.undelete.model import (
    Step,
    container_keys,
    sort_key,
)


def order_steps(steps: Sequence[Step]) -> tuple[tuple[Step, ...], ...]:
    """Group the steps into stages, and record which other steps each one requires."""
    planned = {step.key for step in steps}
    state = _find_owned_state(steps)
    stages: defaultdict[int, list[Step]] = defaultdict(list)
    for step in sorted(steps, key=lambda each: sort_key(each.key)):
        needed = (key for key in (*container_keys(step.key), *step.requires) if key in planned)
        stages[_find_stage(step)].append(replace(step, requires=(*needed, *sorted(state[step.key], key=sort_key))))
    return tuple(tuple(stages[number]) for number in sorted(stages))


def _find_owned_state(steps: Sequence[Step]) -> defaultdict[ObjectKey, set[ObjectKey]]:
    """Return the objects with state, such as Secrets and claims, that belong to each object, directly or not."""
    by_uid = {step.old_uid: step for step in steps}
    pending = [(step, step.key) for step in steps if handler_for(step.key).holds_state]
    by_prefix = defaultdict(list)
    for _, key in pending:
        by_prefix[strip_ordinal(key)].append(key)
    pending += (
        (step, key)
        for step in steps
        for prefix in handler_for(step.key).list_numbered_dependents(step.key, step.manifest)
        for key in by_prefix[prefix]
    )
    seen = set()
    state = defaultdict[ObjectKey, set[ObjectKey]](set)
    while pending:
        step, key = pending.pop()
        if (step.key, key) not in seen:
            seen.add((step.key, key))
            pending += ((by_uid[owner["uid"]], key) for owner in step.owners if owner["uid"] in by_uid)
            # An owner that is created no later than Secrets and claims, such as a namespace, cannot wait for them.
            if _find_stage(step) > Stage.CONFIGURATION:
                state[step.key].add(key)
    return state


def _find_stage(step: Step) -> Stage:
    stage = handler_for(step.key).stage
    return Stage.OWNED_CUSTOM if stage is Stage.CUSTOM and step.owners else stage
