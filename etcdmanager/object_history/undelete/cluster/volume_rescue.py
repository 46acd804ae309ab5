"""Keep volumes from being erased before their claims are back.

A volume that an unfinished deletion is about to erase is retained, and a volume in its grace period is kept usable.
The endangered volumes are found from the live cluster alone, before the slow search of the history begins.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta

from agents.errors import AgentError, NotFoundError, RefusedError, SpecError, TransientError, none_on_error
from agents.kube.grace_period import (
    ERASE_AFTER,
    STATE_LABEL,
    VOLUMES_PATH,
    WAITING,
    get_annotations,
    is_erase_now,
    is_held,
    parse_deadline,
)
from agents.kube.resources import ApiDiscovery, ApiResource
from agents.values.timestamps import format_second
from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.undelete.client import ParallelClient, object_path
from etcdmanager.object_history.undelete.field_managers import update_all_for_managers
from etcdmanager.object_history.undelete.model import (
    CLAIMS,
    Document,
    container_keys,
    get_field,
    get_uid,
    is_terminating,
    volume_key,
)
from etcdmanager.object_history.undelete.volumes import RETAIN_PATCH, build_intact_copy, find_claim_key, keeps_data

#: The time that a confirmed command has to bind a volume whose grace period is about to end.
_POSTPONEMENT = timedelta(hours=1)


def find_endangered_volumes(
    client: ParallelClient, is_selected: Callable[[ObjectKey, Document | None], bool]
) -> list[ObjectKey]:
    """Return the bound volumes that Kubernetes will erase because a selected object is deleted or terminating.

    That object can be the volume's claim, or anything that owns or contains the claim, directly or indirectly. A
    Released volume is not returned, because its disk may have been erased already. `is_selected` receives
    None in place of an object that is gone.
    """
    volumes = [
        volume
        for volume in client.list_objects(VOLUMES_PATH)
        if get_field(volume, "status", "phase") == "Bound" and get_field(volume, "spec", "claimRef")
        if not keeps_data(volume)
    ]
    ancestry = _Ancestry(client)

    def is_endangered(volume: Document) -> bool:
        claim = volume["spec"]["claimRef"]
        key = ObjectKey(CLAIMS, "", claim["namespace"], claim["name"])
        return any(is_selected(*each) for each in ancestry.iter_deleted(key, claim.get("uid", "")))

    verdicts = zip(volumes, client.map(is_endangered, volumes), strict=True)
    return [volume_key(volume["metadata"]["name"]) for volume, verdict in verdicts if verdict]


def retain_volumes(client: ParallelClient, volumes: Iterable[ObjectKey]) -> None:
    """Set the policy Retain on the volumes that have no grace period. One failure does not stop the others."""
    patches = dict.fromkeys(map(object_path, volumes), lambda current: None if keeps_data(current) else RETAIN_PATCH)
    update_all_for_managers(client, patches)


def find_expiring_volumes(client: ParallelClient, is_selected: Callable[[ObjectKey], bool]) -> list[ObjectKey]:
    """Return the volumes of selected claims whose grace period may end before the command does."""
    waiting = client.list_objects(VOLUMES_PATH, labels=f"{STATE_LABEL}={WAITING}")
    return [
        volume_key(volume["metadata"]["name"])
        for volume in waiting
        if _build_postponement(volume) and (claim := find_claim_key(volume)) and is_selected(claim)
    ]


def postpone_erasure(client: ParallelClient, volumes: Iterable[ObjectKey]) -> None:
    """Move the deadlines. If protokube has ended a grace period first, the next survey finds that disk lost."""
    update_all_for_managers(client, dict.fromkeys(map(object_path, volumes), _build_postponement))


def revive_volumes(client: ParallelClient, volumes: Iterable[ObjectKey]) -> None:
    """Replace terminating volumes with intact copies, because no attacher accepts a terminating volume."""

    def revive(key: ObjectKey) -> None:
        versions = []

        def remove_finalizers(current: Document) -> Document | None:
            if not is_held(get_annotations(current)):
                raise RefusedError(
                    f"the grace period of {key} ended after the plan was made",
                    code="changed-after-plan",
                    hint="run the command again to see the new plan",
                )
            if not is_terminating(current):
                return None
            versions.append(current)
            return {"metadata": {"finalizers": None}}

        try:
            if is_terminating(client.update(object_path(key), remove_finalizers)):
                client.call(lambda api: api.create(VOLUMES_PATH, build_intact_copy(versions[-1]), client.field_manager))
        except RefusedError:
            raise
        except AgentError as error:
            hint = f"if the volume is now missing, its disk is intact; run: etcd-manager undelete {key}"
            raise AgentError(f"cannot cancel the deletion of {key}: {error}", code=error.code, hint=hint) from error

    client.run_all(revive, volumes)


class _Ancestry:
    """Follows owner references and containers upwards in the live cluster, and caches what it reads."""

    def __init__(self, client: ParallelClient) -> None:
        self._client = client
        self._documents: dict[ObjectKey, Document | None] = {}
        self._resources: dict[tuple[str, str], ApiResource | None] = {}

    def iter_deleted(self, start: ObjectKey, start_uid: str) -> Iterator[tuple[ObjectKey, Document | None]]:
        """Yield those of an object and its ancestors that are gone or terminating."""
        pending = [(start, start_uid, "")]
        seen = set()
        while pending:
            key, uid, api_version = entry = pending.pop()
            if entry in seen:
                continue
            seen.add(entry)
            pending += ((container, "", "") for container in container_keys(key))
            document = self._read(key, api_version)
            if document is None or uid not in {"", get_uid(document)}:
                yield key, None
                continue
            if is_terminating(document):
                yield key, document
            for owner in document["metadata"].get("ownerReferences") or ():
                if resource := self._find_resource(owner):
                    namespace = key.namespace if resource.is_namespaced else ""
                    owner_key = ObjectKey(resource.plural, _group(owner), namespace, owner["name"])
                    pending.append((owner_key, owner["uid"], resource.base.split("/", 2)[2]))

    def _read(self, key: ObjectKey, api_version: str) -> Document | None:
        if key not in self._documents:
            # An unrelated owner whose conversion webhook is down must not stop the rescue. It counts as gone.
            path = object_path(key, api_version)
            self._documents[key] = none_on_error(TransientError, lambda: self._client.find(path))
        return self._documents[key]

    def _find_resource(self, owner: Document) -> ApiResource | None:
        """Return None if the owner's type is not served. The garbage collector then leaves its dependents alone."""
        kind = _group(owner), owner["kind"]
        if kind not in self._resources:
            try:
                self._resources[kind] = self._client.call(lambda api: ApiDiscovery(api).find_preferred_resource(*kind))
            except NotFoundError, TransientError:
                self._resources[kind] = None
        return self._resources[kind]


def _group(owner: Document) -> str:
    return str(owner["apiVersion"].rpartition("/")[0])


def _build_postponement(volume: Document) -> Document | None:
    annotations = get_annotations(volume)
    text = annotations.get(ERASE_AFTER, "")
    later = datetime.now(UTC) + _POSTPONEMENT
    try:
        is_near = is_erase_now(annotations) or parse_deadline(text) < later - _POSTPONEMENT / 2
    except SpecError:
        return None  # protokube does not erase a volume without a valid deadline.
    return (
        {"metadata": {"annotations": {ERASE_AFTER: format_second(later)}}} if is_near and is_held(annotations) else None
    )
