"""Check whether the clients' history of one key is linearizable.

Each operation takes effect at one instant between its request and its response. An operation without a response may
take effect at any later time, or never. The search is Wing and Gong's algorithm, with Lowe's memoization.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One client operation on a key. `ended` is infinite if no response arrived."""

    #: "read", "write" or "swap". A swap writes only if the key still holds `expected`.
    kind: str
    began: float
    ended: float = math.inf
    #: The value that was written or read. None means that the key does not exist.
    value: int | None = None
    expected: int | None = None
    #: Whether the swap succeeded. Only meaningful for a swap that got a response.
    swapped: bool = True

    def possible_states(self, state: int | None) -> tuple[int | None, ...]:
        """Return the key's possible values after applying this operation to `state`, or () if it cannot apply."""
        match self.kind:
            case "write":
                return (self.value,)
            case "read":
                return (state,) if state == self.value else ()
            case "swap" if self.ended == math.inf:
                return (self.value if state == self.expected else state,)
            case "swap" if self.swapped:
                return (self.value,) if state == self.expected else ()
            case "swap":
                return (state,) if state != self.expected else ()
        raise ValueError(self.kind)


def is_linearizable(operations: Sequence[Operation], start: int | None = None) -> bool:
    """Return whether some sequential order of the operations explains every response."""
    history = sorted(operations, key=lambda operation: operation.began)
    answered = sum(1 << at for at, operation in enumerate(history) if operation.ended < math.inf)
    seen = {(0, start)}
    pending = [(0, start)]
    while pending:
        done, state = pending.pop()
        if done & answered == answered:
            return True
        # An operation that starts after another has ended must be ordered after it. The first remaining operation is
        # the lowest zero bit of `done`.
        at = (~done & (done + 1)).bit_length() - 1
        first_end = math.inf
        candidates = []
        while at < len(history) and history[at].began <= first_end:
            if not done >> at & 1:
                first_end = min(first_end, history[at].ended)
                candidates.append(at)
            at += 1
        for at in candidates:
            for after in history[at].possible_states(state):
                step = (done | 1 << at, after)
                if step not in seen:
                    seen.add(step)
                    pending.append(step)
    return False
