"""The messages in which a manager reports on its member: its files, disk latency and progress. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

WAL_FSYNC = "WAL fsync"
BACKEND_COMMIT = "backend commit"
#: The only `database_damage` with which the database is still a copy of the data.
OUTDATED_DATABASE = "the database is older than the last raft snapshot"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedMember:
    """An entry of the member list in a database."""

    id: int
    name: str = ""
    peer_urls: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class DataReport:
    """The identity and position of a data directory. A value that cannot be read is zero or empty."""

    #: True if there is neither a database nor a write-ahead log.
    is_missing: bool = False
    #: The IDs in the header of the write-ahead log.
    cluster_id: int = 0
    member_id: int = 0
    #: The database's last revision and raft index. The log may have later entries.
    revision: int = 0
    applied_index: int = 0
    members: tuple[RecordedMember, ...] = ()
    #: The IDs that the database records as removed. While the log still has the entry of a removal, its ID is also in
    #: one of the next two fields, for removals through etcd's API and those that --force-new-cluster has made up.
    removed_ids: tuple[int, ...] = ()
    requested_removals: tuple[int, ...] = ()
    forced_removals: tuple[int, ...] = ()

    def find_other_owner(self, name: str) -> str:
        """Return the member whose data this is, if the member `name` has another ID. Otherwise return ""."""
        names = {member.id: member.name for member in self.members}
        owner = names.get(self.member_id, "")
        return owner if owner != name and name in names.values() else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerLink:
    """The result of a request to another member's peer URL, made with etcd's own certificates."""

    #: The other member's name, or "" if it has never started.
    name: str = ""
    url: str = ""
    #: The addresses to which the URL's host name resolves. Empty if the URL has an address.
    addresses: tuple[str, ...] = ()
    #: "" if etcd responded.
    error: str = ""
    #: True if the error only shows that no etcd serves there, which is expected while that etcd is down.
    is_closed: bool = False
    #: True if the URL is not in this member's list, but follows from its own configuration.
    is_assumed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashedData:
    """A directory in the trash whose database opens."""

    name: str = ""
    #: In hexadecimal, as in the status.
    cluster_id: str = ""
    revision: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    """The result of the checks that a manager runs while its member does not serve."""

    #: The reasons why etcd cannot start from the database and the write-ahead log. Each is "" if none was found.
    database_damage: str = ""
    log_damage: str = ""
    #: The number of log entries that the database lacks. Each is at most one revision.
    unapplied_entries: int = 0
    #: The last raft index in the files that are usable. 0.8.0 reports 0, and cannot back up data without its state.
    last_index: int = 0
    #: True if the database is damaged, but etcd can replay the log on a backup whose raft index is between
    #: `replay_start` and `last_index`. If `replay_start` is 0, the log has every write, and no backup is needed.
    is_replayable: bool = False
    replay_start: int = 0
    #: The last warning or error of the running etcd, or "".
    last_error: str = ""
    links: tuple[PeerLink, ...] = ()
    trash: tuple[TrashedData, ...] = ()
    #: True once the other managers have had time to notice the same outage, and to write a heartbeat.
    is_settled: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RecentLatency:
    """The latency of one disk operation in the last minute. If it is slow, the values cover only the slow periods."""

    operation: str = ""
    median_microseconds: int = 0
    p99_microseconds: int = 0
    is_slow: bool = False

    @property
    def p99_seconds(self) -> float:
        """The p99 latency in the unit of etcd's metrics."""
        return self.p99_microseconds / 1e6

    def describe(self) -> str:
        """Format the latency as "WAL fsync takes 48 ms (median), 126 ms (p99)"."""
        median = f"{self.median_microseconds / 1000:.0f} ms"
        return f"{self.operation} takes {median} (median), {self.p99_microseconds / 1000:.0f} ms (p99)"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadProgress:
    """Whether and when a member last completed a linearizable read."""

    #: False until the member has completed a probe.
    is_confirmed: bool = False
    #: The time since the member last completed a probe, or since the first probe if it has completed none.
    age: timedelta = timedelta()
