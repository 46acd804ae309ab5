"""Reproduce the keys at a revision by laying deltas over a full backup, without running etcd."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

from agents.errors import NotFoundError
from agents.host.os_errors import translate_os_errors
from etcdmanager.object_history.timeline.model import KeyState
from etcdmanager.stored.backups.formats.keyspace import Keyspace, StoredValue, format_key, open_keyspace
from etcdmanager.stored.backups.storage.store import BackupStore
from etcdmanager.stored.backups.verifying.verify import download_and_verify
from etcdmanager.stored.deltas.segment import Change, DeltaSegment


class OverlaidKeyspace:
    """A full backup with later changes applied. Only the newest value of each changed key is held in memory."""

    def __init__(self, base: KeyState) -> None:
        self._base = base
        #: The last change to each key. Its `version` and `create_revision` are always set for a put.
        self._changed: dict[bytes, Change] = {}
        #: The revision at which the keys are read.
        self.revision = base.revision

    def apply(self, segments: Iterable[DeltaSegment], *, until: int) -> None:
        """Advance to revision `until`. The deltas must cover the revisions up to it in order, and may overlap."""
        for segment in segments:
            for change in segment.changes:
                if self.revision < change.revision <= until:
                    self.write(change)
            self.revision = max(self.revision, min(segment.last, until))

    def write(self, change: Change) -> None:
        """Apply one change. The caller advances `revision`."""
        is_complete = change.version or change.value is None
        self._changed[change.key] = change if is_complete else self._derive_version(change)

    def _derive_version(self, change: Change) -> Change:
        """Compute the fields that older deltas lack from the key's previous value, as etcd does."""
        previous: Change | StoredValue | None = self._changed.get(change.key)
        if previous is None and change.key in self._base:
            previous = self._base.get(change.key)
        if previous is None or previous.value is None:
            create_revision = change.revision
            version = 1
        else:
            create_revision = previous.create_revision
            version = previous.version + 1
        return Change(
            revision=change.revision,
            key=change.key,
            value=change.value,
            lease=change.lease,
            create_revision=create_revision,
            version=version,
        )

    def __contains__(self, key: object) -> bool:
        change = self._changed.get(key) if isinstance(key, bytes) else None
        return key in self._base if change is None else change.value is not None

    def __len__(self) -> int:
        added = sum((change.value is not None) - (key in self._base) for key, change in self._changed.items())
        return len(self._base) + added

    def keys(self, prefix: bytes = b"") -> tuple[bytes, ...]:
        """Return the keys that start with `prefix`, sorted."""
        unchanged = [key for key in self._base.keys(prefix) if key not in self._changed]
        written = [key for key, change in self._changed.items() if change.value is not None and key.startswith(prefix)]
        return tuple(sorted(unchanged + written))

    def get(self, key: bytes) -> StoredValue:
        """Return a key's value, raising NotFoundError if the key does not exist at this revision."""
        change = self._changed.get(key)
        if change is None and key in self._base:
            return self._base.get(key)
        if change is None or change.value is None:
            raise NotFoundError(f"{format_key(key)} does not exist at revision {self.revision}", code="key-not-found")
        return StoredValue(
            key=key,
            value=change.value,
            create_revision=change.create_revision,
            mod_revision=change.revision,
            version=change.version,
            lease=change.lease,
        )

    def stored_bytes(self, key: bytes) -> int:
        """Return the size of a key's stored message, which includes the key, the value and a few bytes of metadata."""
        if key not in self._changed:
            return self._base.stored_bytes(key)
        from etcdmanager.etcd.proto.kv_pb2 import KeyValue

        return KeyValue(**asdict(self.get(key))).ByteSize()

    def mod_revision(self, key: bytes) -> int:
        """Return the revision of a key's last change."""
        change = self._changed.get(key)
        return self._base.mod_revision(key) if change is None else change.revision


@contextmanager
def open_full_backup(backups: BackupStore, name: str, *, scratch: Path, revision: int = 0) -> Iterator[Keyspace]:
    """Download, verify and open a full backup. Its file in `scratch` has no name, so it cannot be left behind.

    Raises the errors of `download_and_verify` and `open_keyspace`.
    """
    with translate_os_errors("unpack the backup into", str(scratch)):
        scratch.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = tempfile.TemporaryFile(dir=scratch)  # noqa: SIM115 - closed below, where errors are not translated
    with file:
        # Do not scan the database during verification, because `open_keyspace` opens it anyway.
        verified = download_and_verify(backups, name, file, room=scratch, reopen=False)
        with open_keyspace(file, size_bytes=verified.snapshot.db_size_bytes, revision=revision) as keyspace:
            yield keyspace
