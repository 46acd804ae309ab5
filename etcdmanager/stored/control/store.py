"""Access to the control store, the `control/` directory in the backup store that holds operators' requests.

This module reads tolerantly and writes strictly. It never waits, retries or makes decisions. Each document is defined
in its own module. Like those of a Store, the methods block, so call them through
asyncio.to_thread from an event loop. Every method that changes what the leader should do also rings the doorbell.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial

from agents.errors import AccessError, ConflictError, NotFoundError, SpecError, VerificationError, none_on_error
from agents.stores.concurrent import RequestBatch, map_requests
from agents.stores.old_versions import delete_with_versions
from agents.stores.protocol import PROBE_PREFIX, STORE_ARCHIVED, Store, StoreEntry
from agents.values.backup_layout import (
    BACKUP_REQUESTS_DIR,
    CLAIM_FILE,
    COMMAND_FILE,
    CONTROL,
    CREATED_KEY,
    FAILED_FILE,
    FORMATION_KEY,
    INCARNATIONS_DIR,
    LEADER_KEY,
    LOCK_KEY,
    PAUSE_KEY,
    PROGRESS_FILE,
    RECEIPT_FILE,
    REQUEST_FILE,
    RESPONSE_SUFFIX,
    SPEC_KEY,
    UNHEALTHY_KEY,
)
from etcdmanager.config.spec import ClusterSpec
from etcdmanager.stored.control.access_errors import raise_if_reads_are_denied
from etcdmanager.stored.control.backup_name import require_valid_name
from etcdmanager.stored.control.backup_request import BackupRequest, BackupResponse
from etcdmanager.stored.control.cluster_creation import ClusterFormation, render_created_marker
from etcdmanager.stored.control.doorbell import read_doorbell, ring_doorbell
from etcdmanager.stored.control.member_health import LeaderReport, UnhealthyMembers
from etcdmanager.stored.control.member_requests import MemberRequest, MemberRequestStore, find_open_requests
from etcdmanager.stored.control.pause import MAX_PAUSE, LeaderPause, parse_pause
from etcdmanager.stored.control.protojson import DocumentParser, parse_protojson, render_protojson
from etcdmanager.stored.control.recorder import RESTORE_INSTEAD, require_managed_store
from etcdmanager.stored.control.restore_command import (
    RestoreCommand,
    RestoreRequest,
    parse_restore_command,
    render_restore_command,
)
from etcdmanager.stored.control.restore_records import (
    RestoreClaim,
    RestoreFailure,
    RestoreProgressReport,
    RestoreReceipt,
)

log = logging.getLogger(__name__)

_REPLACED = ".replaced"
#: The documents that exist at most once per cluster.
_SINGLETON_KEYS = frozenset({SPEC_KEY, CREATED_KEY, FORMATION_KEY})
#: Maximum number of restore commands that can be queued in the same second. A command is named after its time plus a
#: numeric suffix. Upstream always uses the first suffix, so it overwrites a command that was queued in the same second.
_MAX_COMMANDS_PER_SECOND = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionedDocument[D]:
    """A parsed document and the version of the store object that it was read from."""

    document: D
    version: str


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuedCommand:
    """A restore command in the store, together with its related documents."""

    command: RestoreCommand
    claim: VersionedDocument[RestoreClaim] | None
    #: True if the restore has completed and only the command's deletion is pending. It must never be executed again.
    receipt: bool
    #: True if `_failed.json` exists.
    failed: bool
    #: The requester and the options of the restore, or None if an upstream tool queued it.
    request: RestoreRequest | None = None

    @property
    def is_finished(self) -> bool:
        """Whether the restore has completed or was aborted, so that only the command's deletion is pending.

        A failure record (`_failed.json`) is ignored if the restore has passed its point of no return. Such a record can
        only be a late write by a former leader.
        """
        if self.claim is None:
            return self.receipt or self.failed
        claim = self.claim.document
        return self.receipt or claim.given_up is not None or (self.failed and not claim.is_past_point_of_no_return)


@dataclass(frozen=True, slots=True, kw_only=True)
class InvalidControlObject:
    """A control store object that cannot be read or parsed. It is skipped so that it does not block other objects."""

    key: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ControlStoreView:
    """A snapshot of the pending commands, requests and other state in the control store."""

    #: The queued restore commands, oldest first.
    commands: tuple[QueuedCommand, ...]
    #: The backup requests that have no response yet, oldest first.
    requests: tuple[BackupRequest, ...]
    bad: tuple[InvalidControlObject, ...]
    #: The member requests that have no response yet, oldest first.
    member_requests: tuple[MemberRequest, ...] = ()
    #: The pause of automatic actions, or None if there is none or it is invalid.
    pause: LeaderPause | None = None
    #: The time at which the last restore completed, by the store's clock, or None if there has been no restore.
    restored_at: datetime | None = None
    #: The time at which the leader lock was last written, by the store's clock, or None if there is no lock. While a
    #: leader holds the lock, this approximates the current time.
    written_at: datetime | None = None
    #: `incarnations` holds all cluster tokens that this cluster has used, and `replaced` holds the ones that restores
    #: have replaced.
    incarnations: frozenset[str] = frozenset()
    replaced: frozenset[str] = frozenset()
    #: The store listing's entries for the cluster spec, `etcd-cluster-created` and `_formation.json`. Comparing these
    #: entries between listings shows whether the documents have changed, without reading them.
    single: tuple[StoreEntry, ...] = ()

    @property
    def open_commands(self) -> tuple[QueuedCommand, ...]:
        """The commands that have neither completed nor been aborted."""
        return tuple(queued for queued in self.commands if not queued.is_finished)


class ControlStore:
    """The `control/` directory of one backup store."""

    def __init__(self, backup_store: Store) -> None:
        self._backup_store = backup_store
        self._store = backup_store.child(CONTROL)

    @property
    def url(self) -> str:
        """The URL of the control directory, for messages."""
        return self._store.url

    @property
    def member_requests(self) -> MemberRequestStore:
        """The store for operators' requests about individual members."""
        return MemberRequestStore(self._store)

    def ring_doorbell(self) -> None:
        """Make the leader read the store in its next reconcile pass. A failure is only logged."""
        ring_doorbell(self._store)

    def read_doorbell(self) -> bytes:
        """Return a value that changes whenever the doorbell is rung."""
        return read_doorbell(self._store)

    # --- the three documents shared with upstream

    def read_spec(self) -> ClusterSpec | None:
        """Return the desired cluster spec, or None if there is none. Raise SpecError if it is invalid."""
        return self._read_optional(SPEC_KEY, ClusterSpec)

    def write_spec(self, spec: ClusterSpec) -> None:
        """Replace the desired spec. Raise RefusedError in a recorder's store."""
        require_managed_store(self._backup_store)
        self._store.write(SPEC_KEY, render_protojson(spec))
        self.ring_doorbell()

    def is_created(self) -> bool:
        """Return whether the cluster has ever been created. Raise VerificationError if the marker is empty."""
        try:
            content = none_on_error(NotFoundError, lambda: self._store.read(CREATED_KEY))
        except AccessError as error:
            if error.code != STORE_ARCHIVED:
                raise
            return True  # The marker file exists, but cannot be read because it is in an archive storage class.
        if content is not None and not content.strip():
            raise VerificationError(
                f"{self._store.url}/{CREATED_KEY} is empty; expected a cluster creation marker with a timestamp",
                code="marker-empty",
            )
        return content is not None

    def write_created_marker(self, created_at: datetime) -> None:
        """Write the marker that records the cluster's creation. An existing marker is replaced only if it is empty."""
        try:
            self._store.create(CREATED_KEY, render_created_marker(created_at))
        except ConflictError:
            # A cluster-created marker that exists but cannot be read is left in place. The access error is ignored so
            # that it does not keep a restore from finishing.
            content = none_on_error(AccessError, lambda: self._store.read(CREATED_KEY))
            if content is not None and not content.strip():
                self._store.write(CREATED_KEY, render_created_marker(created_at))

    def queue_restore(
        self, *, backup: str, spec: ClusterSpec, queued_at: datetime, request: RestoreRequest | None = None
    ) -> RestoreCommand:
        """Queue a restore for the leader to execute, and return the command with its assigned name.

        `_request.json` is written before `_command.json`, because a leader treats a command without a request file as
        coming from an upstream tool.
        """
        require_managed_store(self._backup_store, instead=RESTORE_INSTEAD)
        for suffix in range(_MAX_COMMANDS_PER_SECOND):
            name = f"{queued_at.astimezone(UTC):%Y-%m-%dT%H:%M:%S}Z-{suffix:06d}"
            command = RestoreCommand(name=name, backup=require_valid_name(backup), spec=spec, queued_at=queued_at)
            # A restore's status files (`_claim.json`, `_receipt.json`, `_failed.json`) are stored under the command's
            # name. Skip a name that is already in use, so that the new command does not inherit these files from an
            # earlier command queued in the same second.
            if self._is_name_in_use(name):
                continue
            if request is not None:
                self._store.write(f"{name}/{REQUEST_FILE}", render_protojson(request))
            try:
                self._store.create(f"{name}/{COMMAND_FILE}", render_restore_command(command))
            except ConflictError:
                continue
            self.ring_doorbell()
            return command
        raise ConflictError(
            f"cannot queue the restore: {_MAX_COMMANDS_PER_SECOND} commands were already queued in this second at "
            f"{self._store.url}; retry"
        )

    def _is_name_in_use(self, name: str) -> bool:
        keys = [f"{name}/{file}" for file in (COMMAND_FILE, RECEIPT_FILE, FAILED_FILE, CLAIM_FILE)]
        return any(map_requests(self._store.exists, keys, self.url))

    def delete_command(self, name: str) -> None:
        """Remove a command with its versions, so that it cannot be undeleted. Its related documents are kept."""
        delete_with_versions(self._store, f"{require_valid_name(name)}/{COMMAND_FILE}")
        self.ring_doorbell()

    # --- pending commands and requests

    def observe(self) -> ControlStoreView:
        """Return all queued commands and open requests, using one listing and one read per document."""
        entries = self._store.list()
        keys = {entry.key for entry in entries}
        bad: list[InvalidControlObject] = []
        queued = [
            command
            for entry in entries
            if entry.key.endswith(f"/{COMMAND_FILE}")
            and (command := self._read_queued_command(entry, keys, bad)) is not None
        ]
        requests = self._read_requests(find_open_requests(keys, BACKUP_REQUESTS_DIR), BackupRequest, bad)
        member_requests = self._read_requests(find_open_requests(keys), MemberRequest, bad)
        pause = next((self._read_pause(entry, bad) for entry in entries if entry.key == PAUSE_KEY), None)
        return ControlStoreView(
            pause=pause,
            member_requests=member_requests,
            commands=tuple(sorted(queued, key=lambda q: (q.command.queued_at, q.command.name))),
            requests=requests,
            bad=tuple(bad),
            incarnations=_tokens_from_keys(keys),
            replaced=_replaced_tokens_from_keys(keys),
            restored_at=max(
                (entry.modified for entry in entries if entry.key.endswith(f"/{RECEIPT_FILE}")), default=None
            ),
            written_at=next((entry.modified for entry in entries if entry.key == LOCK_KEY), None),
            single=tuple(entry for entry in entries if entry.key in _SINGLETON_KEYS),
        )

    def _read_requests[R: (BackupRequest, MemberRequest)](
        self, keys: Iterable[str], kind: type[R], bad: list[InvalidControlObject]
    ) -> tuple[R, ...]:
        requests = (stored.document for key in keys if (stored := self._read_or_skip(key, kind, bad)))
        return tuple(sorted(requests, key=lambda request: (request.requested_at, request.id)))

    def _read_pause(self, entry: StoreEntry, bad: list[InvalidControlObject]) -> LeaderPause | None:
        """Return the operator's pause of automatic actions, or None if the pause file is invalid.

        If access to the file is denied, the pause is assumed to have the maximum duration.
        """
        try:
            return self._read_optional(PAUSE_KEY, parse_pause)
        except SpecError as error:
            bad.append(self._describe_invalid_object(PAUSE_KEY, error))
            return None
        except AccessError as error:
            raise_if_reads_are_denied(self._backup_store, error)
            reason = f"cannot read {PAUSE_KEY}: {error.code}"
            return LeaderPause(until=entry.modified + MAX_PAUSE, by="unknown", reason=reason, since=entry.modified)

    def _read_queued_command(
        self, entry: StoreEntry, keys: set[str], bad: list[InvalidControlObject]
    ) -> QueuedCommand | None:
        name = entry.key.removesuffix(f"/{COMMAND_FILE}")
        claim_key = f"{name}/{CLAIM_FILE}"
        request_key = f"{name}/{REQUEST_FILE}"
        parse_command: DocumentParser[RestoreCommand] = partial(parse_restore_command, name=name)
        with RequestBatch(self.url) as batch:
            read_command = batch.start(lambda: self._read_versioned(entry.key, parse_command))
            read_claim = batch.start(
                lambda: self._read_versioned(claim_key, RestoreClaim) if claim_key in keys else None
            )
            read_request = batch.start(lambda: self._read_versioned(request_key, RestoreRequest))
        stored = self._skip_if_invalid(entry.key, read_command, bad)
        if stored is None:
            return None
        claim = self._skip_if_invalid(claim_key, read_claim, bad)
        if claim is None and claim_key in keys and self._store.exists(claim_key):
            return None  # Skip the command. With an unreadable claim file, the restore may already have started.
        # Read `_request.json` even if the listing, which may be slightly stale, does not show it. A command without
        # that file is treated as coming from an upstream tool, and such a restore discards newer data without asking.
        request = self._skip_if_invalid(request_key, read_request, bad)
        if request is None and claim is None and self._store.exists(request_key):
            return None  # Skip the command. An unreadable request file must not be treated as a missing one.
        return QueuedCommand(
            command=stored.document,
            request=request.document if request is not None else None,
            claim=claim,
            receipt=f"{name}/{RECEIPT_FILE}" in keys,
            failed=f"{name}/{FAILED_FILE}" in keys,
        )

    # --- restore lifecycle

    def read_command(self, name: str) -> RestoreCommand | None:
        """Return a queued command, or None if it is no longer queued. Call this again right before acting on it."""
        parse: DocumentParser[RestoreCommand] = partial(parse_restore_command, name=name)
        return self._read_optional(f"{require_valid_name(name)}/{COMMAND_FILE}", parse)

    def read_restore_request(self, name: str) -> RestoreRequest | None:
        """Return the request for a restore, or None if an upstream tool queued the restore."""
        return self._read_optional(f"{require_valid_name(name)}/{REQUEST_FILE}", RestoreRequest)

    def create_claim(self, claim: RestoreClaim) -> VersionedDocument[RestoreClaim]:
        """Record that a leader has taken ownership of a restore command.

        Raises:
            ConflictError: If the command already has a claim file.
        """
        version = self._store.create(f"{require_valid_name(claim.command)}/{CLAIM_FILE}", render_protojson(claim))
        return VersionedDocument(document=claim, version=version)

    def read_claim(self, name: str) -> VersionedDocument[RestoreClaim] | None:
        """Return the record of which leader executes a restore command, or None if no leader has claimed it."""
        return self._read_versioned(f"{require_valid_name(name)}/{CLAIM_FILE}", RestoreClaim)

    def find_restore_claim_by_cluster_token(self, token: str) -> RestoreClaim | None:
        """Return the claim record of the restore that created a cluster token, or None if no restore created it.

        The record is found even if the restore command has been deleted.
        """
        bad: list[InvalidControlObject] = []
        stored = (
            self._read_or_skip(entry.key, RestoreClaim, bad)
            for entry in reversed(self._store.list())
            if entry.key.endswith(f"/{CLAIM_FILE}")
        )
        return next((item.document for item in stored if item is not None and item.document.token == token), None)

    def update_claim(self, claim: RestoreClaim, version: str) -> VersionedDocument[RestoreClaim]:
        """Replace a restore's claim record if it is still at `version`. Raise ConflictError if it has changed."""
        changed = self._store.replace_if_unchanged(
            f"{require_valid_name(claim.command)}/{CLAIM_FILE}", render_protojson(claim), version
        )
        return VersionedDocument(document=claim, version=changed)

    def write_progress(self, name: str, progress: RestoreProgressReport) -> None:
        """Publish a restore's progress for commands that watch it."""
        self._store.write(f"{require_valid_name(name)}/{PROGRESS_FILE}", render_protojson(progress))

    def read_progress(self, name: str) -> RestoreProgressReport | None:
        """Return a restore's latest progress report, or None if there is none yet."""
        return self._read_optional(f"{require_valid_name(name)}/{PROGRESS_FILE}", RestoreProgressReport)

    def finish_restore(self, receipt: RestoreReceipt) -> None:
        """Record that a restore succeeded, then remove its command from the queue. This is idempotent."""
        self._store.write(f"{require_valid_name(receipt.command)}/{RECEIPT_FILE}", render_protojson(receipt))
        self.delete_command(receipt.command)

    def read_receipt(self, name: str) -> RestoreReceipt | None:
        """Return the record of a restore's success, or None if the restore has not completed."""
        return self._read_optional(f"{require_valid_name(name)}/{RECEIPT_FILE}", RestoreReceipt)

    def reject_restore(self, failure: RestoreFailure, *, by: str, epoch: int = 0) -> None:
        """Abort a restore that has not started, because a leader rejects it or an operator cancels it.

        This is idempotent.

        Raises:
            ConflictError: If a leader claimed the restore first and is therefore responsible for it.
        """
        claim = RestoreClaim(
            command=failure.command,
            backup=failure.backup,
            holder=by,
            epoch=epoch,
            token="",
            members=(),
            claimed_at=failure.failed_at,
            given_up=failure,
        )
        try:
            self.create_claim(claim)
        except ConflictError:
            stored = self.read_claim(failure.command)
            if stored is None or stored.document.given_up is None:
                raise
            failure = stored.document.given_up
        self.fail_restore(failure)

    def fail_restore(self, failure: RestoreFailure) -> None:
        """Record why a restore was aborted, then remove its command from the queue. This is idempotent."""
        self._store.write(f"{require_valid_name(failure.command)}/{FAILED_FILE}", render_protojson(failure))
        self.delete_command(failure.command)

    def read_failure(self, name: str) -> RestoreFailure | None:
        """Return a restore's failure record, or None if the restore was not aborted."""
        return self._read_optional(f"{require_valid_name(name)}/{FAILED_FILE}", RestoreFailure)

    def list_receipts(self) -> tuple[RestoreReceipt, ...]:
        """Return the records of all completed restores, oldest first. Invalid records are skipped."""
        keys = [entry.key for entry in self._store.list() if entry.key.endswith(f"/{RECEIPT_FILE}")]
        stored = map_requests(lambda key: self._read_or_skip(key, RestoreReceipt, []), keys, self.url)
        return tuple(sorted((item.document for item in stored if item), key=lambda receipt: receipt.finished_at))

    # --- cluster tokens (each restore creates a new token)

    def read_replaced_tokens(self) -> frozenset[str]:
        """Return the cluster tokens that restores have replaced."""
        return _replaced_tokens_from_keys(entry.key for entry in self._store.list(INCARNATIONS_DIR))

    def read_outdated_tokens(self) -> frozenset[str]:
        """Return the cluster tokens whose members must no longer serve clients.

        A token is outdated if a restore has replaced it, or if a running restore is replacing it and has passed its
        point of no return.
        """
        view = self.observe()
        claims = (queued.claim.document for queued in view.open_commands if queued.claim is not None)
        return view.replaced.union(*(claim.replaced_tokens for claim in claims if claim.is_past_point_of_no_return))

    def record_cluster_token(self, token: str) -> None:
        """Record that a cluster token is in use. Repeated and late writes are harmless."""
        self._store.write(f"{INCARNATIONS_DIR}/{require_valid_name(token)}", b"")

    def record_replaced_tokens(self, tokens: Iterable[str]) -> None:
        """Record that a restore replaced these cluster tokens.

        A replaced token is never used again, so the record is correct no matter which leader writes it, or how late.
        """
        for token in tokens:
            self._store.write(f"{INCARNATIONS_DIR}/{require_valid_name(token)}{_REPLACED}", b"")

    # --- cluster formation

    def read_formation(self) -> VersionedDocument[ClusterFormation] | None:
        """Return the decision to form a cluster, or None if there is none or the cluster is already formed."""
        return self._read_versioned(FORMATION_KEY, ClusterFormation)

    def create_formation(self, formation: ClusterFormation) -> None:
        """Record the decision to form a cluster. Raise ConflictError if a decision already exists."""
        self._store.create(FORMATION_KEY, render_protojson(formation))

    def update_formation(self, formation: ClusterFormation, version: str) -> None:
        """Replace `_formation.json` if it is still at `version`. Raise ConflictError if it has changed."""
        self._store.replace_if_unchanged(FORMATION_KEY, render_protojson(formation), version)

    def delete_formation(self) -> None:
        """Delete `_formation.json`. Call this after the cluster-created marker has been written."""
        delete_with_versions(self._store, FORMATION_KEY)

    # --- the leader's report ----------------------------------------------------------------------------------------

    def write_leader_report(self, report: LeaderReport) -> None:
        """Publish the cluster's state. The leader calls this periodically."""
        self._store.write(LEADER_KEY, render_protojson(report))

    def read_leader_report(self) -> LeaderReport | None:
        """Return the leader's last report, or None if it is missing or invalid. Callers must check its age."""
        bad: list[InvalidControlObject] = []
        stored = self._read_or_skip(LEADER_KEY, LeaderReport, bad)
        for item in bad:
            log.warning("cluster status unknown: cannot read leader report %s: %s", item.key, item.reason)
        return stored.document if stored is not None else None

    # --- members' health ---------------------------------------------------------------------------------------------

    def read_unhealthy_members(self) -> UnhealthyMembers | None:
        """Return the last record of unhealthy members, or None if it is missing or unreadable.

        Raises:
            SpecError: If the document is invalid.
        """
        try:
            return self._read_optional(UNHEALTHY_KEY, UnhealthyMembers)
        except AccessError as error:
            raise_if_reads_are_denied(self._backup_store, error)
            log.warning("cannot read the record of unhealthy members: %s", error)
            return None

    def write_unhealthy_members(self, members: UnhealthyMembers) -> None:
        """Record the unhealthy members for the next leader."""
        self._store.write(UNHEALTHY_KEY, render_protojson(members))

    # --- backup-now ------------------------------------------------------------------------------------------------

    def request_backup(self, request: BackupRequest) -> None:
        """Store a backup request. Raise ConflictError if its ID has been used before."""
        self._store.create(f"{BACKUP_REQUESTS_DIR}/{require_valid_name(request.id)}.json", render_protojson(request))
        self.ring_doorbell()

    def write_backup_response(self, answer: BackupResponse) -> None:
        """Store the response to a backup request, which closes the request."""
        self._store.write(
            f"{BACKUP_REQUESTS_DIR}/{require_valid_name(answer.id)}{RESPONSE_SUFFIX}", render_protojson(answer)
        )

    def read_backup_response(self, request_id: str) -> BackupResponse | None:
        """Return the response to a backup request, or None if there is no response yet."""
        return self._read_optional(
            f"{BACKUP_REQUESTS_DIR}/{require_valid_name(request_id)}{RESPONSE_SUFFIX}", BackupResponse
        )

    def delete_old_requests(self, *, answered_before: datetime) -> None:
        """Delete the requests that were answered before the given time, together with their responses.

        Test objects of the same age are deleted too. These are left behind if a test of the store is interrupted.
        """
        for entry in self._store.list():
            if entry.key.startswith(PROBE_PREFIX) and entry.modified < answered_before:
                self._store.delete(entry.key)
            elif entry.key.endswith(RESPONSE_SUFFIX) and entry.modified < answered_before:
                delete_with_versions(self._store, entry.key.removesuffix(RESPONSE_SUFFIX) + ".json")
                delete_with_versions(self._store, entry.key)

    # --- reading ---------------------------------------------------------------------------------------------------

    def _read_optional[D](self, key: str, kind: type[D] | DocumentParser[D]) -> D | None:
        stored = self._read_versioned(key, kind)
        return None if stored is None else stored.document

    def _read_versioned[D](self, key: str, kind: type[D] | DocumentParser[D]) -> VersionedDocument[D] | None:
        blob = none_on_error(NotFoundError, lambda: self._store.read_versioned(key))
        if blob is None:
            return None
        where = f"{self._store.url}/{key}"
        parse: DocumentParser[D] = partial(parse_protojson, kind) if isinstance(kind, type) else kind
        return VersionedDocument(document=parse(blob.content, where=where), version=blob.version)

    def _read_or_skip[D](
        self, key: str, kind: type[D] | DocumentParser[D], bad: list[InvalidControlObject]
    ) -> VersionedDocument[D] | None:
        """Return a document, or None if it was deleted since the listing.

        If the document is invalid or unreadable, add it to `bad` and return None.
        """
        return self._skip_if_invalid(key, lambda: self._read_versioned(key, kind), bad)

    def _skip_if_invalid[D](
        self, key: str, read: Callable[[], VersionedDocument[D] | None], bad: list[InvalidControlObject]
    ) -> VersionedDocument[D] | None:
        try:
            return read()
        except (AccessError, SpecError) as error:
            if isinstance(error, AccessError):
                raise_if_reads_are_denied(self._backup_store, error)
            bad.append(self._describe_invalid_object(key, error))
            return None

    def _describe_invalid_object(self, key: str, error: AccessError | SpecError) -> InvalidControlObject:
        return InvalidControlObject(key=f"{self._store.url}/{key}", reason=str(error).replace("\n ", ";"))


def _tokens_from_keys(keys: Iterable[str]) -> frozenset[str]:
    """Return the cluster tokens recorded in a listing's keys, which needs no further requests."""
    return frozenset(
        key.removeprefix(f"{INCARNATIONS_DIR}/").removesuffix(_REPLACED)
        for key in keys
        if key.startswith(f"{INCARNATIONS_DIR}/")
    )


def _replaced_tokens_from_keys(keys: Iterable[str]) -> frozenset[str]:
    return _tokens_from_keys(key for key in keys if key.endswith(_REPLACED))
