"""The argument parser of every command, with its rules for option order, conventions, `help` and `--version`."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Callable, Collection, Sequence
from itertools import takewhile
from typing import TYPE_CHECKING, Any, NoReturn

from agents.cli.conventions import (
    did_you_mean,
    explain_missing_option,
    get_reserved_output_options,
    has_dry_run,
    normalize_options,
    require_dry_run_support,
)
from agents.cli.help import build_help_text
from agents.errors import SpecError
from agents.user_input.home import expand_home

if TYPE_CHECKING:
    from _typeshed import SupportsWrite

#: Builds a program's parser with the arguments of the given subcommand, or of no subcommand for "".
ParserFactory = Callable[[str], argparse.ArgumentParser]

_CLUSTER_OPTIONS = frozenset({"--name", "--state"})
#: Metavars that identify an argument whose value may be a path.
_PATH_METAVARS = ("FILE", "DIR", "PATH", "URL", "FILE|URL", "KEY")
#: Metavars that identify an option whose value is a time or a revision.
_TIME_OR_REVISION_METAVARS = frozenset({"TIME", "REVISION"})
#: Matches times and revisions that the shell splits into several arguments if they are pasted without quotes: "1 000
#: 416", "2m3s ago" and "2026-08-22 02:47:30 +0000 UTC".
_UNQUOTED_TIME_OR_REVISION = re.compile(
    r"\d{1,3}( \d{3})+|\S+( [a-z]+)? ago|\d{4}-\d\d-\d\d [\d:.]+Z?( ?\+[\d:]+)?( UTC)?"
)


class Parser(argparse.ArgumentParser):
    """An ArgumentParser that raises SpecError for usage errors.

    Usage errors are therefore reported like all other errors (exit code 3, and as JSON with --json).

    Positional arguments and options may appear in any order (`restore-backup main --plan latest`), even if argparse
    would require the positional arguments to be adjacent. Options cannot be abbreviated, so that `--y` never turns into
    the `--yes` of a destructive subcommand when an option is added or renamed. The value of an option with the metavar
    DURATION is validated during parsing, before the subcommand starts.

    The parser also accepts the spellings in `agents.cli.conventions`, such as `-o json` and `--dry-run`.
    """

    #: If True, unrecognized arguments are returned to the caller instead of causing a usage error.
    leaves_unknown = False

    def __init__(self, **options: Any) -> None:
        # argparse would color its text on a terminal, even for completion scripts, manual pages and --no-color.
        options.update(allow_abbrev=False, color=False)
        super().__init__(**options)

    def _parse_known_args(
        self,
        arg_strings: list[str],
        namespace: argparse.Namespace,
        intermixed: bool,  # noqa: FBT001 - as in argparse
    ) -> tuple[argparse.Namespace, list[str]]:
        """Parse the arguments according to the conventions."""
        if any(action.nargs == argparse.PARSER and action.required for action in self._actions):
            # The subcommand's parser knows which conventions apply.
            return self._parse_in_any_order(arg_strings, namespace, intermixed=intermixed)
        line = normalize_options(arg_strings, reserved=get_reserved_output_options(self))
        if not has_dry_run(line):
            return self._parse_in_any_order(line, namespace, intermixed=intermixed)
        require_dry_run_support(self, line)
        parsed, unknown = self._parse_in_any_order(line, namespace, intermixed=intermixed)
        vars(parsed).update(dry_run=True, plan=True, yes=False)
        return parsed, unknown

    def _parse_in_any_order(
        self, arg_strings: list[str], namespace: argparse.Namespace, *, intermixed: bool
    ) -> tuple[argparse.Namespace, list[str]]:
        """Parse the arguments after moving the positional ones to the front."""
        has_subcommands = any(action.nargs in {argparse.PARSER, argparse.REMAINDER} for action in self._actions)
        if has_subcommands:
            line = self._move_cluster_options_behind_subcommand(arg_strings)
        else:
            line = arg_strings if "--" in arg_strings else self._move_positionals_first(arg_strings)
        parsed, unknown = super()._parse_known_args(line, namespace, intermixed=intermixed)
        if unknown and not has_subcommands and not self.leaves_unknown:
            self._reject_unknown_arguments([word for word in arg_strings if word in unknown] or unknown)
        return parsed, unknown

    def _move_cluster_options_behind_subcommand(self, line: Sequence[str]) -> list[str]:
        """Pass --name and --state on to the subcommand if they precede it, because kops accepts them anywhere."""
        kept: list[str] = []
        moved: list[str] = []
        remaining = list(line)
        while remaining and remaining[0].startswith("-"):
            argument = remaining.pop(0)
            option, has_value, _ = argument.partition("=")
            if option not in _CLUSTER_OPTIONS or option in self._option_string_actions:
                kept.append(argument)
            else:
                moved.append(argument if has_value or not remaining else f"{option}={remaining.pop(0)}")
        return [*kept, *remaining[:1], *moved, *remaining[1:]]

    def _reject_unknown_arguments(self, unknown: Sequence[str]) -> NoReturn:
        """Raise a SpecError for unrecognized arguments.

        The subparser raises the error itself, because the parent parser would refer the user to the top-level help.
        """
        first = next((word for word in unknown if word.startswith("-")), unknown[0])
        option = first.partition("=")[0]
        known = self._option_string_actions
        advice = explain_missing_option(option, known) or did_you_mean(option, known)
        self.error(f"unrecognized arguments: {' '.join(unknown)}{advice}")

    def _move_positionals_first(self, line: Sequence[str]) -> list[str]:
        """Reorder the arguments so that positional arguments come first, followed by the options and their values."""
        positionals: list[str] = []
        options: list[str] = []
        remaining = list(line)
        while remaining:
            argument = remaining.pop(0)
            if argument == "-" or not argument.startswith("-"):
                positionals.append(argument)
                continue
            option, has_value, value = argument.partition("=")
            action = self._option_string_actions.get(option)
            is_time_or_revision = action is not None and not _TIME_OR_REVISION_METAVARS.isdisjoint(
                str(action.metavar).split("|")
            )
            if is_time_or_revision and (has_value or (remaining and not remaining[0].startswith("-"))):
                point, remaining = _join_time_or_revision([value, *remaining] if has_value else remaining)
                options.append(f"{option}={point}")
            elif (
                action is None
                or has_value
                or action.nargs == 0
                or not remaining
                or (action.nargs == "?" and remaining[0].startswith("-"))
            ):
                options.append(argument)
            elif action.metavar == "NAME" and remaining[0].partition("=")[0] not in self._option_string_actions:
                # Join the option and its value with "=", because generated values such as cluster tokens may begin with
                # a dash.
                options.append(f"{option}={remaining.pop(0)}")
            else:
                options += [argument, remaining.pop(0)]
        return [*positionals, *options]

    def _get_value(self, action: argparse.Action, arg_string: str) -> object:
        """Convert an argument's value, after expanding `~` in a path. The shell does not expand `--flag=~/x`."""
        is_path = action.metavar in _PATH_METAVARS and isinstance(arg_string, str)
        return super()._get_value(action, expand_home(arg_string) if is_path else arg_string)

    def _check_value(self, action: argparse.Action, value: object) -> None:
        """Validate an argument's value, and name the option in the error.

        argparse validates only `choices`, and its error for an unknown subcommand would list all subcommands.
        """
        if action.nargs == argparse.PARSER and value not in (action.choices or ()):
            self.error(f"unknown command {value!r} for {self.prog}{did_you_mean(str(value), action.choices or ())}")
        super()._check_value(action, value)
        # If the option's value is optional, the next argument may be a positional argument, so it is not validated.
        if action.metavar == "DURATION" and action.nargs != "?" and value:
            from agents.user_input.retention import parse_retention
            from agents.values.durations import parse_human_duration

            option = action.option_strings[-1]
            is_retention = option.endswith(("retention", "--hourly", "--daily"))
            (parse_retention if is_retention else parse_human_duration)(str(value), where=option)

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:  # noqa: ARG002
        """Return the text that `--help` prints."""
        return build_help_text(self)

    def error(self, message: str) -> NoReturn:
        """Raise a SpecError with a hint that points to this command's help."""
        raise SpecError(message, code="usage", hint=f"see `{self.prog} --help`")

    def _print_message(self, message: str, file: SupportsWrite[str] | None = None) -> None:
        """Print help or version text, and propagate write errors, which argparse suppresses."""
        if message:
            (file or sys.stderr).write(message)
            sys.stdout.flush()


