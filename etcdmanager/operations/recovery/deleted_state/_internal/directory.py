"""Present the stores of a cluster as one directory with kops' default layout, and read its history."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import pairwise
from typing import Any

from agents.codec.documents import as_mapping, load_yaml
from agents.errors import SpecError
from agents.pki.keyset import Keyset
from agents.stores.history import StoreHistory, VersionQuery, open_history
from agents.stores.protocol import Store
from agents.values.object_versions import Availability, ObjectVersion
from etcdmanager.operations.recovery.deleted_state._internal.deletions import History
from etcdmanager.operations.recovery.deleted_state._internal.layout import CA_KEYS, CONFIG, is_never_recovered


@dataclass(frozen=True, slots=True)
class ClusterDirectory:
    """A cluster's objects. `mounts` maps a key prefix, such as "" or "pki/", to the store that holds those keys."""

    mounts: Mapping[str, StoreHistory]

    def mount(self, prefix: str, store: Store) -> ClusterDirectory:
        """Return this directory with `store` at `prefix`. Raise SpecError if the store has no history."""
        history = open_history(store)
        if history is None:
            raise SpecError(
                f"cannot list the object versions of {store.url}: only S3, Google Cloud Storage and Azure keep them",
                code="store-unusable",
                hint="recover the files with the store's own tools, or use restore-keys and copy-backups",
            )
        return ClusterDirectory({**self.mounts, prefix: history})

    def read_history(self, prefix: str) -> History:
        """Return the versions in the store at `prefix`, except those of objects that are never brought back."""
        history: dict[str, list[ObjectVersion]] = {}
        query = VersionQuery(is_skipped=lambda key: not key or key.endswith("/") or is_never_recovered(prefix + key))
        for version in self.mounts[prefix].list_versions(query).versions:
            history.setdefault(prefix + version.key, []).append(replace(version, key=prefix + version.key))
        return history

    def bring_back(self, version: ObjectVersion) -> None:
        """Make a version current, unless the object exists."""
        store, located = self._locate(version)
        store.bring_back(located)

    def has_same_content(self, first: ObjectVersion, second: ObjectVersion) -> bool:
        """Return whether two small versions of one object are equal."""
        store, one = self._locate(first)
        _, other = self._locate(second)
        return first.size_bytes == second.size_bytes and store.read_digest(one) == store.read_digest(other)

    def read_section(self, version: ObjectVersion, name: str) -> Mapping[str, Any]:
        """Return a top-level field of a kops object, which is empty if the object is invalid."""
        try:
            document = as_mapping(load_yaml(self._read(version), where=version.key), where=version.key)
            return as_mapping(document.get(name) or {}, where=version.key)
        except SpecError:
            return {}

    def find_creations(self, history: History) -> list[datetime]:
        """Return the times at which the cluster's name was reused, for a history without deletion times.

        A rotation keeps the previous keys in a keyset, so a CA that shares no key with its predecessor is another
        cluster's.
        """
        authorities = _select_readable(history.get(CA_KEYS[0], ()))
        key_ids = [self._read_key_ids(version) for version in authorities]
        configs = _select_readable(history.get(CONFIG, ()))
        creations = []
        for index, (before, after) in enumerate(pairwise(authorities), start=1):
            if key_ids[index] & key_ids[index - 1]:
                continue
            is_recovery = key_ids[index] in key_ids[:index]
            between = [config for config in configs if before.written_at < config.written_at < after.written_at]
            first = after if is_recovery or not between else self._find_first_config(between)
            creations.append(first.written_at)
        return creations

    def _find_first_config(self, configs: Sequence[ObjectVersion]) -> ObjectVersion:
        """Return the first of these versions of `config` that has the same creation time as the last one."""
        stamps = [self.read_section(config, "metadata").get("creationTimestamp") for config in configs]
        known = [stamp for stamp in stamps if stamp]
        return configs[stamps.index(known[-1]) if known else -1]

    def _read_key_ids(self, version: ObjectVersion) -> frozenset[str | bytes]:
        content = self._read(version)
        try:
            return frozenset(item.id for item in Keyset.parse(content, where=version.key).items)
        except SpecError:
            return frozenset({content})

    def _read(self, version: ObjectVersion) -> bytes:
        store, located = self._locate(version)
        return store.read(located)

    def _locate(self, version: ObjectVersion) -> tuple[StoreHistory, ObjectVersion]:
        prefix = max((prefix for prefix in self.mounts if version.key.startswith(prefix)), key=len)
        return self.mounts[prefix], replace(version, key=version.key.removeprefix(prefix))


def _select_readable(versions: Sequence[ObjectVersion]) -> list[ObjectVersion]:
    return [version for version in versions if version.availability is Availability.READABLE]
