"""The etcd cluster that a command acts on, with its backup store, control store and history."""

from __future__ import annotations

import os
import shlex
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from agents.errors import AgentError, none_on_error
from agents.stores.protocol import SHORT_REQUEST_TIMEOUT, Store
from etcdmanager.config.spec import kops_cluster_from_url
from etcdmanager.config.wake_socket import send_wakeup
from etcdmanager.stored.backups.storage.corruption import CorruptionLog

if TYPE_CHECKING:
    from etcdmanager.stored.backups.storage.store import BackupStore
    from etcdmanager.stored.control.store import ControlStore

#: Store request timeout for status commands, which should report an unresponsive store quickly. Managers use the same
#: timeout for the leader lock, so no manager can be the leader if the store is slower.
STATUS_REQUEST_TIMEOUT = SHORT_REQUEST_TIMEOUT


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The etcd cluster that a command acts on, and its backup store."""

    #: The name that operators type to confirm a change. It is the first available of the kops cluster name, the
    #: manager's --cluster-name, and the last component of the store's URL.
    cluster: str
    #: The etcd cluster's name in kops: main, events, cilium or leases.
    etcd: str
    store: Store
    #: The kops cluster name, or "" if neither the command line nor the store's URL contains it.
    kops_cluster: str = ""
    #: Without kops, the managers' --cluster-name if a configuration or their last report has it. Otherwise "".
    configured_name: str = ""
    #: The cluster's directory in the kops state store, or "" if it is unknown.
    kops_config_base: str = ""
    #: The file with the keys for encrypted backups, or "" if none was specified.
    key_file: str = ""
    #: True if unencrypted backups and deltas are refused.
    require_encryption: bool = False
    #: True if the settings of the command or of this node's manager ask for encryption, but set no key file.
    lacks_encryption_key: bool = False
    #: The socket on which this node's manager is notified of new requests, or "" if this machine has no manager for the
    #: cluster.
    wake_socket: str = ""
    #: The file given with --config, or "" for this node's default configuration.
    config_path: str = ""
    #: False if checks must not request any part of a snapshot or a delta.
    may_read_data: bool = True
    #: Shared by all values of `backups`, so that no step of a command chooses a backup that another found corrupt.
    corruption: CorruptionLog = field(default_factory=CorruptionLog, compare=False, repr=False)

    @property
    def backups(self) -> BackupStore:
        """The backup store and its keys. Without a key, nothing can be added to a store of encrypted backups."""
        from etcdmanager.stored.backups.formats.key_sources import create_key_source
        from etcdmanager.stored.backups.storage.encrypted_stores import is_store_encrypted
        from etcdmanager.stored.backups.storage.store import BackupStore

        keys = create_key_source(
            self.key_file,
            require_encryption=self.require_encryption,
            must_encrypt=lambda: self.lacks_encryption_key or is_store_encrypted(self.store),
        )
        return BackupStore(self.store, keys=keys, corruption=self.corruption)

    @property
    def backups_for_checks(self) -> BackupStore:
        """The backup store for checks of age and verification, which need no key unless encryption is required.

        Keys that can be loaded are used, so that a check fails if they do not decrypt the backups.
        """
        from etcdmanager.stored.backups.storage.details import MetadataOnlyBackups
        from etcdmanager.stored.backups.storage.store import BackupStore

        if not self.may_read_data:
            return MetadataOnlyBackups(self.store, corruption=self.corruption)
        backups = self.backups
        has_keys = none_on_error(AgentError, backups.keys) is not None
        return backups if self.require_encryption or has_keys else BackupStore(self.store, corruption=self.corruption)

    @property
    def control(self) -> ControlStore:
        """The control store, through which operators and managers exchange commands and status."""
        from etcdmanager.stored.control.store import ControlStore

        return ControlStore(self.store)

    @property
    def identity_fields(self) -> dict[str, object]:
        """The `cluster` and `etcd` fields with which every JSON document starts."""
        return {"cluster": self.cluster, "etcd": self.etcd}

    def record_event(self, what: str, text: str, reason: str = "") -> None:
        """Record an action of the current user in the cluster's history.

        `what` names the action, `text` describes it, and `reason` is the user's optional reason.
        """
        from etcdmanager.stored.control.audit_log import AuditEvent, AuditLog

        AuditLog(self.store).append_or_log(
            AuditEvent(at=datetime.now(UTC), by=current_user(), what=what, text=text, reason=reason)
        )

    def now(self) -> datetime:
        """Return the current time for timestamps that managers compare with their own clocks.

        The store's time is used if this machine's clock is behind, as a laptop's may be.
        """
        from etcdmanager.stored.backups.storage.store import BackupStore

        return BackupStore(self.store).correct_local_time(datetime.now(UTC))

    def wake_leader(self) -> None:
        """Notify the leader of a new request through this node's manager, so that the leader acts immediately.

        Do nothing if this machine has no manager for the cluster.
        """
        if self.wake_socket:
            send_wakeup(self.wake_socket)

    @property
    def options(self) -> str:
        """The command-line options that select this target, for use in commands that hints suggest."""
        is_name_implied = bool(self.wake_socket) or self.kops_cluster == kops_cluster_from_url(self.store.url)
        values = {
            "--backup-store": self.store.url,
            "--name": "" if is_name_implied else self.kops_cluster,
            "--key-file": self.key_file,
            "--config": self.config_path,
        }
        options = [f"{option} {shlex.quote(value)}" for option, value in values.items() if value]
        return " ".join([*options, "--require-encryption"] if self.require_encryption else options)


def current_user() -> str:
    """Return the user who runs this command as user@host, for the history. Under sudo, this is the invoking user."""
    import getpass
    import socket

    try:
        user = os.environ.get("SUDO_USER") or getpass.getuser()
    except KeyError, OSError:
        user = str(os.getuid())
    return f"{user}@{socket.gethostname()}"
