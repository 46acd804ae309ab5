"""The error of a command that follows the change of a file."""

from __future__ import annotations

from agents.errors import TransientError


class FollowUpError(TransientError):
    """A file is in place, but one of its `on_change` commands has failed.

    Upstream goes ahead, because its second attempt finds the file unchanged and skips the commands.
    """
