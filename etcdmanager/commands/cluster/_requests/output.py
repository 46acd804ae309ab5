"""Output that the commands that wait for the leader share."""

from __future__ import annotations

import sys

from agents.cli.suggested_commands import complete_commands


def print_status(text: str) -> None:
    """Write a line to stderr, with the cluster's options added to any command that it suggests."""
    print(complete_commands(text), file=sys.stderr)
