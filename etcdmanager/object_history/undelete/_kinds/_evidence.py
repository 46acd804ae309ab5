"""Tell from the fields of a custom resource, and from its CRD, whether it is one-time work. No I/O.

Kubernetes has no standard for this, but operators follow the conventions of Jobs and Deployments. The name of a kind is
not evidence: a ScaledJob never ends, and a DataLoad does.
"""

from __future__ import annotations

import re

from etcdmanager.object_history.undelete.model import Candidate, Document, get_field, list_conditions

#: A field of the spec or the status that gives a size to maintain, or a time to run again.
_STANDING_FIELD = re.compile(
    r".*(replicas|replicaCount|instances|schedules?)|cron|(polling)?interval|triggers|(last|next)Scheduled?Time",
    re.IGNORECASE,
)
_CRON_EXPRESSION = re.compile(r"([\d*/,-]+ +){2}(\S+ +){2,4}\S+|@(hourly|daily|weekly|monthly|yearly|every .+)")
_STANDING_STATES = frozenset({"available", "healthy"})
_SUCCESSES = frozenset({"succeeded", "successful", "complete", "completed", "finished", "done"})
#: A long-lived object can fail too, so these states end only a request.
_FAILURES = frozenset({"failed", "partiallyfailed", "failedvalidation", "error"})
_REQUEST_STATES = frozenset({"inprogress", "partiallyfailed", "failedvalidation"})
_START_FIELDS = frozenset({"startTime", "startTimestamp", "startedAt"})
#: `readyToUse` marks the end of a snapshot.
_END_FIELDS = frozenset(
    {"completionTime", "completionTimestamp", "completed", "completedAt", "finished", "finishedAt", "finishTime"}
    | {"endTime", "stoppedAt", "readyToUse"}
)
#: Fields of the spec that limit a single run, or name the backup to restore.
_REQUEST_FIELDS = frozenset({"backoffLimit", "ttlSecondsAfterFinished", "backupName", "backupRef", "backupSource"})


def is_standing(candidate: Candidate) -> bool:
    """Return True for an object that keeps running or runs repeatedly. It may report the end of its latest run."""
    spec, status = _read_fields(candidate.document, "spec"), _read_fields(candidate.last_intact, "status")
    return (
        any(map(_STANDING_FIELD.fullmatch, spec | status))
        or any(isinstance(value, str) and _CRON_EXPRESSION.fullmatch(value) for value in spec.values())
        or bool(_list_states(candidate.last_intact) & _STANDING_STATES)
        or get_field(candidate.definition, "subresources", "scale") is not None
    )


def expects_end(candidate: Candidate) -> bool:
    """Return True if an object describes a single run. The CRD shows this even before the operator writes a status."""
    last, states = candidate.last, _list_states(candidate.last)
    status = _read_fields(last, "status")
    declared = _read_fields(candidate.definition, "schema", "openAPIV3Schema", "properties", "status", "properties")
    return bool(
        _END_FIELDS.intersection(status | declared)
        or _REQUEST_FIELDS.intersection(_read_fields(last, "spec"))
        or (_START_FIELDS.intersection(status) and "ready" not in states)
        or _REQUEST_STATES & states
        or _SUCCESSES & (states | list_conditions(last, "False") | list_conditions(last, "Unknown"))
    )


def has_ended(document: Document) -> bool:
    """Return True if a single run has succeeded or failed."""
    return bool(_list_states(document) & (_SUCCESSES | _FAILURES)) or any(
        get_field(document, "status", name) for name in _END_FIELDS
    )


def _list_states(document: Document) -> set[str]:
    phases = {str(get_field(document, "status", name)).lower() for name in ("phase", "state", "status")}
    return phases | list_conditions(document)


def _read_fields(document: Document | None, *path: str) -> Document:
    """Return the fields at a path that are set. A custom resource can have any JSON value there."""
    fields = get_field(document, *path)
    return (
        {name: value for name, value in fields.items() if value not in (None, "")} if isinstance(fields, dict) else {}
    )
