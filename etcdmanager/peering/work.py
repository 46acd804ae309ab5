"""The kinds of long-running operation on a member, and the table of which kinds conflict. No I/O.

The leader uses the table to delay actions (`leader.rules.busy_members`), and members use it to reject requests
(`member.work`). docs/how-to/maintenance.md documents it.

A restore ends an outage, so it must not be delayed. It therefore waits only for another restore.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum


class WorkKind(Enum):
    """A kind of long-running operation on a member. The values are part of the wire protocol."""

    #: Taking a backup, either of the running etcd or of data that a restore replaced.
    BACKUP = "backup"
    #: Downloading and unpacking a backup next to the live data, in preparation for a restore.
    RESTORE = "restore"
    DEFRAGMENTATION = "defragmentation"
    #: Test-restoring a backup on the member's own volume.
    DRILL = "drill"
    #: Restarting etcd with another version, other URLs or other settings.
    RESTART = "restart"


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningWork:
    """One operation that is running on a member, and its age by the member's own clock."""

    kind: WorkKind
    age: timedelta = timedelta()


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkExclusion:
    """A rule that one kind of operation must not start while another kind is in progress.

    The `begins` field is the kind that must wait, and the `runs` field is the kind in progress. The rule applies to
    operations on the same member, or on any member if `anywhere` is True. The `why` field is the reason shown to
    operators.
    """

    begins: WorkKind
    runs: WorkKind
    anywhere: bool = False
    why: str


EXCLUSIONS = (
    WorkExclusion(
        begins=WorkKind.BACKUP,
        runs=WorkKind.BACKUP,
        anywhere=True,
        why="only one backup runs at a time, even across leader changes",
    ),
    WorkExclusion(
        begins=WorkKind.BACKUP, runs=WorkKind.DEFRAGMENTATION, why="etcd does not respond during a defragmentation"
    ),
    WorkExclusion(
        begins=WorkKind.RESTORE, runs=WorkKind.RESTORE, why="a member has space for only one restored copy of the data"
    ),
    WorkExclusion(
        begins=WorkKind.DEFRAGMENTATION,
        runs=WorkKind.BACKUP,
        why="etcd would not respond until the backup has been read",
    ),
    WorkExclusion(
        begins=WorkKind.DEFRAGMENTATION,
        runs=WorkKind.RESTORE,
        anywhere=True,
        why="the database file is about to be replaced",
    ),
    WorkExclusion(
        begins=WorkKind.DEFRAGMENTATION,
        runs=WorkKind.DEFRAGMENTATION,
        anywhere=True,
        why="only one member may be unavailable at a time",
    ),
    WorkExclusion(
        begins=WorkKind.DEFRAGMENTATION,
        runs=WorkKind.DRILL,
        why="a busy disk would keep the member unavailable for longer",
    ),
    WorkExclusion(
        begins=WorkKind.DRILL,
        runs=WorkKind.RESTORE,
        anywhere=True,
        why="a restore needs the full bandwidth of the disk and the store",
    ),
    WorkExclusion(begins=WorkKind.DRILL, runs=WorkKind.DRILL, why="a volume has space for only one drill"),
    WorkExclusion(begins=WorkKind.RESTART, runs=WorkKind.BACKUP, why="the backup would fail"),
    WorkExclusion(
        begins=WorkKind.RESTART, runs=WorkKind.RESTORE, anywhere=True, why="the restore will start a new cluster"
    ),
    WorkExclusion(
        begins=WorkKind.RESTART,
        runs=WorkKind.DEFRAGMENTATION,
        anywhere=True,
        why="only one member may be unavailable at a time",
    ),
    *(
        WorkExclusion(
            begins=kind, runs=WorkKind.RESTART, anywhere=True, why="only one member may be unavailable at a time"
        )
        for kind in (WorkKind.RESTART, WorkKind.DEFRAGMENTATION)
    ),
)


def find_exclusion(begins: WorkKind, runs: Iterable[WorkKind], *, here: bool) -> WorkExclusion | None:
    """Return the exclusion rule that prevents a new operation from starting, or None if it may start.

    The argument `begins` is the kind of the new operation, and `runs` lists the operations in progress. The argument
    `here` is True if those operations run on the same member, and False if they run on another member.
    """
    running = frozenset(runs)
    return next((e for e in EXCLUSIONS if e.begins is begins and e.runs in running and (here or e.anywhere)), None)
