"""A follower's role as a witness of the lock holder.

A witness grants the holder short leases under a random token, and the holder names that token in the lock record. The
holder acts only while every named token has a current lease. A witness whose lease has expired therefore knows that
the holder has stopped, without counting a majority and without waiting for the record's lifetime.

The invariant is that no lease under a retired token is valid, now or later. A token is retired only after its last
lease has expired, and is never used again. The witness counts a lease from the arrival of the request, and the holder
counts from before it sent the request, so the lease expires for the holder first.
"""

from __future__ import annotations

import secrets
import threading
from collections import deque
from collections.abc import Callable

from etcdmanager.peering.leases import LeaseRequest, LeaseResponse

#: Number of retired tokens to remember. Forgetting one only means waiting for the record's lifetime.
_MAX_RETIRED_TOKENS = 8


class LockWitness:
    """The leases that this process has granted to lock holders. The methods may be called from any thread."""

    def __init__(self, elapsed: Callable[[], float]) -> None:
        self._elapsed = elapsed
        self._mutex = threading.Lock()
        self._token = _generate_token()
        self._retired: deque[str] = deque(maxlen=_MAX_RETIRED_TOKENS)
        #: Expiry of the last lease under the current token, or None if the token is unused.
        self._granted_until: float | None = None
        self._highest_epoch = 0
        #: The epoch whose holder reported that its record names the current token, or 0.
        self._named_in_epoch = 0

    def grant(self, request: LeaseRequest) -> LeaseResponse:
        """Grant a lease, unless the holder of a later epoch has already requested one."""
        with self._mutex:
            if request.epoch < self._highest_epoch:
                return LeaseResponse(highest_epoch=self._highest_epoch)
            self._highest_epoch = request.epoch
            self._granted_until = max(self._granted_until or 0.0, self._elapsed() + request.duration.total_seconds())
            self._named_in_epoch = request.epoch if self._token in request.witnesses else 0
            return LeaseResponse(granted=True, token=self._token, highest_epoch=request.epoch)

    def record_resignation(self, epoch: int) -> None:
        """Stop relying on the holder of `epoch`. Its lease stays valid, since only the store confirms a release."""
        with self._mutex:
            if self._named_in_epoch == epoch:
                self._named_in_epoch = 0

    def get_watch_expiry(self, epoch: int) -> float | None:
        """Return when the lease to the holder of `epoch` expires, or None if its record does not name this witness."""
        with self._mutex:
            return self._granted_until if epoch == self._named_in_epoch else None

    def retire_expired_token(self) -> tuple[str, ...]:
        """Replace the token if its last lease has expired, and return the retired tokens."""
        with self._mutex:
            if self._granted_until is not None and self._elapsed() > self._granted_until:
                self._retired.append(self._token)
                self._token = _generate_token()
                self._granted_until = None
                self._named_in_epoch = 0
            return tuple(self._retired)


def _generate_token() -> str:
    return secrets.token_urlsafe(9)
