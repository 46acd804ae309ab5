"""Objects and plans for the tests of undelete's rules."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from etcdmanager.object_history.undelete.model import Candidate, Plan, Role
from tests.etcdmanager.object_history.undelete import samples
from tests.etcdmanager.object_history.undelete.plans import (
    SHOP,
    deleted,
    plan_for,
    recreated,
)


def custom(kind: str, *, has_subresource: bool = True, **fields: Any) -> tuple[Candidate, Candidate]:
    """Return a custom resource and its CRD."""
    document = {**samples.manifest(kind, "it", "shop", **fields), "apiVersion": "example.com/v1"}
    return deleted(document), deleted(samples.definition(kind, has_status=has_subresource), role=Role.PREREQUISITE)


def later(candidate: Candidate, **fields: Any) -> Candidate:
    return replace(candidate, later=({**candidate.document, **fields},))


def plan_over(candidate: Candidate, *others: Candidate, **fields: Any) -> Plan:
    """Return the plan if the object was recreated with other fields."""
    live = {each.key: each.document for each in (SHOP, *others)}
    return plan_for(candidate, live={**live, candidate.key: {**recreated(candidate.document), **fields}})
