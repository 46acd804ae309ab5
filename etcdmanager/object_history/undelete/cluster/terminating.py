"""Explain why a deletion has not finished, and finish it if the operator consents.

A name cannot be reused while its object is terminating, and Kubernetes cannot cancel a deletion.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from agents.errors import DeadlineError, NotFoundError, TransientError
from agents.kube.api import KubeApi
from agents.kube.resources import ApiResource
from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete.client import ParallelClient, object_path
from etcdmanager.object_history.undelete.cluster.volume_rescue import retain_volumes
from etcdmanager.object_history.undelete.kinds import handler_for
from etcdmanager.object_history.undelete.model import (
    Document,
    get_uid,
    scope_namespace,
)

log = logging.getLogger(__name__)

#: The namespace controller retries with a growing delay, so it may not notice for minutes that a namespace is empty.
_CONTROLLER_PATIENCE = timedelta(seconds=10)


@dataclass(frozen=True, slots=True, kw_only=True)
class StuckDeletion:
    """A terminating object, and what its deletion is waiting for."""

    key: ObjectKey
    document: Document
    #: The objects that remain in a namespace or of a CRD. For any other object, the object itself.
    remaining: Mapping[ObjectKey, Document]

    @property
    def causes(self) -> tuple[str, ...]:
        """The reasons why the deletion has not finished."""
        causes = [
            f"{key} has the finalizers {', '.join(finalizers)}"
            if (finalizers := document["metadata"].get("finalizers"))
            else f"{key} has not been removed yet"
            for key, document in {**self.remaining, self.key: self.document}.items()
            if key != self.key or document["metadata"].get("finalizers")
        ]
        causes += handler_for(self.key).list_deletion_blockers(self.key, self.document)
        return tuple(causes) or ("no controller has finished the deletion yet",)

    @property
    def claimed_volumes(self) -> tuple[ObjectKey, ...]:
        """The volumes that the remaining claims still hold."""
        return tuple(filter(None, (handler_for(key).find_volume(each) for key, each in self.remaining.items())))


def inspect_deletion(client: ParallelClient, key: ObjectKey, document: Document) -> StuckDeletion:
    """List what remains of a terminating object."""
    if (resources := handler_for(key).list_content_types(document, lambda: _discover(client))) is None:
        return StuckDeletion(key=key, document=document, remaining={key: document})

    listed = client.map(lambda resource: _list_objects(client, resource, scope_namespace(key)), resources)
    remaining = {each: item for found in listed for each, item in found.items()}
    return StuckDeletion(key=key, document=document, remaining=remaining)


def list_possible_dependents(
    client: ParallelClient, owners: Collection[ObjectKey], recorded: Collection[ObjectKey]
) -> dict[ObjectKey, Document]:
    """Return the objects that have an owner, in the scope of `owners`. A cluster-scoped owner can own any object.

    Raises:
        TransientError: If a type in the core API group, or in the group of a `recorded` object, cannot be listed.
    """
    namespaces = {key.namespace for key in owners}
    namespace = namespaces.pop() if len(namespaces) == 1 else ""
    groups = {"", *(key.group for key in recorded)}

    def list_owned(resource: ApiResource) -> dict[ObjectKey, Document]:
        try:
            listed = _list_objects(client, resource, namespace)
        except TransientError as error:
            if _api_version(resource).rpartition("/")[0] in groups:
                raise
            log.warning("cannot check whether any %s depend on the terminating objects: %s", resource.plural, error)
            return {}
        return {key: item for key, item in listed.items() if item["metadata"].get("ownerReferences")}

    resources = [each for each in _discover(client) if each.is_namespaced or not namespace]
    return {key: item for found in client.map(list_owned, resources) for key, item in found.items()}


def is_gone(client: ParallelClient, key: ObjectKey, document: Document) -> bool:
    """Return True if the object no longer exists. Another object may have its name."""
    current = client.find(object_path(key, document["apiVersion"]))
    return current is None or get_uid(current) != get_uid(document)


def finish_deletion(client: ParallelClient, stuck: StuckDeletion, timeout: timedelta) -> None:
    """Remove the objects that block a deletion, without waiting for their finalizers.

    The garbage collector then deletes their dependents, so the caller must detach those first.

    Raises:
        DeadlineError: If the object still exists after `timeout`.
    """
    # Once its claim is gone, a volume with the reclaim policy Delete would be erased.
    retain_volumes(client, stuck.claimed_volumes)
    list(client.map(lambda item: _remove(client, *item), stuck.remaining.items()))

    def has_finished() -> bool:
        return is_gone(client, stuck.key, stuck.document)

    # A namespace that is finalized while it has objects would leave them in etcd, and they would reappear.
    if (
        not client.wait_until(has_finished, _CONTROLLER_PATIENCE)
        and not inspect_deletion(client, stuck.key, stuck.document).remaining
    ):
        _finalize(client, stuck)
    if not client.wait_until(has_finished, timeout):
        raise DeadlineError(
            f"{stuck.key} is still terminating, although its finalizers were removed; no object was recreated",
            code="still-terminating",
            hint="run the command again to see what blocks the deletion now",
        )


def _remove(client: ParallelClient, key: ObjectKey, document: Document) -> None:
    path = object_path(key, document["apiVersion"])
    uid = get_uid(document)
    with suppress(NotFoundError):
        client.call(lambda api: api.delete(path, uid=uid, immediately=True))
        _remove_finalizers(client, path, uid)


def _remove_finalizers(client: ParallelClient, path: str, uid: str) -> Document:
    def build_patch(current: Document) -> Document | None:
        is_blocked = get_uid(current) == uid and current["metadata"].get("finalizers")
        return {"metadata": {"finalizers": None}} if is_blocked else None

    return client.update(path, build_patch)


def _finalize(client: ParallelClient, stuck: StuckDeletion) -> None:
    path = object_path(stuck.key)
    uid = get_uid(stuck.document)
    with suppress(NotFoundError):
        current = _remove_finalizers(client, path, uid)
        if get_uid(current) == uid:
            handler_for(stuck.key).finalize(client, path, current)


def _list_objects(client: ParallelClient, resource: ApiResource, namespace: str) -> dict[ObjectKey, Document]:
    version = _api_version(resource)
    return {
        ObjectKey(
            resource.plural, version.rpartition("/")[0], item["metadata"].get("namespace", ""), item["metadata"]["name"]
        ): {**item, "apiVersion": version}
        for item in client.list_objects(resource.path(namespace))
    }


def _api_version(resource: ApiResource) -> str:
    return resource.base.split("/", 2)[2]


def _discover(client: ParallelClient) -> list[ApiResource]:
    return client.call(lambda api: list(iter_stored_resources(api)))


def iter_stored_resources(api: KubeApi, *, is_strict: bool = False) -> Iterator[ApiResource]:
    """Yield the types of stored objects. With `is_strict`, fail if an API that may store objects is down."""
    groups = api.get("/apis")["groups"]
    seen = set()
    versions = [("", "/api/v1")]
    versions += ((group["name"], f"/apis/{each['groupVersion']}") for group in groups for each in group["versions"])
    for group, base in versions:
        try:
            entries = api.get(base).get("resources") or ()
        except NotFoundError, TransientError:
            if is_strict and not group.endswith("metrics.k8s.io"):
                raise
            # An aggregated API that is down is a common cause, and the namespace's conditions report it.
            continue
        for entry in entries:
            # Events are numerous, and are also served in a second group, so the group is ignored.
            is_transient = handler_for(ObjectKey(entry["name"], "", "", "")).is_transient
            is_stored = {"list", "delete"} <= set(entry["verbs"]) and not is_transient
            if is_stored and (group, entry["name"]) not in seen:
                seen.add((group, entry["name"]))
                yield ApiResource(base=base, plural=entry["name"], is_namespaced=entry["namespaced"])
