"""Wait until the cluster has applied the addons whose pods a rollout must replace.

The control plane applies addons about once a minute, so a plan right after `kops update cluster` could miss them.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from datetime import timedelta
from functools import cache

from agents.clock import Clock
from agents.kube.api import KubeApi
from agents.values.names import format_names
from agents.waiting import delays_within, poll
from nodeup.cluster.rollout.client._metal.addons import CHANNEL, compare_addons
from nodeup.cluster.rollout.client._state_store.documents import read_object
from nodeup.spec.section import Section

log = logging.getLogger(__name__)

_TIMEOUT = timedelta(seconds=90)
_POLL_INTERVAL = timedelta(seconds=2)
_ENROLLED_COPY = "file:///etc/kubernetes/kops/"


def wait_for_addons(api: KubeApi, clock: Clock, source: str, environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return the addons that are still not applied after the timeout. `source` is the cluster's directory."""
    channel = read_object(f"{source}/{CHANNEL}", environment)
    addons = channel.section("spec").sections("addons")
    if not (relevant := {addon.text("name") for addon in addons if addon.text("needsRollingUpdate")}):
        return ()

    def list_pending() -> tuple[str, ...]:
        state = compare_addons(channel, Section("", api.get("/api/v1/namespaces/kube-system")))
        # An enrolled machine applies its own copy of the addons, which only a rollout replaces.
        follows_store = any(not url.startswith(_ENROLLED_COPY) for url in state.sources)
        return tuple(sorted(state.pending & relevant)) if follows_store else ()

    @cache
    def warn_once(pending: tuple[str, ...]) -> None:
        log.warning("waiting for the control plane to apply addon %s", format_names(pending))

    return poll(
        list_pending,
        until=lambda pending: not pending,
        delays=delays_within(clock, _TIMEOUT, _POLL_INTERVAL),
        sleep=clock.sleep,
        on_wait=warn_once,
    )
