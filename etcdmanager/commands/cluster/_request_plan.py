"""Refuse the plan of a request that the leader would not start, so that a dry run predicts the real run."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

from agents.cli.confirm import CommandPlan
from agents.errors import AgentError, RefusedError
from agents.values.timestamps import format_timestamp
from etcdmanager.stored.control.pause import LeaderPause


def refuse_if_paused(plan: CommandPlan, pause: LeaderPause | None, *, expiry: datetime) -> CommandPlan:
    """Refuse the plan if the leader is still paused when the request expires. A shorter pause only delays it."""
    if pause is None or not pause.is_active(expiry):
        return plan
    message = f"{pause.by} paused the leader until {format_timestamp(pause.until)}, so the request would time out"
    return refuse(plan, RefusedError(message, code="paused", hint="end the pause first: etcd-manager resume"))


def refuse(plan: CommandPlan, error: AgentError) -> CommandPlan:
    """Add a refusal to the plan's text and document, unless the plan is already refused."""
    if plan.refused is not None:
        return plan
    return replace(
        plan,
        document={**plan.document, "refused": error.code},
        text=f"{plan.text}\nRefused ({error.code}): {error}\n{error.hint}",
        refused=error,
    )
