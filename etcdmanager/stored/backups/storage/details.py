"""Read the manifests of stored backups, and classify each backup as verified, incomplete or unreadable."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from agents.errors import AccessError, AgentError, NotFoundError, RefusedError, SpecError, VerificationError
from agents.stores.concurrent import map_requests
from etcdmanager.stored.backups.formats.encryption import NOT_ENCRYPTED
from etcdmanager.stored.backups.formats.manifest import BackupManifest
from etcdmanager.stored.backups.formats.restorable import (
    ClusterVersions,
    DataVersion,
    find_version_refusal,
    parse_data_version,
    try_parse_data_version,
)
from etcdmanager.stored.backups.storage.store import BackupStore, ListedBackup


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupDetails:
    """A stored backup with its manifest and any errors from reading it."""

    listed: ListedBackup
    manifest: BackupManifest | None
    #: The version of the etcd that the backup was taken from, or "" if unknown.
    version: str
    #: The error from reading any of the backup's objects, or None. The next field, `data_error`, is set only if the
    #: unreadable object is one that a restore needs.
    error: AccessError | None = None
    data_error: AccessError | None = None
    #: The reason why the cluster's etcd cannot restore this backup, or None if it can.
    refusal: RefusedError | None = None

    @property
    def is_complete(self) -> bool:
        """Whether the backup's data exists and has the size recorded in its manifest, if it has a manifest."""
        return self.listed.size_bytes > 0 and (
            self.manifest is None or self.manifest.gz_size_bytes == self.listed.size_bytes
        )

    @property
    def corruption(self) -> str:
        """The corruption that is recorded in the manifest, or "" if there is none."""
        return self.manifest.corruption if self.manifest is not None else ""

    @property
    def is_restorable(self) -> bool:
        """Whether the backup is complete, readable and not corrupt, and the cluster has an etcd that opens it."""
        return self.is_complete and not self.corruption and self.data_error is None and self.refusal is None

    @property
    def condition(self) -> Condition:
        """The first problem that applies to the backup, or `VERIFIED` if none does."""
        problems = {
            Condition.NO_DATA: not self.listed.size_bytes,
            Condition.NOT_ENCRYPTED: self.data_error is not None and self.data_error.code == NOT_ENCRYPTED,
            Condition.UNREADABLE: self.data_error is not None,
            Condition.UNREADABLE_MANIFEST: self.error is not None,
            Condition.WRONG_SIZE: not self.is_complete,
            Condition.CORRUPT: bool(self.corruption),
            Condition.NOT_RESTORABLE: self.refusal is not None,
            Condition.UNVERIFIED: self.manifest is None or not self.manifest.is_verified,
        }
        return next((state for state, applies in problems.items() if applies), Condition.VERIFIED)

    @property
    def state(self) -> str:
        """The backup's condition for display, with notes on deep verification and encryption."""
        state = self.condition
        manifest = self.manifest
        if manifest is None or state in {Condition.NO_DATA, Condition.NOT_ENCRYPTED, Condition.UNREADABLE_MANIFEST}:
            return state.value
        is_deep = state is Condition.VERIFIED and any(check.kind == "deep" for check in manifest.checks)
        return state.value + (" (deep)" if is_deep else "") + (", encrypted" if manifest.encryption_key else "")


def read_backup_details(
    backups: BackupStore, listed: tuple[ListedBackup, ...], cluster: ClusterVersions | None = None
) -> list[BackupDetails]:
    """Read the details of each backup in parallel and return them, newest first."""

    def read_row(backup: ListedBackup) -> BackupDetails:
        inspection = backups.inspect(backup)
        manifest = inspection.manifest
        try:
            version = manifest.server_version if manifest else backups.read_meta(backup.text).etcd_version
        except AgentError:
            version = ""
        data = try_parse_data_version(version, manifest.storage_version if manifest else "")
        return BackupDetails(
            listed=backup,
            manifest=manifest,
            version=version,
            error=inspection.error,
            data_error=inspection.data_error,
            refusal=find_version_refusal(data, cluster),
        )

    return list(map_requests(read_row, reversed(listed), backups.url))


def read_data_version(backups: BackupStore, name: str) -> DataVersion | None:
    """Return the etcd versions of a backup, or None if its documents are missing, unreadable or invalid."""
    try:
        manifest = backups.read_manifest(name)
        if manifest is not None and manifest.server_version:
            return parse_data_version(manifest.server_version, manifest.storage_version)
        return parse_data_version(backups.read_meta(name).etcd_version)
    except AccessError, NotFoundError, SpecError, VerificationError:
        return None


class Condition(StrEnum):
    """A backup's condition. Scripts compare these values, so they never change. Capitals mark a problem."""

    VERIFIED = "verified"
    UNVERIFIED = "unverified"
    NO_DATA = "NO DATA"
    NOT_ENCRYPTED = "NOT ENCRYPTED"
    UNREADABLE = "UNREADABLE"
    UNREADABLE_MANIFEST = "UNREADABLE MANIFEST"
    WRONG_SIZE = "WRONG SIZE"
    CORRUPT = "CORRUPT"
    NOT_RESTORABLE = "NOT RESTORABLE"


class MetadataOnlyBackups(BackupStore):
    """The backups in a store, for a reader that may list snapshots but must not request them."""

    def check_readable(self, name: str, *, key_id: str = "") -> AccessError | None:  # noqa: ARG002
        """Return None, because only a request for the snapshot could show that it is unreadable."""
        return None
