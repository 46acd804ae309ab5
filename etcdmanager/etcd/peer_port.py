"""Probe whether an etcd process is listening at a peer URL, to confirm that a member is really gone.

The probe only performs a TLS handshake. It does not use the raft protocol.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from contextlib import suppress
from datetime import timedelta
from urllib.parse import urlsplit

from agents.net.tls import create_client_context

log = logging.getLogger(__name__)


async def probe_etcd_peer(url: str, *, trusted: bytes, deadline: timedelta) -> str:
    """Return `url` if an etcd with a certificate from the cluster's CA is listening there, otherwise "".

    A connection that is accepted but never served counts as a listener, because a paused process keeps its sockets
    open. Without TLS (`http://`), any listener counts.

    Args:
        url: A peer URL with host and port.
        trusted: The PEM CA bundle for etcd peers.
        deadline: Timeout for the whole probe.
    """
    parts = urlsplit(url)
    if not parts.hostname or not parts.port:
        return ""
    writer: asyncio.StreamWriter | None = None
    try:
        async with asyncio.timeout(deadline.total_seconds()):
            _, writer = await asyncio.open_connection(parts.hostname, parts.port)
            if parts.scheme == "https":
                await writer.start_tls(_build_tls_context(trusted))
    except TimeoutError:
        return url if writer is not None else ""
    except OSError as error:
        # This includes ssl.SSLError, which means that the listener does not use TLS or has no certificate from the peer
        # CA.
        log.debug("no etcd peer of this cluster at %s: %s", url, error)
        return ""
    finally:
        if writer is not None:
            writer.close()
            with suppress(OSError, TimeoutError):
                async with asyncio.timeout(1):
                    await writer.wait_closed()
    return url


def _build_tls_context(trusted: bytes) -> ssl.SSLContext:
    """Build a TLS context that verifies the CA but not the hostname.

    A member's certificate contains the member's name, which may differ from the host in the URL.
    """
    context = create_client_context(trusted)
    context.check_hostname = False
    return context
