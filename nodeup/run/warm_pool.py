"""Start nodeup's unit once an instance leaves its AWS warm pool."""

from __future__ import annotations

import logging
from datetime import timedelta

from agents.clock import Clock
from agents.clouds.protocol import Metadata
from agents.errors import AgentError
from agents.host.protocol import Host
from nodeup.resources.systemctl import systemctl

log = logging.getLogger(__name__)

_POLL_INTERVAL = timedelta(seconds=2)


def apply_when_in_service(metadata: Metadata, host: Host, clock: Clock, *, unit: str) -> None:
    """Wait until the instance is no longer in a warm pool, which can take weeks, and then queue a start of the unit."""
    while _is_still_warm(metadata):
        clock.sleep(_POLL_INTERVAL)
    log.info("the instance has left its warm pool; starting %s", unit)
    systemctl(host, "start", "--no-block", unit)


def _is_still_warm(metadata: Metadata) -> bool:
    try:
        return (metadata.get("autoscaling/target-lifecycle-state") or "").startswith("Warmed:")
    except AgentError as error:
        # The network is down for a moment after hibernation.
        log.warning("cannot read the instance's lifecycle state: %s", error)
        return True
