"""`_rollback.json`: the stored writes that etcd was found to lack, and how to restore them. The functions block."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from agents.codec.fields import Int64
from agents.errors import AccessError, NotFoundError, SpecError
from agents.stores.protocol import Store
from agents.values.backup_layout import CONTROL, ROLLBACK_KEY
from agents.values.timestamps import format_second
from etcdmanager.stored.control.access_errors import raise_if_reads_are_denied
from etcdmanager.stored.control.protojson import parse_protojson
from etcdmanager.stored.control.store import ControlStore

ROLLBACK_PATH = f"{CONTROL}/{ROLLBACK_KEY}"
#: A rollback may be intended, and a restore discards more writes with every hour.
NOTICE_PERIOD = timedelta(hours=24)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollback:
    """The newest restorable state of a history that etcd has left without a restore."""

    cluster_id: Int64
    revision: Int64
    at: datetime
    #: The full backup that has this state, or to which the deltas of `chain` apply. `chain` is "" if none are needed.
    backup: str
    chain: str = ""
    #: The observation, as a sentence about etcd.
    seen: str
    #: The cluster token of the members that lack the writes.
    token: str
    detected_at: datetime
    #: The revision of the older data at that time.
    served_revision: Int64 = 0
    #: The members that have served the older data. Any other member may still have the writes.
    members: tuple[str, ...] = ()
    #: The members of the history that has the writes, according to its backup.
    former_members: tuple[str, ...] = ()
    #: The time at which a leader found etcd restored or with the writes again, or None if none has.
    undone_at: datetime | None = None

    @property
    def until(self) -> datetime:
        """The time at which the notice ends, unless a restore ends it earlier."""
        return self.detected_at + NOTICE_PERIOD

    @property
    def selection(self) -> tuple[str, ...]:
        """The arguments that select the state, even after etcd has reused its revision number."""
        return ("--at", f"{self.revision}@{self.chain}") if self.chain else (self.backup,)

    @property
    def arguments(self) -> tuple[str, ...]:
        """The arguments of `restore-backup`. Without --exact, it would keep the older data's machines and disks."""
        return (*self.selection, "--exact", "--discard-newer")

    def __str__(self) -> str:
        return (
            f"data-rolled-back: the store has writes up to revision {self.revision} of cluster {self.cluster_id:x} "
            f"({format_second(self.at)}), but at {format_second(self.detected_at)} {self.seen}, "
            "and no restore explains that"
        )


def read_open_rollback(store: Store, *, now: datetime) -> Rollback | None:
    """Return a backup store's rollback, or None if it has no readable record or the notice has ended."""
    rollback = read_last_rollback(store)
    if rollback is None or rollback.undone_at is not None or now >= rollback.until:
        return None
    return None if rollback.token in ControlStore(store).read_replaced_tokens() else rollback


def read_last_rollback(store: Store) -> Rollback | None:
    """Return the record even if its notice has ended, or None if it is missing or unreadable."""
    try:
        return parse_protojson(Rollback, store.read(ROLLBACK_PATH), where=ROLLBACK_PATH)
    except NotFoundError, SpecError:
        return None
    except AccessError as error:
        raise_if_reads_are_denied(store, error)
        return None
