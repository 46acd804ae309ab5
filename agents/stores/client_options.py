"""Timeouts, retries and proxy settings of the clients for object storage."""

from __future__ import annotations

from datetime import timedelta
from functools import lru_cache

from agents.net.ca_bundle import list_unbundled_certificates
from agents.net.proxies import ProxySettings
from agents.stores.protocol import REQUEST_TIMEOUT

#: obstore requires a timeout for a whole download, but this one is never meant to expire. A download fails if it
#: receives nothing for REQUEST_TIMEOUT.
DOWNLOAD_TIMEOUT = timedelta(days=365)

#: Number of obstore retries for an idempotent request, after 0.1 s, 0.2 s and 0.4 s. The calling loop handles longer
#: outages.
RETRIES = 3


#: A service in the node's region connects within milliseconds, so a delay of 5 s indicates a network problem.
CONNECT_TIMEOUT = timedelta(seconds=5)


def build_service_options(url: str, timeout: timedelta, proxies: ProxySettings) -> dict[str, object]:
    """Return obstore's client options for the service at `url`, including its proxy settings."""
    is_plain = url.startswith("http://")
    options = {
        **proxies.build_obstore_options(url),
        "allow_http": is_plain,
        "connect_timeout": min(CONNECT_TIMEOUT, timeout),
        "timeout": timeout,
        "read_timeout": min(REQUEST_TIMEOUT, timeout),
        "user_agent": "node-agents",
    }
    if not is_plain and (certificates := _join_usable_certificates(list_unbundled_certificates())):
        options["root_certificate"] = certificates
    return options


def build_retry_options(retries: int, *, within: timedelta) -> dict[str, object]:
    """Return the options for obstore's built-in retries."""
    return {
        "max_retries": retries,
        "retry_timeout": min(REQUEST_TIMEOUT, within),
        "backoff": {"init_backoff": timedelta(milliseconds=100), "max_backoff": timedelta(seconds=2), "base": 2},
    }


@lru_cache(maxsize=1)
def _join_usable_certificates(certificates: tuple[bytes, ...]) -> bytes:
    """Return a bundle of the certificates that obstore can parse. It creates no client if it is given any other."""
    if not certificates or _is_usable(b"".join(certificates)):
        return b"".join(certificates)
    return b"".join(pem for pem in certificates if _is_usable(pem))


def _is_usable(pem: bytes) -> bool:
    from obstore.exceptions import BaseError
    from obstore.store import HTTPStore

    try:
        HTTPStore("https://unused.invalid", client_options={"root_certificate": pem})  # This sends no request.
    except BaseError, ValueError:
        return False
    return True
