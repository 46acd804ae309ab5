"""The exception hierarchy of all agents, organized by who must act on an error.

    AgentError
    ├── SpecError            the operator must fix invalid input or configuration
    ├── TransientError       no action: the failure may be temporary, so retry
    ├── RefusedError         an operator must decide, because proceeding could lose data
    ├── NotFoundError        the caller named something that does not exist
    ├── VerificationError    the data is corrupt or not authentic and must not be used
    ├── ConflictError        no action: another writer changed the object first, so read it again
    ├── BusyError            no action: another process is doing the work, so wait
    ├── DeadlineError        no action: a wait timed out
    ├── AccessError          the operator must fix credentials or permissions
    └── InvariantError       the developers must fix a bug

This module defines what each error means. `agents.exit_codes` maps errors to process exit codes.
"""

from __future__ import annotations

from collections.abc import Callable


class AgentError(Exception):
    """Base class for expected errors. The message states what was expected, what was found and what to do.

    `code` is a stable, machine-readable identifier (`store-conflict`, `S2-unverified-backup`). `hint` is the next step
    to try, as a sentence or a command. It is "" if the message already includes the next step.
    """

    code = "error"

    def __init__(self, message: str, *, code: str | None = None, hint: str = "") -> None:
        super().__init__(message)
        if code is not None:
            self.code = code
        self.hint = hint


class SpecError(AgentError):
    """The configuration, the command line or an operator-owned file is invalid.

    This error is raised during decoding and planning. It is never retried, because the same input gives the same error.
    An input that cannot be fetched raises TransientError, AccessError or NotFoundError instead.
    """

    code = "spec"


class TransientError(AgentError):
    """A temporary failure, such as an unreachable peer or an HTTP 503 response.

    The enclosing control loop decides whether and when to retry. Lower-level code does not retry.
    """

    code = "transient"


class RefusedError(AgentError):
    """An operation was refused for safety, and only an operator may override the refusal.

    This error is raised if proceeding could lose data, for example if no member holds a copy, a disk is not blank or a
    backup is not verified. It is not retried. The code identifies the safety rule, and the hint names the flag that
    overrides the rule, if there is one. A peer that is only unreachable raises TransientError instead.
    """

    code = "refused"


class NotFoundError(AgentError):
    """The requested store object, backup, member or file does not exist."""

    code = "not-found"


class VerificationError(AgentError):
    """Data failed a hash, signature or structure check."""

    code = "verification"


class ConflictError(AgentError):
    """A conditional write failed because the object already exists or has changed since it was read."""

    code = "conflict"


class BusyError(AgentError):
    """Another process holds the lock or is doing the same work. The message names the process and its start time."""

    code = "busy"


class DeadlineError(AgentError):
    """A wait timed out. The message states what was awaited and for how long."""

    code = "deadline"


class AccessError(AgentError):
    """The service was reachable, but authentication failed or permission was denied."""

    code = "access"


class InvariantError(AgentError):
    """An internal invariant was violated, which indicates a bug. The message has the details for a bug report."""

    code = "invariant"


def none_on_error[Value](error: type[Exception], get: Callable[[], Value]) -> Value | None:
    """Return the result of `get()`, or None if it raises an exception of type `error`."""
    try:
        return get()
    except error:
        return None


def capture_error[Value](get: Callable[[], Value]) -> Value | AgentError:
    """Return the result of `get()`, or the AgentError that it raises."""
    try:
        return get()
    except AgentError as error:
        return error
