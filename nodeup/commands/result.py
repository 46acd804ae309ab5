"""Print the result of a run, for the `apply` and `render` subcommands."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from agents.cli.options import get_common_options
from nodeup.commands._internal.changes_output import print_changes

if TYPE_CHECKING:
    from nodeup.engine.converge import ConvergeResult


def show_result(arguments: argparse.Namespace, result: ConvergeResult, left_out: tuple[str, ...] = ()) -> None:
    """Print the changes that were made. As in upstream, the last line is "success"."""
    print_changes(get_common_options(arguments), result, left_out)
