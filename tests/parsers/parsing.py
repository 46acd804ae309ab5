"""Run a parser on any input."""

from __future__ import annotations

from agents.errors import AgentError, InvariantError
from tests.parsers.table import ParserCase


def try_parse(parser: ParserCase, content: bytes) -> None:
    """Parse `content`, tolerating only an `AgentError` that has a message and is not an `InvariantError`."""
    try:
        parser.read(content)
    except InvariantError:
        raise
    except AgentError as error:
        if not str(error).strip():
            raise AssertionError("the error has an empty message") from error
