"""The lease messages of the leader election, which travel with the gossip ping. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from enum import Enum

#: Capability of managers that understand these messages.
LEASES = "leases/1"


class LeaseKind(Enum):
    """The purpose of a `LeaseRequest`. The values are part of the wire protocol."""

    #: The holder of the leader lock requests a lease from a witness.
    WITNESS = "witness"
    #: A manager asks whether the peer would vote for it. The request changes nothing, like raft's PreVote.
    PRE_VOTE = "pre-vote"
    #: A candidate or a leader requests an exclusive lease in an election by majority.
    VOTE = "vote"
    #: The sender has given up the epoch and will never act under it again.
    RESIGN = "resign"


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseRequest:
    """A request about the leadership of one epoch. `instance` identifies the sender's process."""

    kind: LeaseKind
    epoch: int
    instance: str
    duration: timedelta = timedelta()
    #: The witness tokens in the sender's lock record.
    witnesses: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseResponse:
    """A peer's response, with the highest epoch that it knows. `token` is set only if a witness grants a lease."""

    granted: bool = False
    token: str = ""
    highest_epoch: int = 0
