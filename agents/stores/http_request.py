"""Send direct HTTP requests to an object store, and retry those that the service has throttled.

S3 asks for a retry with an error code. Source: botocore's S3 model (`PutObject`, and the list of error codes) and
`botocore/retries/standard.py`.

Google Cloud Storage allows about one change per second to an object and responds to faster ones with HTTP 429. The
retries of obstore end sooner than that, and do not cover conditional writes.
"""

from __future__ import annotations

import random
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from datetime import timedelta
from itertools import takewhile

from agents.errors import AccessError, AgentError, SpecError, TransientError
from agents.net.http import WholeResponse, exchange, make_connection_error
from agents.net.proxies import ProxySettings
from agents.stores.client_options import CONNECT_TIMEOUT
from agents.stores.protocol import REQUEST_TIMEOUT, ThrottledError
from agents.waiting import retry

#: The first two come with status 409, RequestTimeout with 400, and SlowDown with 503.
RETRYABLE_CODE = re.compile(r"<Code>(ConditionalRequestConflict|OperationAborted|RequestTimeout|SlowDown)</Code>")
#: The delays start like obstore's. They are short, because a write of the leader lock uses up its lease while it waits.
_DELAYS_SECONDS = (0.1, 0.2, 0.4, 0.8)

#: Enough for all managers and a command to write the same object at once. The caller handles longer throttling.
_MAX_RETRIES = 5


def send_store_request(  # noqa: PLR0913 - the parts of one request
    method: str,
    url: str,
    *,
    headers: Mapping[str, str],
    proxies: ProxySettings,
    needs: str,
    timeout: timedelta = REQUEST_TIMEOUT,
    body: bytes = b"",
    ca_bundle: str = "",
    accepted: Collection[int] = (),
) -> WholeResponse:
    """Send an authenticated request and return the response if it is successful or its status is in `accepted`.

    Raises:
        AccessError: If the request is denied. The hint names the permission that the caller passed as `needs`.
        TransientError: If the request fails for a reason that may be temporary.
        SpecError: If the service returns any other error.
    """
    shown_url = re.sub(r"(?<=[?&]sig=)[^&]*", "REDACTED", url)  # The signature in an Azure SAS token is a secret.
    try:
        response = exchange(
            method,
            url,
            headers=headers,
            body=body,
            proxies=proxies,
            connect_timeout=min(CONNECT_TIMEOUT, timeout),
            read_timeout=timeout,
            ca_bundle=ca_bundle,
        )
    except (OSError, ValueError) as error:
        raise make_connection_error(shown_url, error, code="store-transient") from error
    # A copy and a bulk deletion can report an error with the status 200.
    if (method != "GET" or not response.ok) and (
        code := RETRYABLE_CODE.search(response.content.decode(errors="replace"))
    ):
        raise RetryableError(f"{shown_url}: {response.status_code} {code[1]}")
    if response.ok or response.status_code in accepted:
        return response
    # S3 fails a small share of requests with InternalError, and expects a retry. A write may have taken effect.
    if method == "GET" and response.status_code == 500:
        raise RetryableError(f"{shown_url}: {response.status_code} {response.reason}")
    raise make_response_error(shown_url, response, needs=needs)


def make_response_error(url: str, response: WholeResponse, *, needs: str) -> AgentError:
    """Return the error that `send_store_request` raises for a failed request."""
    message = f"{url}: {response.status_code} {response.reason}"
    if response.status_code in {401, 403}:
        return AccessError(message, code="store-access", hint=f"grant {needs} to the identity that accesses the store")
    is_transient = response.status_code == 429 or (response.status_code >= 500 and response.status_code != 501)
    return (TransientError if is_transient else SpecError)(
        message, code="store-transient" if is_transient else "store-unusable"
    )


class RetryableError(TransientError):
    """The service has responded with a `RETRYABLE_CODE`, or has failed a read with an internal error."""

    code = "store-transient"


def retry_if_requested[Result](
    send: Callable[[], Result], *, within: timedelta, is_final: Callable[[RetryableError], bool] = lambda _: False
) -> Result:
    """Send a request, and repeat it after a RetryableError. No retry starts after `within`."""
    return retry(send, on=RetryableError, delays=_jitter_within(_DELAYS_SECONDS, within), is_final=is_final)


def retry_if_throttled[Result](send: Callable[[], Result], *, within: timedelta) -> Result:
    """Send a request, and repeat it after a little over a second if it is throttled. No retry starts after `within`."""
    return retry(send, on=ThrottledError, delays=_jitter_within([1.0] * _MAX_RETRIES, within))


def _jitter_within(delays_seconds: Iterable[float], within: timedelta) -> Iterator[timedelta]:
    """Return the delays, each up to a quarter longer, for as long as they end within `within` from now."""
    deadline = time.monotonic() + within.total_seconds()
    delays = (timedelta(seconds=delay * random.uniform(1.0, 1.25)) for delay in delays_seconds)  # noqa: S311 - jitter
    return takewhile(lambda delay: time.monotonic() + delay.total_seconds() < deadline, delays)
