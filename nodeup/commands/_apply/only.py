"""Restrict a plan to the steps that the option --only selects."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from nodeup.engine.converge import StepStatus, detect_drift
from nodeup.engine.graph import StepGraph
from nodeup.engine.selection import select_steps
from nodeup.session.model import NodeSession

#: Maximum number of steps to list by name in a message.
MAX_LISTED_STEPS = 8


def make_step_selector(only: str) -> Callable[[NodeSession], StepGraph] | None:
    """Return a function that restricts a plan to the --only selection, or None if --only is not set."""
    selectors = [selector.strip() for selector in only.split(",") if selector.strip()]
    return partial(_select, selectors) if selectors else None


def _select(selectors: Sequence[str], session: NodeSession) -> StepGraph:
    """Return the selected steps, and print the skipped dependencies that differ from their desired state."""
    choice = select_steps(session.graph, selectors)
    for text in _describe_skipped_dependencies(session, choice.unfollowed):
        sys.stderr.write(f"{text}\n")
    return choice.graph


def _describe_skipped_dependencies(session: NodeSession, unfollowed: tuple[tuple[str, str], ...]) -> Iterator[str]:
    """Yield a message for each dependency that --only skips and that is not in its desired state."""
    dependents = dict(unfollowed)
    # Check every step of the plan in dependency order, because a file may be derived from a certificate that must be
    # read first.
    outcomes = detect_drift(
        StepGraph(steps=session.graph.steps, dependencies=session.graph.dependencies), session.host, session.context
    )
    differing = [
        outcome.id for outcome in outcomes if outcome.id in dependents and outcome.status is not StepStatus.UNCHANGED
    ]
    yield from (
        f"skipped by --only, although {dependents[name]} depends on it in a full run: {name}"
        for name in differing[:MAX_LISTED_STEPS]
    )
    if len(differing) > MAX_LISTED_STEPS:
        yield f"skipped by --only: {len(differing) - MAX_LISTED_STEPS} more"
