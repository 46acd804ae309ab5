"""A request for a backup, `_requests/<id>.json`, and what became of it, `_requests/<id>.done.json`. Pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime

from etcdmanager.control.protojson import functions_of
from etcdmanager.control.replaced_data import ReplacedData

#: Why a backup is asked for, where an operator asks.
REQUEST = "request"
#: Where the deltas ask: they need a full backup that they lead on from.
DELTAS = "deltas"
#: Where a restore asks: for a backup of what it replaced, by which it can be undone.
PRE_RESTORE = "pre-restore"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupRequest:
    """An operator's backup-now, or what a part of the leader asks of it."""

    id: str
    requested_by: str
    requested_at: datetime
    label: str = ""
    #: Whether retention must leave the backup alone: until `keep_until`, or where that is None until someone unpins it.
    keep: bool = False
    keep_until: datetime | None = None
    #: The member that it is to be of, quorum or not; "" is any, and then there must be a quorum.
    member: str = ""
    reason: str = REQUEST
    #: What it is to be of, where that is not the living cluster.
    replaced: ReplacedData | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupAnswer:
    """What became of a backup-now: the backup's name, or else the error's code and text."""

    id: str
    answered_at: datetime
    backup: str = ""
    code: str = ""
    error: str = ""
    #: What the backup may lack of what was asked for.
    doubt: str = ""


def longest_pin(requests: Collection[BackupRequest]) -> datetime | None:
    """Return when the pin ends that a backup for all of these needs; None for never. Some of them ask for one."""
    ends = [request.keep_until for request in requests if request.keep]
    return None if None in ends else max(end for end in ends if end is not None)


parse_backup_request, render_backup_request = functions_of(BackupRequest)
parse_backup_answer, render_backup_answer = functions_of(BackupAnswer)
