"""Released helpers of nodeup that the product no longer uses."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from agents.errors import SpecError
from nodeup.planners.capacity import find_capacity_problems
from nodeup.planners.context import PlanContext
from nodeup.render.containerd_check import find_document_problems
from nodeup.spec.section import Section

rollout_control_log = logging.getLogger("nodeup.commands.rollout_control")
rollout_start_log = logging.getLogger("nodeup.commands.rollout_start")


def check_capacity(context: PlanContext, kubelet: Section) -> None:
    """Raise SpecError if `find_capacity_problems` reports a problem."""
    if problem := next(find_capacity_problems(context, kubelet), ""):
        raise SpecError(problem, code="spec-nodeup-config", hint="reduce the reservations in spec.kubelet")


def check_document(document: Mapping[str, object], field: str) -> None:
    """Raise SpecError if a setting would prevent containerd from loading the plugins that kubelet needs."""
    if problems := tuple(find_document_problems(document, field)):
        raise SpecError("; ".join(problems))
