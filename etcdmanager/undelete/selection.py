"""Decide which candidates are recreated, and why the others are not. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from etcdmanager.objects.names import ObjectKey
from etcdmanager.undelete.model import (
    CLAIMS,
    Candidate,
    Document,
    LiveObjects,
    Role,
    Skipped,
    SkipReason,
    container_keys,
    format_time,
    get_field,
    is_terminating,
)

#: Records of a running cluster, which would be wrong if they came back. They are not even read from the history.
TRANSIENT_RESOURCES = frozenset({"events", "leases.coordination.k8s.io", "ipaddresses.networking.k8s.io"})
TOKEN_SECRET = "kubernetes.io/service-account-token"  # noqa: S105
#: The kinds of the built-in controllers that create each resource. Operators are unknown, so their objects come back.
_CREATED_BY = {
    "pods": {"ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "Job", "Node"},
    "replicasets.apps": {"Deployment"},
    "controllerrevisions.apps": {"StatefulSet", "DaemonSet"},
    "jobs.batch": {"CronJob"},
    "endpointslices.discovery.k8s.io": {"Service", "Endpoints"},
    "resourceclaims.resource.k8s.io": {"Pod"},
    CLAIMS: {"Pod"},
}
_BUILT_IN_OWNER_VERSIONS = frozenset({"v1", "apps/v1", "batch/v1"})


def select_skipped(candidates: Sequence[Candidate], live: LiveObjects) -> dict[ObjectKey, Skipped]:
    """Return the candidates that are not recreated. All other candidates are."""
    by_key = {candidate.key: candidate for candidate in candidates}
    by_uid = {candidate.uid: candidate for candidate in candidates}
    dependents: defaultdict[ObjectKey, list[Candidate]] = defaultdict(list)
    for candidate in candidates:
        owners = (by_uid[owner["uid"]].key for owner in candidate.owners if owner["uid"] in by_uid)
        for parent in (*owners, *container_keys(candidate.key)):
            dependents[parent].append(candidate)
    skipped: dict[ObjectKey, Skipped] = {}
    pending = list(reversed(candidates))
    while pending:
        candidate = pending.pop()
        if candidate.key in skipped:
            continue
        verdict = (
            _check_object(candidate, by_key, live)
            or _check_containers(candidate, by_key, skipped, live)
            or _check_owners(candidate, by_uid, skipped, live)
        )
        if verdict is not None:
            skipped[candidate.key] = Skipped(key=candidate.key, reason=verdict[0], detail=verdict[1])
            pending += dependents[candidate.key]
    return skipped


def is_usually_generated(key: ObjectKey) -> bool:
    """Return True for the types whose objects controllers create and delete all the time."""
    return key.qualified_resource in {*_CREATED_BY, "endpoints", "volumeattachments.storage.k8s.io"} - {CLAIMS}


def has_finished(candidate: Candidate) -> bool:
    """Return True for a Job or a Pod that had run to its end."""
    status = candidate.document.get("status") or {}
    match candidate.key.qualified_resource:
        case "jobs.batch":
            ends = {"Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"}
            return any(each["type"] in ends and each["status"] == "True" for each in status.get("conditions") or ())
        case "pods":
            return status.get("phase") in {"Succeeded", "Failed"}
        case _:
            return False


_Verdict = tuple[SkipReason, str] | None


def _check_object(candidate: Candidate, by_key: Mapping[ObjectKey, Candidate], live: LiveObjects) -> _Verdict:
    is_named = candidate.role is Role.NAMED
    if not is_named and _is_recreated_by_controller(candidate, by_key):
        return SkipReason.CONTROLLER, ""
    if candidate.key in live.objects:
        return SkipReason.EXISTS, ""
    if is_terminating(candidate.document):
        return SkipReason.STAYS_DELETED, "it was already being deleted"
    return _check_named(candidate, live) if is_named else _check_unnamed(candidate)


def _check_named(candidate: Candidate, live: LiveObjects) -> _Verdict:
    """Skip a named object only if its controller still exists and replaces it. A CronJob does not replace a Job."""
    has_controller = any(owner["uid"] in live.owner_uids for owner in _built_in_controllers(candidate))
    return (SkipReason.CONTROLLER, "") if has_controller and candidate.key.resource != "jobs" else None


def _check_unnamed(candidate: Candidate) -> _Verdict:
    if candidate.deleted_again_at is not None:
        return (
            SkipReason.STAYS_DELETED,
            f"it was recreated, and deleted again at {format_time(candidate.deleted_again_at)}",
        )
    if has_finished(candidate):
        return SkipReason.STAYS_DELETED, "it had finished and would run again; name it to bring it back"
    return None


def _built_in_controllers(candidate: Candidate) -> list[Document]:
    kinds = _CREATED_BY.get(candidate.key.qualified_resource, set())
    return [
        owner
        for owner in candidate.owners
        if owner.get("controller") and owner["kind"] in kinds and owner["apiVersion"] in _BUILT_IN_OWNER_VERSIONS
    ]


def _is_recreated_by_controller(candidate: Candidate, by_key: Mapping[ObjectKey, Candidate]) -> bool:
    key, document = candidate.key, candidate.document

    def find_sibling(resource: str, name: str) -> Document:
        sibling = by_key.get(ObjectKey(resource, "", key.namespace, name))
        return sibling.document if sibling else {}

    match key.qualified_resource:
        case "configmaps":
            return key.name == "kube-root-ca.crt"
        case "endpoints":
            return bool(get_field(find_sibling("services", key.name), "spec", "selector"))
        case "secrets" if document.get("type") == TOKEN_SECRET:
            # A generated token is listed in its service account. No controller recreates one that a user requested.
            name = get_field(document, "metadata", "annotations", "kubernetes.io/service-account.name") or ""
            listed = find_sibling("serviceaccounts", name).get("secrets") or ()
            return key.name.startswith(f"{name}-token-") and any(each.get("name") == key.name for each in listed)
        case _:
            return bool(_built_in_controllers(candidate))


def _is_coming_back(key: ObjectKey, skipped: Mapping[ObjectKey, Skipped]) -> bool:
    return key not in skipped or skipped[key].reason is SkipReason.EXISTS


def _check_containers(
    candidate: Candidate,
    by_key: Mapping[ObjectKey, Candidate],
    skipped: Mapping[ObjectKey, Skipped],
    live: LiveObjects,
) -> _Verdict:
    for key in container_keys(candidate.key):
        if not (_is_coming_back(key, skipped) if key in by_key else key in live.objects or not live.is_known):
            return SkipReason.STAYS_DELETED, f"{key} no longer exists; undelete it first"
    return None


def _check_owners(
    candidate: Candidate, by_uid: Mapping[str, Candidate], skipped: Mapping[ObjectKey, Skipped], live: LiveObjects
) -> _Verdict:
    """Skip a dependent if none of its owners will exist, because the garbage collector would have deleted it."""
    if candidate.role is not Role.DEPENDENT or not candidate.owners:
        return None
    reasons = set()
    for owner in candidate.owners:
        if (known := by_uid.get(owner["uid"])) is None:
            if owner["uid"] in live.owner_uids or not live.is_known:
                return None
        elif _is_coming_back(known.key, skipped):
            return None
        else:
            reasons.add(skipped[known.key].reason)
    if SkipReason.CONTROLLER in reasons:
        return SkipReason.CONTROLLER, ""
    owner = candidate.owners[0]
    return SkipReason.STAYS_DELETED, f"its owner {owner['kind']} {owner['name']} does not come back"
