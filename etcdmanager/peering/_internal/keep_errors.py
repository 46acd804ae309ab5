"""Classify the failures of a KeepLatest call."""

from __future__ import annotations

import grpc
import grpc.aio

from agents import errors
from etcdmanager.peering._internal.kept import TIMEOUT_CODE, NoResultError
from etcdmanager.peering._internal.metadata import get_text_metadata
from etcdmanager.peering.errors import CODE_KEY, UNIMPLEMENTED


def classify_keep_error(error: errors.AgentError) -> errors.AgentError:
    """Distinguish the ways in which a KeepLatest call ends without an error that the member has reported."""
    cause = error.__cause__
    if isinstance(cause, grpc.aio.AioRpcError):
        if CODE_KEY in get_text_metadata(cause) or error.code == UNIMPLEMENTED:
            return error
        if cause.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
            return errors.DeadlineError(str(error), code=TIMEOUT_CODE)
        # gRPC sends this status for an exception that the handler did not catch, such as MemoryError.
        if cause.code() is grpc.StatusCode.UNKNOWN:
            return errors.InvariantError(str(error))
    return NoResultError(str(error), code="connection-closed")