def rewrite_help_command(argv: Sequence[str]) -> Sequence[str]:
    """Rewrite `help [COMMAND]` and `COMMAND help` to `[COMMAND] --help`. Leave other command lines unchanged."""
    words = [word for word in argv if not word.startswith("-")]
    if words == ["help"] and "--all" in argv:
        return argv
    if words[:1] == ["help"]:
        at = argv.index("help")
        command = takewhile(lambda word: word != "help" and not word.startswith("-"), argv[at + 1 :])
        return [*command, "--help"] if _is_command_position(argv, at) else argv
    return [argv[0], "--help"] if len(words) == len(argv) == 2 and words[1] == "help" else argv


def add_version_option(parser: argparse.ArgumentParser, says: str) -> None:
    """Add --version, which prints a prefix and the version. `says` is the prefix, such as "protokube version"."""
    parser.add_argument("--version", action=_VersionAction, nargs=0, const=says, help="print the version and exit")


def build_full_parser(build: ParserFactory, *, only: Collection[str] | None = None) -> argparse.ArgumentParser:
    """Return a parser with the arguments of all subcommands, or those in `only`. This imports their modules."""
    parser = build("")
    subcommands = get_subcommand_parsers(parser)
    for name in subcommands:
        if only is None or name in only:
            subcommands[name] = get_subcommand_parsers(build(name))[name]
    return parser


def get_subcommand_parsers(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    """Return the parser's own mapping from subcommand names to their parsers, or {} if it has no subcommands."""
    actions = parser._actions  # noqa: SLF001 - argparse has no public API for this
    return next((action.choices for action in actions if isinstance(action, argparse._SubParsersAction)), {})  # noqa: SLF001


def read_version() -> str:
    """Return the version that `--version` and `version` print."""
    from agents.project_version import get_project_version

    return get_project_version() or "unknown"


def _join_time_or_revision(words: Sequence[str]) -> tuple[str, list[str]]:
    """Join the leading arguments that form one time or revision, and return that value and the remaining arguments."""
    from agents.values.printed_times import is_printed_time

    for count in range(len(words), 1, -1):
        text = " ".join(words[:count])
        if _UNQUOTED_TIME_OR_REVISION.fullmatch(text) or is_printed_time(text):
            return text, list(words[count:])
    return words[0], list(words[1:])


def _is_command_position(argv: Sequence[str], at: int) -> bool:
    """Return True if the argument at index `at` cannot be the value of the preceding option."""
    return (
        at == 0
        or "=" in argv[at - 1]
        or argv[at - 1] in {"--json", "-v", "--verbose", "-q", "--quiet", "--no-color", "--log-json"}
    )


class _VersionAction(argparse.Action):
    """A --version action that looks up the version lazily.

    argparse's built-in action needs the version when the parser is built, which would add 30 ms to every command.
    """

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        sys.stdout.write(f"{self.const} {read_version()}\n")
        parser.exit()
