"""`<time>-000000/_progress.json`: the progress of a restore. No I/O.

The document is informational and is overwritten without conditions. No decision depends on it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from types import MappingProxyType
from typing import Annotated

from agents.codec.encode import encode
from agents.codec.fields import FieldFormat
from etcdmanager.stored.control.protojson import make_parse_and_render
from etcdmanager.stored.control.receipt import SecondsByPhase


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberProgress:
    """One member's current restore step. `done` and `total` are in bytes, and are 0 if unknown."""

    step: str
    done: int = 0
    total: int = 0


_ByPeer = Annotated[
    Mapping[str, MemberProgress], FieldFormat(lambda members: {peer: encode(members[peer]) for peer in sorted(members)})
]


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreProgressReport:
    """The progress of a restore, for commands that watch it. No decision depends on it."""

    #: One of the keys of `RESTORE_PHASES`.
    phase: str
    updated_at: datetime
    #: The completed fraction of the whole restore, from 0 to 1. It never decreases while the restore advances.
    fraction: Annotated[float, FieldFormat(lambda fraction: round(fraction, 4))] = 0.0
    message: str = ""
    members: _ByPeer = field(default_factory=lambda: MappingProxyType({}))
    took: SecondsByPhase = field(default_factory=lambda: MappingProxyType({}))


#: The phases of a restore in order, each with a description.
RESTORE_PHASES: Mapping[str, str] = MappingProxyType(
    {
        "queued": "wait for the leader to start the restore",
        "prepare": "download, verify, unpack and compare on every member; the old cluster is left untouched",
        "fence": "cut the old cluster off from its clients",
        "commit": "swap the data directories and start etcd",
        "verify": "compare hashes, key count and revision of all members",
        "keep": "write the latest state of machines, disks, pods, locks and status",
        "open": "wait until the controllers have exited, then serve clients again",
        "done": "finished",
    }
)


parse_progress, render_progress = make_parse_and_render(RestoreProgressReport)
