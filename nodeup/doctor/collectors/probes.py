"""Probe servers and run commands for the collectors, each with a timeout. Each server probe has its own thread."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from email.utils import parsedate_to_datetime

from agents.diagnostics.diagnosis import Observed, Unknown, try_observe, value_or_none
from agents.errors import TransientError, none_on_error
from agents.host.protocol import Host
from agents.net.http import HttpClient, StatusError
from agents.net.proxies import ProxySettings
from agents.net.tls import create_unverified_context
from nodeup.bootstrap.client import resolve_addresses
from nodeup.doctor.view import ResolvedName

#: Timeout for one request. The whole doctor run should take less than 15 s.
PROBE_TIMEOUT_SECONDS = 4.0
#: Timeout for a check that needs several requests, such as reading a store after fetching its credentials.
LONG_PROBE_TIMEOUT_SECONDS = 10.0

#: Timeout for a command. A command takes longer only if the machine is broken, such as df on an unreachable NFS server.
COMMAND_TIMEOUT = timedelta(seconds=5)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerProbeTarget:
    """A server to probe."""

    purpose: str
    url: str
    #: Whether to use the environment's proxy, which is needed for servers outside the cluster's network.
    through_proxy: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerProbeResult:
    """The result of probing a server. Any HTTP response counts as reachable, even a 403."""

    server: ServerProbeTarget
    problem: str = ""
    #: The time in the response's Date header, and the local time halfway through the request. Each is None if it is not
    #: available.
    date: datetime | None = None
    asked: datetime | None = None


def call_with_timeout[Value](seconds: float, look: Callable[[], Value]) -> Observed[Value]:
    """Call a function (`look`) with a timeout, and return its result, or `Unknown` if it fails or times out.

    The call runs in a daemon thread, so a hung call does not keep the process from exiting.
    """
    return map_in_parallel([look], lambda call: call(), seconds)[0]


def map_in_parallel[Item, Value](
    questions: Iterable[Item], ask: Callable[[Item], Value], seconds: float
) -> tuple[Observed[Value], ...]:
    """Call a function (`ask`) on all items in parallel with one shared timeout, and return the results in order.

    The result is `Unknown` for a call that fails or times out.
    """
    items = list(questions)
    results: list[Observed[Value]] = [Unknown(f"timed out after {seconds:.0f} s")] * len(items)

    def run_one(index: int) -> None:
        results[index] = try_observe(lambda: ask(items[index]))

    threads = [
        threading.Thread(target=run_one, args=(index,), daemon=True, name="doctor") for index in range(len(items))
    ]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + seconds
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return tuple(results)


def probe_servers(servers: Sequence[ServerProbeTarget], now: Callable[[], datetime]) -> tuple[ServerProbeResult, ...]:
    """Probe all servers in parallel. A timeout is recorded as a problem in that server's result, not raised."""
    results = map_in_parallel(servers, lambda server: _probe_server(server, now), 2 * PROBE_TIMEOUT_SECONDS)
    return tuple(
        ServerProbeResult(server=server, problem=result.reason) if isinstance(result, Unknown) else result
        for server, result in zip(servers, results, strict=True)
    )


def resolve_names(names: Sequence[str]) -> tuple[ResolvedName, ...]:
    """Resolve names in parallel. A name that fails to resolve or times out has no addresses."""
    results = map_in_parallel(names, lambda name: resolve_addresses(name, 0), PROBE_TIMEOUT_SECONDS)
    return tuple(
        ResolvedName(name=name, addresses=value_or_none(result) or ())
        for name, result in zip(names, results, strict=True)
    )


def read_command_output(host: Host, argv: Sequence[str], *, may_fail: bool = False) -> str:
    """Run a command and return its stdout. Raise TransientError if it fails, unless `may_fail` is set."""
    result = host.run(argv, timeout=COMMAND_TIMEOUT)
    if not result.ok and not may_fail:
        raise TransientError(
            f"`{' '.join(argv)}` exited with {result.exit_code}: {(result.stderr or result.stdout).strip()[:160]}"
        )
    return result.stdout


def _probe_server(server: ServerProbeTarget, now: Callable[[], datetime]) -> ServerProbeResult:
    """Send a GET request to one server.

    The certificate is not verified, because the probe checks only reachability and the server's clock.
    """
    proxies = ProxySettings.from_environment(os.environ if server.through_proxy else {})
    client = HttpClient(timeout_seconds=PROBE_TIMEOUT_SECONDS, tls=create_unverified_context(), proxies=proxies)
    started = now()
    try:
        with client.open(server.url) as response:
            date = response.headers.get("Date")
    except StatusError as error:
        date = error.headers.get("Date")
    except (OSError, ValueError) as error:
        return ServerProbeResult(server=server, problem=str(error))
    return ServerProbeResult(server=server, date=_parse_date_header(date), asked=started + (now() - started) / 2)


def _parse_date_header(text: str | None) -> datetime | None:
    parsed = none_on_error(ValueError, lambda: parsedate_to_datetime(text or ""))
    return parsed if parsed is not None and parsed.tzinfo is not None else None
