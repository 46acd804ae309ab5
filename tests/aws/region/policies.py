"""Evaluation of identity-based IAM policies, which moto does not enforce.

Source: "Policy evaluation logic" in the IAM User Guide. Anything that is not implemented here fails closed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any


def is_allowed(policies: Iterable[Mapping[str, Any]], action: str, resource: str, context: Mapping[str, str]) -> bool:
    """Return True if a statement allows the action on the resource and none denies it.

    `context` holds the request's condition keys, such as aws:ResourceTag/KubernetesCluster.
    """
    statements = [statement for policy in policies for statement in _as_list(policy["Statement"])]
    effects = {
        statement["Effect"] for statement in statements if _statement_applies(statement, action, resource, context)
    }
    return effects == {"Allow"}


def _statement_applies(statement: Mapping[str, Any], action: str, resource: str, context: Mapping[str, str]) -> bool:
    conditions = statement.get("Condition", {})
    return (
        any(fnmatchcase(action.lower(), pattern.lower()) for pattern in _as_list(statement["Action"]))
        and any(fnmatchcase(resource, pattern) for pattern in _as_list(statement.get("Resource", "*")))
        and all(
            _is_condition_met(operator, context.get(key), expected)
            for operator, keys in conditions.items()
            for key, expected in keys.items()
        )
    )


def _is_condition_met(operator: str, value: str | None, expected: str | list[str]) -> bool:
    match operator:
        case "StringEquals":
            return value in _as_list(expected)
        case "StringLike":
            return value is not None and any(fnmatchcase(value, pattern) for pattern in _as_list(expected))
        case "Null":
            return (value is None) == (expected == "true")
        case _:
            raise NotImplementedError(f"the mock does not implement the IAM condition operator {operator}")


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
