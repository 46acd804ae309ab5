"""Reserve this member for 60 seconds for the cluster that it is about to join.

The PREPARE phase of the JoinCluster RPC creates the reservation for one cluster token. It is kept in memory only.
"""

from __future__ import annotations

from datetime import timedelta

from agents.errors import BusyError, ConflictError, RefusedError

#: Lifetime of a join reservation, which matches upstream's. A leader that takes longer has to send PREPARE again.
VALIDITY = timedelta(seconds=60)


class JoinReservation:
    """Holds at most one unexpired reservation. In all methods, `now` is a monotonic time in seconds."""

    def __init__(self) -> None:
        self._token = ""
        self._until = 0.0

    def reserved_token(self, now: float) -> str:
        """Return the reserved cluster token, or "" if there is no reservation or it has expired."""
        return self._token if now < self._until else ""

    def reserve(self, token: str, now: float) -> None:
        """Create or renew the reservation for `token`. Raise BusyError if another token is reserved."""
        held = self.reserved_token(now)
        if held and held != token:
            raise BusyError(f"concurrent prepare in progress: for cluster {held}", code="prepared-for-another")
        self._token = token
        self._until = now + VALIDITY.total_seconds()

    def cancel(self, token: str, now: float) -> None:
        """Cancel the reservation, if there is one. Raise ConflictError if it is for another token."""
        held = self.reserved_token(now)
        if held and held != token:
            raise ConflictError(
                f"this member is prepared to join cluster {held}, not {token}", code="prepared-for-another"
            )
        self._token = ""
        self._until = 0.0

    def require_reserved(self, token: str, now: float) -> None:
        """Raise RefusedError unless `token` is reserved."""
        if not token or self.reserved_token(now) != token:
            raise RefusedError(
                f"this member is not prepared to join cluster {token}",
                code="not-prepared",
                hint="the leader must send a PREPARE request first",
            )
