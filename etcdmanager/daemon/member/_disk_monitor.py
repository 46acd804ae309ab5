"""Read the local etcd's disk metrics periodically, and put the recent latency into the member's description."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable
from contextlib import closing
from urllib.parse import urlsplit

from agents.clock import Clock
from agents.errors import AgentError
from agents.net.http import HTTPConnection, HTTPException, HTTPSConnection
from agents.net.tls import create_client_context, load_client_certificate
from agents.service.ticks import sleep_until_tick
from etcdmanager.daemon.member._disk_speed import SAMPLE_INTERVAL, judge_disk
from etcdmanager.daemon.member.describe import MemberDescriber
from etcdmanager.etcd._latency_window import LatencyWindow, parse_reading
from etcdmanager.etcd.client import ClientTls

log = logging.getLogger(__name__)

_TIMEOUT_SECONDS = 3.0
_MAX_RESPONSE_BYTES = 8 << 20


class DiskMonitor:
    """A loop that keeps `describer.disk_latency` current. `tls` returns the client's credentials, if etcd uses TLS."""

    def __init__(self, describer: MemberDescriber, clock: Clock, *, tls: Callable[[], ClientTls | None]) -> None:
        self._describer = describer
        self._clock = clock
        self._tls = tls
        self._window = LatencyWindow()
        self._context: tuple[ClientTls, ssl.SSLContext] | None = None
        self._was_slow = False

    async def run(self) -> None:
        """Sample until canceled."""
        while True:
            await sleep_until_tick(SAMPLE_INTERVAL)
            at = self._clock.monotonic()
            try:
                await self._sample(at)
            except (AgentError, OSError, HTTPException) as error:
                log.debug("cannot read etcd's metrics: %s", error)
            self._describer.disk_latency = judge_disk(self._window, at)
            self._log_change()

    async def _sample(self, at: float) -> None:
        if (address := await self._describer.find_client_address()) is None:
            return
        context = self._get_context() if address.url.startswith("https:") else None
        exposition = await asyncio.to_thread(_fetch_metrics, urlsplit(address.url).netloc, context)
        self._window = self._window.add(parse_reading(exposition, at=at, now=self._clock.now()))

    def _get_context(self) -> ssl.SSLContext | None:
        if (tls := self._tls()) is None:
            return None
        if self._context is None or self._context[0] != tls:
            context = create_client_context(tls.ca_pem)
            # The request goes to this machine's IP address, but a member's certificate holds its name.
            context.check_hostname = False
            load_client_certificate(context, tls.certificate_pem, tls.key)
            self._context = (tls, context)
        return self._context[1]

    def _log_change(self) -> None:
        slow = [latency for latency in self._describer.disk_latency if latency.is_slow]
        if slow and not self._was_slow:
            log.warning("etcd's disk is slow: %s", "; ".join(latency.describe() for latency in slow))
        elif self._was_slow and not slow:
            log.info("etcd's disk is no longer reported as slow")
        self._was_slow = bool(slow)


def _fetch_metrics(endpoint: str, context: ssl.SSLContext | None) -> str:
    """Request the metrics from etcd's client port. `fetch_local_url` would keep urllib in the manager's memory."""
    if context is None:
        connection = HTTPConnection(endpoint, timeout=_TIMEOUT_SECONDS)
    else:
        connection = HTTPSConnection(endpoint, timeout=_TIMEOUT_SECONDS, context=context)
    with closing(connection):
        connection.request("GET", "/metrics")
        with connection.getresponse() as response:
            if response.status != 200:
                raise HTTPException(f"{endpoint} responded with status {response.status}")
            return response.read(_MAX_RESPONSE_BYTES).decode(errors="replace")
