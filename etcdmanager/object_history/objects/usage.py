"""Add up writes by resource, namespace and writer, and estimate when the database reaches its quota. No I/O."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from datetime import timedelta

from etcdmanager.object_history.objects.names import parse_object_key
from etcdmanager.object_history.objects.writes import WriteDescription

#: An estimate beyond this is meaningless, and could overflow a timedelta.
_HORIZON = timedelta(days=3650)


@dataclass(slots=True, kw_only=True)
class Usage:
    """The number and size of some writes. A size is the length of a key plus its value."""

    writes: int = 0
    #: The size of all new versions. Each occupies space until a compaction removes it.
    written_bytes: int = 0
    #: The change in the size of the current versions, which compaction does not reclaim.
    growth_bytes: int = 0

    def add(self, other: Usage) -> None:
        """Add other writes to these."""
        self.writes += other.writes
        self.written_bytes += other.written_bytes
        self.growth_bytes += other.growth_bytes


class UsageTally:
    """The usage of a whole cluster, and of the groups that are shown."""

    def __init__(self) -> None:
        self.total = Usage()
        #: Leases and Events that are left out of the groups.
        self.hidden = Usage()
        self.by_resource: defaultdict[str, Usage] = defaultdict(Usage)
        self.by_namespace: defaultdict[str, Usage] = defaultdict(Usage)
        self.by_writer: defaultdict[str, Usage] = defaultdict(Usage)

    def add_to_groups(self, key: bytes, write: WriteDescription, usage: Usage) -> None:
        """Count a write. A key that is not a Kubernetes object counts for its first two directories only."""
        name = parse_object_key(key)
        if name is None:
            directories = key.split(b"/")[:-1][: 2 + key.startswith(b"/")]
            prefix = b"".join(part + b"/" for part in directories).decode(errors="backslashreplace")
            self.by_resource[prefix or "(no prefix)"].add(usage)
            return
        self.by_resource[name.qualified_resource].add(usage)
        self.by_namespace[name.namespace or "(cluster-scoped)"].add(usage)
        self.by_writer[write.writer or ("(deletions)" if write.action.is_deletion else "(unknown)")].add(usage)


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseSize:
    """The space that a database uses, and its limit."""

    used_bytes: int
    #: 0 if the quota is unknown.
    quota_bytes: int
    #: The origin of the two sizes, as a phrase for messages.
    source: str

    def time_until_quota(self, growth_bytes: int, period: timedelta) -> timedelta | None:
        """Extrapolate the growth during a period. Return None if the quota is unknown or over ten years away."""
        if not self.quota_bytes:
            return None
        free_bytes = self.quota_bytes - self.used_bytes
        if free_bytes <= 0:
            return timedelta()
        if growth_bytes <= 0 or not period or free_bytes / growth_bytes > _HORIZON / period:
            return None
        return period * (free_bytes / growth_bytes)
