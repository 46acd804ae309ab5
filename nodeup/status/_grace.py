"""Set the time that nodeup has left until a new machine is handed to upstream's nodeup.

The script that installed the agents counts this time down (nodeup/data/node-agents.sh), so a nodeup that hangs or keeps
failing needs to do nothing. The time is set again only for progress, and for a problem that upstream has too.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection
from datetime import timedelta

from agents.clock import Clock
from agents.errors import AgentError, RefusedError
from agents.host.protocol import Host
from nodeup.bootstrap.failure import BootstrapFailureReason

log = logging.getLogger(__name__)

GRACE_FILE = "/run/nodeup-grace-seconds"
#: While this file exists, which is until the next boot, there is no handover at all.
VETO_FILE = f"{GRACE_FILE}.veto"
#: Enough for several attempts. kops and the cluster autoscaler wait 15 minutes for a node.
_GRACE = timedelta(minutes=3)
#: For drivers and large images. Upstream would need as long, and would have to start again.
_LONG_GRACE = timedelta(minutes=20)
_LONG_STEPS = ("packages:", "image:")
#: Repeating a step is no progress. A long step gets more attempts, because a mirror or a lock often fails it at first.
_LONG_ATTEMPTS = 3
#: The script reads the file at this interval.
_POLL_SECONDS = 5
_MISSING_CONTROL_PLANE = frozenset(
    {
        BootstrapFailureReason.NAME,
        BootstrapFailureReason.UNREACHABLE,
        BootstrapFailureReason.THROTTLED,
        # kops-controller responds with 500 while the API server is down.
        BootstrapFailureReason.FAILED,
    }
)
#: The configuration fails its integrity check, or a Node with this name is Ready.
_SHARED_ERRORS = frozenset({"config-hash", "bootstrap-joined"})


class GracePeriod:
    """The remaining time of one nodeup process."""

    def __init__(self, host: Host, clock: Clock) -> None:
        self._host = host
        self._clock = clock
        self._ends = Counter[str]()
        self._grace = timedelta()
        self._written_at = 0.0

    def record_step(self, step: str, running: Collection[str]) -> None:
        """Record that a step has started or ended."""
        if not self._is_progress(step):
            return
        if step not in running:
            self._ends[step] += 1
        is_long = any(other.startswith(_LONG_STEPS) and self._is_progress(other) for other in running)
        self._extend(_LONG_GRACE if is_long else _GRACE)

    def record_failure(self, error: AgentError) -> None:
        """Record the error of a step. Upstream would format or mount a disk that nodeup refuses to touch."""
        if isinstance(error, RefusedError) and error.code.startswith("volume-"):
            self._write(VETO_FILE, error.code)

    def record_controller_wait(self, reason: BootstrapFailureReason, delay: timedelta) -> None:
        """Record that a request to kops-controller is repeated after `delay`."""
        if reason in _MISSING_CONTROL_PLANE:
            self._extend(_GRACE + delay)

    def record_retry(self, error: AgentError, delay: timedelta) -> None:
        """Record that the next attempt starts after `delay`."""
        if error.code in _SHARED_ERRORS:
            self._extend(_GRACE + delay)

    def _is_progress(self, step: str) -> bool:
        return self._ends[step] < (_LONG_ATTEMPTS if step.startswith(_LONG_STEPS) else 1)

    def _extend(self, grace: timedelta) -> None:
        now = self._clock.monotonic()
        if grace == self._grace and now - self._written_at < _POLL_SECONDS:
            return
        self._grace = grace
        self._written_at = now
        self._write(GRACE_FILE, f"{grace.total_seconds():.0f}")

    def _write(self, path: str, line: str) -> None:
        try:
            self._host.write(path, f"{line}\n".encode())
        except AgentError as error:
            log.warning("cannot postpone the handover to upstream's nodeup: %s", error)
