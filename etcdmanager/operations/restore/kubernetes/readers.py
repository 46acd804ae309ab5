"""Read an inventory from the backup store, from this node's etcd or from an API server. Nothing is written.

After a restore, the same sources show which of the returned objects have been deleted again.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from agents.errors import AccessError, AgentError, DeadlineError, NotFoundError, RefusedError
from agents.kube.options import list_unattended_logins
from agents.values.prefixes import find_common_prefix
from etcdmanager.object_history.apiserver.at_rest_keys import find_encryption_configs
from etcdmanager.object_history.objects.metadata import read_metadata
from etcdmanager.object_history.objects.names import REGISTRY, ObjectKey, parse_object_key
from etcdmanager.object_history.objects.resource_types import built_in_type
from etcdmanager.object_history.timeline.model import KeyState, TimelinePoint
from etcdmanager.object_history.timeline.timeline import Timeline
from etcdmanager.operations.backup_queries.key_selection import KeySelection
from etcdmanager.operations.backup_queries.live_cluster import LiveEtcdReader
from etcdmanager.operations.restore.kubernetes.attempt import Attempt
from etcdmanager.operations.restore.kubernetes.decryption import list_undecryptable, list_versions
from etcdmanager.operations.restore.kubernetes.inventory import (
    ADDRESS_KINDS,
    WORKLOAD_KINDS,
    Inventory,
    Summary,
    is_loose_pod,
    list_paths,
    summarize_documents,
    summarize_stored,
    summarize_value,
)
from etcdmanager.operations.target.node_config import load_config_for_target
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.backups.contents.kubernetes_value import is_encrypted
from etcdmanager.stored.backups.formats.keyspace import StoredValue
from etcdmanager.stored.backups.kept_objects.at_rest import AtRestCipher
from etcdmanager.stored.backups.kept_objects.comparison import SYSTEM_NAMESPACE
from etcdmanager.stored.backups.kept_objects.objects import Cipher, UnreadableObjectError, decrypt_stored, read_fields
from etcdmanager.stored.backups.kubernetes.kinds import Kind
from etcdmanager.stored.backups.kubernetes.schema import OBJECT
from etcdmanager.stored.backups.restoring.restore_tool import BUMP
from etcdmanager.stored.backups.storage.store import BackupStore

if TYPE_CHECKING:
    from agents.kube.api import KubeApi

#: The longest time for which a plan waits for a small backup, or for a cluster that does not respond.
PLAN_SECONDS = 5.0
#: A larger backup gets more time, up to a limit.
_SLOWEST_BYTES_PER_SECOND = 10 << 20
_MAX_DOWNLOAD_SECONDS = 60.0
#: The kinds of the running cluster that the plan of an exact restore compares.
PLAN_KINDS = (
    *(Kind.NODE, Kind.NODE_CLAIM, Kind.MACHINE, Kind.LEASE, Kind.VOLUME, Kind.ATTACHMENT, Kind.JOB, Kind.CRON_JOB),
    *(Kind.SERVICE, Kind.INGRESS, Kind.GATEWAY, Kind.ENDPOINT_SLICE, Kind.MUTATING_WEBHOOKS, Kind.VALIDATING_WEBHOOKS),
    *ADDRESS_KINDS,
)
#: The same for a restore that keeps objects. The others can be numerous, and matter only if it turns out exact.
KEEPING_PLAN_KINDS = tuple(kind for kind in PLAN_KINDS if kind not in {Kind.JOB, *ADDRESS_KINDS})
#: The number of values of a resource that are checked for encryption, in addition to the newest.
_ENCRYPTION_SAMPLES = 50
#: For more namespaces than this, one request for all is faster than one for each.
_MAX_NAMESPACES = 10
_REQUEST_TIMEOUT = timedelta(seconds=5)
#: The time for the server to read all objects of the encrypted resources.
DECRYPTION_TIMEOUT = timedelta(seconds=20)
#: Neither large objects nor the data of Secrets leave the API server. The second type is for the discovery documents.
_ONLY_METADATA = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1, application/json"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterIdentity:
    """The marks by which an API server is recognized as that of the cluster being restored."""

    #: The UID of kube-system. If it is "", only a context with the kops cluster's name is accepted.
    uid: str
    #: A recent revision of the cluster, or 0 if none is known. A clone has the same UID, but a bumped revision.
    revision: int


class LiveReader:
    """Reads the running cluster from this node's etcd, which needs no kubeconfig, or else from its API server."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._cipher = make_cipher(target)
        self._clients: dict[tuple[str, timedelta], KubeApi] = {}
        #: The source of the last reading, or "" if there was none.
        self.source = ""
        #: The kubeconfig context that is known or named as the cluster's, or "" if none has been used.
        self.context = ""

    def read(
        self,
        kinds: Sequence[Kind],
        identity: ClusterIdentity,
        *,
        needs_leases: bool = False,
        namespaces: Collection[str] = (),
    ) -> Inventory:
        """Return the objects of `kinds`. A TransientError means that a retry may succeed.

        If `namespaces` is given, the objects of other namespaces may be left out.
        """
        scopes = sorted(namespaces) if 0 < len(namespaces) <= _MAX_NAMESPACES else [""]
        errors: list[AgentError] = []
        try:
            inventory = read_local_etcd(self._target, kinds, self._cipher, scopes)
        except NotFoundError, AccessError:
            pass
        except AgentError as error:
            errors.append(error)
        else:
            # kops can keep Leases in another etcd cluster. Only the API server shows them then.
            if inventory[Kind.LEASE] or not needs_leases:
                self.source = "this node's etcd"
                return inventory
        try:
            return self._read_api(kinds, identity, scopes)
        except AgentError as error:
            raise next(iter(errors), error) from None

    def find_deleted(self, keys: Collection[bytes], identity: ClusterIdentity) -> DeletedAgain:
        """Return the objects with these etcd keys that are missing or terminating."""
        with suppress(NotFoundError, AccessError):
            return find_deleted_in_etcd(keys, _open_local_etcd(self._target), self._cipher)
        return self._query_api(identity, _REQUEST_TIMEOUT, lambda api, *_: find_deleted_in_api(keys, api))

    def list_undecryptable(self, encrypted: Collection[str], identity: ClusterIdentity) -> list[str]:
        """Return the resources that the API server cannot decrypt. This node's etcd cannot show them."""
        return self._query_api(identity, DECRYPTION_TIMEOUT, lambda api, *_: list_undecryptable(api, encrypted))

    def _read_api(self, kinds: Sequence[Kind], identity: ClusterIdentity, namespaces: Sequence[str]) -> Inventory:
        def read(api: KubeApi, uid: str, context: str) -> Inventory:
            objects = {kind: _list_objects(api, kind, namespaces) for kind in kinds}
            self.source = api.server
            self.context = context
            return Inventory(cluster_uid=uid, objects=objects)

        return self._query_api(identity, _REQUEST_TIMEOUT, read)

    def _query_api[Result](
        self, identity: ClusterIdentity, timeout: timedelta, query: Callable[[KubeApi, str, str], Result]
    ) -> Result:
        """Call `query` with a client, the cluster's UID and the context's name, for the first login that works."""
        from agents.kube.api import KubeApi

        errors = []
        for login in list_unattended_logins(self._target.kops_cluster):
            is_named = login.cluster_name == self._target.kops_cluster
            self.context = login.context_name if is_named else self.context
            key = (login.context_name, timeout)
            try:
                if key not in self._clients:
                    self._clients[key] = KubeApi(login.load(), timeout=timeout, source=login)
                with self._clients[key].clone() as api:
                    return query(api, _require_cluster(api, identity, is_named=is_named), login.context_name)
            except AgentError as error:
                errors.append(error)
        raise errors[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedAgain:
    """The objects that a restore brought back, and that have been deleted again."""

    #: The objects that are missing or terminating, as KIND/NAMESPACE/NAME or KIND/NAME.
    objects: tuple[str, ...] = ()
    #: The resources that could not be listed, each with the cause.
    unchecked: tuple[str, ...] = ()


def make_cipher(target: Target | None) -> Cipher:
    """Return a cipher with the keys of this machine's API server, or else with those in the target's state store."""
    return AtRestCipher(lambda: find_encryption_configs(target.kops_config_base if target else ""))


def allow_for_download(target: Target, backup: str) -> float:
    """Return the monotonic time by which a full backup should have been downloaded and read."""
    started = time.monotonic()
    manifest = Attempt(lambda: target.backups.read_manifest(backup)).wait(started + PLAN_SECONDS)
    size_bytes = manifest.db_size_bytes if manifest else 0
    return started + PLAN_SECONDS + min(size_bytes / _SLOWEST_BYTES_PER_SECOND, _MAX_DOWNLOAD_SECONDS)


def open_recorded(
    target: Target, point: TimelinePoint, *, scratch: Path, deadline: float
) -> AbstractContextManager[KeyState]:
    """Open a backup or a point in the object history. The download stops at the monotonic time `deadline`."""
    return Timeline(_ExpiringBackups(target.backups, deadline)).open_state(point, scratch=scratch)


def read_recorded(target: Target, point: TimelinePoint, *, scratch: Path, deadline: float) -> Inventory:
    """Read what `open_recorded` opens."""
    with open_recorded(target, point, scratch=scratch, deadline=deadline) as state:
        return read_state(state, make_cipher(target))


def read_state(state: KeyState, cipher: Cipher) -> Inventory:
    """Read an open backup or a recorded state."""
    if SYSTEM_NAMESPACE not in state:
        return Inventory(cluster_uid="", objects={})
    keys = _group_by_directory(state)
    kinds = (*PLAN_KINDS, *WORKLOAD_KINDS)
    objects = {kind: summarize_stored(kind, map(state.get, keys[kind.prefix]), cipher) for kind in kinds}
    objects[Kind.POD] = _read_loose_pods(state, keys, cipher)
    uid = _read_uid(state.get(SYSTEM_NAMESPACE), cipher)
    return Inventory(cluster_uid=uid, objects=objects, encrypted=_list_encrypted(state, keys))


def read_local_etcd(
    target: Target, kinds: Sequence[Kind], cipher: Cipher, namespaces: Sequence[str] = ("",)
) -> Inventory:
    """Read this node's etcd. Raise NotFoundError if this machine is not a member of the target.

    The namespace "" stands for all.
    """
    read = _open_local_etcd(target)
    system = {one.key: one for one in read(SYSTEM_NAMESPACE)}
    scopes = [f"{name}/".encode() if name else b"" for name in namespaces]
    objects = {
        kind: summarize_stored(kind, (one for scope in scopes for one in read(kind.prefix + scope)), cipher)
        for kind in kinds
    }
    uid = _read_uid(system[SYSTEM_NAMESPACE], cipher) if SYSTEM_NAMESPACE in system else ""
    return Inventory(cluster_uid=uid, objects=objects)


def find_deleted_in_etcd(
    keys: Collection[bytes], read_prefix: Callable[[bytes], Iterable[StoredValue]], cipher: Cipher
) -> DeletedAgain:
    """Read one range for each resource. An object that cannot be decrypted counts as intact if it exists."""
    deleted: list[str] = []
    for objects in _group_by_resource(keys):
        prefix = find_common_prefix(objects)
        stored = (one for one in read_prefix(prefix) if one.key in objects)
        deleted += _describe(objects, {one.key: _is_terminating(one, cipher) for one in stored})
    return DeletedAgain(objects=tuple(deleted))


def find_deleted_in_api(keys: Collection[bytes], api: KubeApi) -> DeletedAgain:
    """Request one list for each resource. From then on, `api` lists only the metadata of objects."""
    api.accept = _ONLY_METADATA
    deleted: list[str] = []
    unchecked = []
    for objects in _group_by_resource(keys):
        try:
            deleted += _describe(objects, _list_terminating(api, objects))
        except AgentError as error:
            unchecked.append(f"{next(iter(objects.values())).qualified_resource} ({error})")
    return DeletedAgain(objects=tuple(deleted), unchecked=tuple(unchecked))


def _group_by_directory(state: KeyState) -> defaultdict[bytes, list[bytes]]:
    """Return the keys by the prefix that their resource has. The state would scan all its keys for each prefix."""
    groups = defaultdict(list)
    for key in state.keys(REGISTRY):
        first, _, rest = key.removeprefix(REGISTRY).partition(b"/")
        second = rest.partition(b"/")[0] + b"/" if b"." in first or first == b"services" else b""
        groups[REGISTRY + first + b"/" + second].append(key)
    return groups


def _read_loose_pods(state: KeyState, keys: Mapping[bytes, list[bytes]], cipher: Cipher) -> dict[str, Summary]:
    """Skip the values of pods that are named after a built-in controller, which are nearly all of them."""
    owners = (Kind.REPLICA_SET, Kind.REPLICATION_CONTROLLER, Kind.STATEFUL_SET, Kind.DAEMON_SET, Kind.JOB)
    stems = {Kind.POD.prefix + key.removeprefix(kind.prefix) for kind in owners for key in keys[kind.prefix]}
    others = (key for key in keys[Kind.POD.prefix] if key.rpartition(b"-")[0] not in stems)
    pods = (summarize_value(Kind.POD, state.get(key), cipher) for key in others)
    return {pod.name: pod for pod in pods if is_loose_pod(pod)}


def _list_encrypted(state: KeyState, keys: Mapping[bytes, list[bytes]]) -> frozenset[str]:
    """Check samples from the oldest value to the newest, because the time of a write decides about its encryption."""
    found = set()
    for group in keys.values():
        ordered = sorted(group, key=state.mod_revision)
        samples = ordered[:: len(ordered) // _ENCRYPTION_SAMPLES + 1] + ordered[-1:]
        names = (parse_object_key(key) for key in samples if is_encrypted(state.get(key).value))
        found |= {name.qualified_resource for name in names if name}
    return frozenset(found)


def _open_local_etcd(target: Target) -> Callable[[bytes], Iterator[StoredValue]]:
    """Return a function that reads a prefix, always at the same revision."""
    if (config := load_config_for_target(target)) is None:
        raise NotFoundError("this machine is not a control-plane node of the cluster")
    reader = LiveEtcdReader(config)
    return lambda prefix: reader.read(KeySelection(prefix=prefix))


class _ExpiringBackups(BackupStore):
    """Ends a download that has been abandoned, so that it does not take bandwidth and disk space from the restore."""

    def __init__(self, backups: BackupStore, deadline: float) -> None:
        super().__init__(backups.store, keys=backups.keys, corruption=backups.corruption)
        self._deadline = deadline

    def stream_snapshot(self, name: str) -> Iterator[bytes]:
        for chunk in super().stream_snapshot(name):
            if time.monotonic() > self._deadline:
                raise DeadlineError("timed out")
            yield chunk


def _list_objects(api: KubeApi, kind: Kind, namespaces: Sequence[str]) -> dict[str, Summary]:
    """List a kind in the first version that the server has. A custom resource may not be installed."""
    for paths in zip(*(list_paths(kind, namespace) for namespace in namespaces), strict=True):
        try:
            return summarize_documents(kind, (one for path in paths for one in api.iter_objects(path)))
        except NotFoundError:
            if not kind.definition:
                raise
    return {}


def _require_cluster(api: KubeApi, identity: ClusterIdentity, *, is_named: bool) -> str:
    """Return the UID of kube-system, or raise RefusedError unless the API server is that of the right cluster."""
    listed = api.get("/api/v1/namespaces", {"fieldSelector": "metadata.name=kube-system"})
    uid = next((str(item["metadata"]["uid"]) for item in listed["items"]), "")
    distance = abs(int(listed["metadata"]["resourceVersion"]) - identity.revision)
    if (identity.uid and uid != identity.uid) or (identity.revision and distance >= BUMP // 2):
        raise RefusedError(f"the kubeconfig points at another cluster ({api.server})")
    if not identity.uid and not is_named:
        raise RefusedError(f"the kubeconfig may point at another cluster ({api.server})")
    return uid


def _read_uid(namespace: StoredValue, cipher: Cipher) -> str:
    metadata = read_metadata(decrypt_stored(namespace, cipher))
    return metadata.uid if metadata else ""


def _group_by_resource(keys: Iterable[bytes]) -> Iterable[dict[bytes, ObjectKey]]:
    groups: dict[str, dict[bytes, ObjectKey]] = defaultdict(dict)
    for key in keys:
        if name := parse_object_key(key):
            groups[name.qualified_resource][key] = name
    return groups.values()


def _is_terminating(stored: StoredValue, cipher: Cipher) -> bool:
    try:
        return bool(read_fields(OBJECT, stored, cipher).metadata.HasField("deletionTimestamp"))
    except UnreadableObjectError:
        return False


def _list_terminating(api: KubeApi, objects: dict[bytes, ObjectKey]) -> dict[bytes, bool]:
    """Return whether each of the objects that exists is terminating. All must be of one resource."""
    keys = {(name.namespace, name.name): key for key, name in objects.items()}
    first = next(iter(objects.values()))
    is_one_namespace = first.namespace and all(namespace == first.namespace for namespace, _ in keys)
    scope = f"/namespaces/{first.namespace}" if is_one_namespace else ""
    for base in list_versions(api, first.group):
        listed = (item["metadata"] for item in api.iter_objects(f"{base}{scope}/{first.resource}"))
        try:
            return {
                key: "deletionTimestamp" in metadata
                for metadata in listed
                if (key := keys.get((metadata.get("namespace", ""), metadata["name"])))
            }
        except NotFoundError:
            continue
    raise NotFoundError("the API server does not serve this type")


def _describe(objects: dict[bytes, ObjectKey], is_terminating: dict[bytes, bool]) -> Iterator[str]:
    for key, name in objects.items():
        if is_terminating.get(key, True):
            known = built_in_type(name.resource, name.group)
            parts = (known.singular if known else name.qualified_resource, name.namespace, name.name)
            yield "/".join(filter(None, parts)) + (" (terminating)" if key in is_terminating else "")
