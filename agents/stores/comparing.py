"""Emulate conditional writes on S3-compatible services that ignore or reject them.

A write is preceded by a read that compares the blob's version, and still carries its condition if the service accepts
one. It is therefore atomic on a service that enforces conditions. On any other service, two clients that write the same
blob within one round trip can both succeed, so the leader lock must never use this store.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress

from agents.errors import AgentError, ConflictError, NotFoundError, SpecError, none_on_error
from agents.stores.keys import join_key
from agents.stores.objects import ObjectStore
from agents.stores.protocol import generate_probe_name

log = logging.getLogger(__name__)


class ComparingStore(ObjectStore):
    """An ObjectStore that compares versions itself before each conditional write."""

    @classmethod
    def wrap(cls, store: ObjectStore) -> ComparingStore:
        """Return a store for the same blobs, which shares the connections of `store`."""
        return cls(store._root, store._clients, prefix=store._prefix, token=store._token)  # noqa: SLF001

    def unwrap(self) -> ObjectStore:
        """Return the store that leaves all conditions to the service."""
        return ObjectStore(self._root, self._clients, prefix=self._prefix, token=self._token)

    def child(self, prefix: str) -> ComparingStore:
        """Return the store below `prefix`."""
        return self.wrap(super().child(prefix))

    def create(self, key: str, content: bytes) -> str:
        """Create a blob that must not exist yet, and return its version."""
        return self._compare_and_write(key, content, None, lambda: self.unwrap().create(key, content))

    def replace_if_unchanged(self, key: str, content: bytes, version: str) -> str:
        """Replace a blob if it is still at `version`, and return the new version."""
        return self._compare_and_write(
            key, content, version, lambda: self.unwrap().replace_if_unchanged(key, content, version)
        )

    def _compare_and_write(self, key: str, content: bytes, version: str | None, conditional: Callable[[], str]) -> str:
        self._require_version(key, version)
        if not self._clients.rejects_conditions:
            try:
                return conditional()
            except ConflictError, SpecError:
                self._require_version(key, version)
                if not self._probe_rejects_conditions(key.rpartition("/")[0]):
                    raise
            self._require_version(key, version)
        self.write(key, content)
        if not self._clients.rejects_conditions:
            self._clients.rejects_conditions = True
            log.info("%s rejects conditional writes, so versions are compared before each write", self._root)
        written = none_on_error(NotFoundError, lambda: self.read_versioned(key))
        if written is None or written.content != content:
            raise ConflictError(f"{self.url}/{key} was changed concurrently by another writer", code="store-conflict")
        return written.version

    def _require_version(self, key: str, version: str | None) -> None:
        """Raise ConflictError unless the blob is at `version`, or is missing and `version` is None."""
        if self._read_version(key) != version:
            problem = "already exists" if version is None else "was changed or deleted since it was read"
            raise ConflictError(f"{self.url}/{key} {problem}", code="store-conflict")

    def _probe_rejects_conditions(self, directory: str) -> bool:
        """Return True if the service rejects conditions that hold, on a blob that no other client writes."""
        store = self.unwrap()
        probe = join_key(directory, generate_probe_name())
        try:
            store.replace_if_unchanged(probe, b"second", store.create(probe, b"first"))
        except ConflictError, SpecError:
            return True
        finally:
            with suppress(AgentError):
                store.delete(probe)
        return False
