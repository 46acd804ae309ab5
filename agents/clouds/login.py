"""Shared parts of a user's cloud login: its error, the programs that print credentials, and their renewal."""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta

from agents.errors import AccessError, AgentError

log = logging.getLogger(__name__)


#: The error code for a login that is missing or has expired.
LOGIN_REQUIRED = "cloud-login"
#: The same as the Go SDK's limit for a credential_process. It leaves time to type a one-time code.
_PROGRAM_TIMEOUT = timedelta(minutes=1)
#: obstore starts to request new credentials this long before they expire.
_RENEW_BEFORE = timedelta(minutes=5)
#: A failure is reused for this long, so that concurrent requests do not each run a program or prompt the user.
_RETRY_AFTER = timedelta(seconds=5)


def make_login_error(problem: str, fix: str) -> AccessError:
    """Return an error with its fix in the message, because obstore passes on only the text of an exception."""
    return AccessError(f"{problem}; {fix}", code=LOGIN_REQUIRED)


def run_credential_program(
    command: Sequence[str], environment: Mapping[str, str], *, name: str, fix: str, is_interactive: bool = False
) -> str:
    """Return the output of a program that prints credentials. An interactive one can prompt on stdin and stderr.

    Raises:
        AccessError: If the program fails. The message calls the program `name`, and ends with `fix`.
    """
    import subprocess

    if is_interactive and sys.stderr.isatty():
        sys.stderr.buffer.flush()  # Using the buffer hides the progress line, which would overwrite a prompt.
    try:
        result = subprocess.run(
            command,
            env=environment,
            stdin=None if is_interactive else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=None if is_interactive else subprocess.PIPE,
            text=True,
            errors="replace",
            timeout=_PROGRAM_TIMEOUT.total_seconds(),
            check=False,
        )
    except OSError as error:
        raise make_login_error(f"cannot run {name}: {error.strerror}", fix) from None
    except subprocess.TimeoutExpired:
        raise make_login_error(f"{name} timed out after {_PROGRAM_TIMEOUT.seconds}s", fix) from None
    if result.returncode != 0:
        cause = (result.stderr or "").strip().partition("\n")[0] or f"exit code {result.returncode}"
        raise make_login_error(f"{name} failed ({cause})", fix)
    return result.stdout


class RenewedCredential[Value]:
    """A credential that all threads share, and that is fetched again shortly before it expires."""

    def __init__(
        self,
        fetch: Callable[[], tuple[Value, datetime | None]],
        *,
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        """`fetch` returns the credential and its expiry, which is None if it never expires."""
        self._fetch = fetch
        self._now = now
        self._lock = threading.Lock()
        self._result: Value | AgentError = AgentError("the credential has not been fetched")
        self._expires = self._fetch_at = datetime.min.replace(tzinfo=UTC)

    def get(self) -> Value:
        """Return the credential. If its renewal fails, the previous one is used until it expires."""
        with self._lock:
            if self._now() >= self._fetch_at:
                self._renew()
            if isinstance(self._result, AgentError):
                raise self._result
            return self._result

    def _renew(self) -> None:
        try:
            self._result, expires = self._fetch()
        except AgentError as error:
            now = self._now()
            if now < self._expires:
                log.debug("cannot renew the credentials, which are still valid: %s", error)
                self._fetch_at = min(now + (self._expires - now) / 2 + _RETRY_AFTER, self._expires)
            else:
                self._result = error
                self._fetch_at = now + _RETRY_AFTER
            return
        self._expires = expires or datetime.max.replace(tzinfo=UTC)
        self._fetch_at = self._expires - min(_RENEW_BEFORE, (self._expires - self._now()) / 2)
