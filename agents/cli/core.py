"""Shared CLI framework: common options, text and JSON errors, exit codes and tables.

    def build() -> argparse.ArgumentParser:
        parser = Parser(prog="nodeup", description="…")
        subcommands = parser.add_subparsers(required=True, metavar="COMMAND")
        plan = subcommands.add_parser("plan", help="show what would change")
        add_common_options(plan)
        plan.set_defaults(run=plan_command)          # (argparse.Namespace) -> ExitCode | None
        return parser

    def main() -> int:
        return run_command(sys.argv[1:], build)

Results go to stdout, and logs and errors go to stderr. This module does not depend on any subcommand, and `--help`
imports no SDK.
"""

from __future__ import annotations

import argparse
import errno
import io
import logging
import os
import re
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from agents.cli.suggested_commands import complete_commands, complete_document
from agents.errors import AccessError, AgentError, SpecError
from agents.exit_codes import ExitCode, get_exit_code

if TYPE_CHECKING:
    from _typeshed import SupportsWrite
from agents.service.logging_setup import configure_logging

log = logging.getLogger(__name__)

API_VERSION = "node-agents/v1"
_CLUSTER_OPTIONS = frozenset({"--name", "--state"})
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
    """

    #: If True, unrecognized arguments are returned to the caller instead of causing a usage error.
    leaves_unknown = False

    @property
    def allow_abbrev(self) -> bool:
        """Always False, so that options cannot be abbreviated in this parser or its subparsers."""
        return False

    @allow_abbrev.setter
    def allow_abbrev(self, value: bool) -> None:
        """Ignore the value that argparse's constructor assigns."""

    def _parse_known_args(
        self, arg_strings: list[str], namespace: argparse.Namespace, *more: bool
    ) -> tuple[argparse.Namespace, list[str]]:
        """Parse the arguments after moving the positional ones to the front.

        `more` holds the extra parameters that newer versions of argparse pass.
        """
        has_subcommands = any(action.nargs in {argparse.PARSER, argparse.REMAINDER} for action in self._actions)
        if has_subcommands:
            line = self._move_cluster_options_behind_subcommand(arg_strings)
        else:
            line = arg_strings if "--" in arg_strings else self._move_positionals_first(arg_strings)
        parsed, unknown = super()._parse_known_args(line, namespace, *more)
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
        from agents.cli.suggestions import did_you_mean

        first = next((word for word in unknown if word.startswith("-")), unknown[0])
        self.error(
            "unrecognized arguments: "
            f"{' '.join(unknown)}{did_you_mean(first.partition('=')[0], self._option_string_actions)}"
        )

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

    def _check_value(self, action: argparse.Action, value: object) -> None:
        """Validate an argument's value, and name the option in the error.

        argparse validates only `choices`, and its error for an unknown subcommand would list all subcommands.
        """
        if action.nargs == argparse.PARSER and value not in (action.choices or ()):
            from agents.cli.suggestions import did_you_mean

            self.error(f"unknown command {value!r} for {self.prog}{did_you_mean(str(value), action.choices or ())}")
        super()._check_value(action, value)
        # If the option's value is optional, the next argument may be a positional argument, so it is not validated.
        if action.metavar == "DURATION" and action.nargs != "?" and value:
            from agents.values.durations import parse_human_duration

            parse_human_duration(str(value), where=action.option_strings[-1])

    def format_help(self) -> str:
        """Return the text that `--help` prints."""
        from agents.cli.help import build_help_text

        return build_help_text(self)

    def error(self, message: str) -> NoReturn:
        """Raise a SpecError with a hint that points to this command's help."""
        raise SpecError(message, code="usage", hint=f"see `{self.prog} --help`")

    def _print_message(self, message: str, file: SupportsWrite[str] | None = None) -> None:
        """Print help or version text, and propagate write errors, which newer versions of argparse suppress."""
        if message:
            (file or sys.stderr).write(message)
            sys.stdout.flush()


def _join_time_or_revision(words: Sequence[str]) -> tuple[str, list[str]]:
    """Join the leading arguments that form one time or revision, and return that value and the remaining arguments."""
    count = next(
        (count for count in range(len(words), 1, -1) if _UNQUOTED_TIME_OR_REVISION.fullmatch(" ".join(words[:count]))),
        1,
    )
    return " ".join(words[:count]), list(words[count:])


def rewrite_help_command(argv: Sequence[str]) -> Sequence[str]:
    """Rewrite `help [COMMAND]` and `COMMAND help` to `[COMMAND] --help`. Leave other command lines unchanged."""
    words = [word for word in argv if not word.startswith("-")]
    if words[:1] == ["help"]:
        at = argv.index("help")
        command = takewhile(lambda word: word != "help" and not word.startswith("-"), argv[at + 1 :])
        return [*command, "--help"] if _is_command_position(argv, at) else argv
    return [argv[0], "--help"] if len(words) == len(argv) == 2 and words[1] == "help" else argv


def _is_command_position(argv: Sequence[str], at: int) -> bool:
    """Return True if the argument at index `at` cannot be the value of the preceding option."""
    return (
        at == 0
        or "=" in argv[at - 1]
        or argv[at - 1] in {"--json", "-v", "--verbose", "-q", "--quiet", "--no-color", "--log-json"}
    )


def add_common_options(parser: argparse.ArgumentParser) -> None:
    """Add --json, --verbose, --quiet, --no-color and --log-json to a parser.

    The options may be added to a subparser, its parent or both, so that users can give them before or after the
    subcommand.
    """
    # SUPPRESS prevents the subparser's defaults from resetting options given before the subcommand.
    # `get_common_options` applies the defaults.
    group = parser.add_argument_group("common options")
    group.add_argument(
        "--json",
        action="store_true",
        default=argparse.SUPPRESS,
        help="print the result as one JSON document on stdout, and errors as JSON on stderr",
    )
    group.add_argument(
        "-v",
        "--verbose",
        action="count",
        default=argparse.SUPPRESS,
        help="enable debug logging; give twice to include logs from libraries",
    )
    group.add_argument(
        "-q", "--quiet", action="store_true", default=argparse.SUPPRESS, help="log warnings and errors only"
    )
    group.add_argument(
        "--no-color",
        action="store_true",
        default=argparse.SUPPRESS,
        help="disable colored output (same as setting NO_COLOR)",
    )
    group.add_argument("--log-json", action="store_true", default=argparse.SUPPRESS, help="write log lines as JSON")


def add_version_option(parser: argparse.ArgumentParser, says: str) -> None:
    """Add --version, which prints a prefix and the version. `says` is the prefix, such as "protokube version"."""
    parser.add_argument("--version", action=_VersionAction, nargs=0, const=says, help="print the version and exit")


class _VersionAction(argparse.Action):
    """A --version action that looks up the version lazily.

    argparse's built-in action needs the version when the parser is built, which would add 30 ms to every command.
    """

    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        from agents.project_version import get_project_version

        sys.stdout.write(f"{self.const} {get_project_version() or 'unknown'}\n")
        parser.exit()


@dataclass(frozen=True, slots=True, kw_only=True)
class CommonOptions:
    """Parsed values of the options that all commands accept."""

    json: bool
    #: Verbosity level for `configure_logging`: -1 for --quiet, otherwise the number of -v flags.
    verbosity: int
    color: bool
    log_json: bool


def get_common_options(arguments: argparse.Namespace) -> CommonOptions:
    """Return the common options with defaults applied. Color is enabled only if stdout is a terminal that allows it."""
    given = vars(arguments)
    plain = bool(given.get("no_color") or os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb")
    return CommonOptions(
        json=bool(given.get("json")),
        verbosity=-1 if given.get("quiet") else int(given.get("verbose") or 0),
        color=not plain and sys.stdout.isatty(),
        log_json=bool(given.get("log_json")),
    )


def run_command(argv: Sequence[str], build: Callable[[], argparse.ArgumentParser]) -> int:
    """Parse `argv` (without the program name), call the subcommand's `run` function, and return the exit code."""

    def act() -> int:
        arguments = build().parse_args(argv)
        options = get_common_options(arguments)
        with _make_progress_indicator(argv, arguments, options):
            configure_logging(options.verbosity, json=options.log_json)
            code: ExitCode | None = arguments.run(arguments)
        return ExitCode.OK if code is None else code

    return run_with_error_handling(act, as_json="--json" in argv)


def _make_progress_indicator(
    argv: Sequence[str], arguments: argparse.Namespace, options: CommonOptions
) -> AbstractContextManager[None]:
    """Return a context manager that shows the elapsed time while a command runs in a terminal.

    Nothing is shown with --quiet, or for commands that run indefinitely (`endless`).
    """
    if not sys.stderr.isatty() or options.verbosity < 0 or vars(arguments).get("endless"):
        return nullcontext()
    from agents.cli.progress import show_progress_line

    return show_progress_line(next((word for word in argv if not word.startswith("-")), "running"))


def run_with_error_handling(act: Callable[[], int], *, as_json: bool = False) -> int:
    """Run a command function, print any expected error as a message, and return the exit code.

    An AgentError is printed to stderr as "error: …" and "hint: …". Ctrl-C returns INTERRUPTED, so a subcommand that
    must not stop halfway has to handle the signal itself. If the reader closes the pipe (`| head`), the command exits
    quietly. An unexpected OSError (a full disk, a directory instead of a file) is printed as one line, and -v adds the
    traceback. Any other exception is a bug and propagates with its traceback.
    """
    _prepare_output_streams()
    try:
        code = act()
        with _explain_output_errors():
            sys.stdout.flush()
    except SystemExit as exit_request:
        # argparse raises SystemExit after --help or --version.
        return exit_request.code if isinstance(exit_request.code, int) else ExitCode.OK
    except AgentError as error:
        print_error(error, as_json=as_json)
        return get_exit_code(error)
    except BrokenPipeError:
        _silence_stdout()
        return ExitCode.OK
    except OSError as error:
        _silence_stdout()
        log.debug("command failed with an operating system error", exc_info=True)
        converted = _convert_os_error(error)
        print_error(converted, as_json=as_json)
        return get_exit_code(converted)
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return ExitCode.INTERRUPTED
    return code


def _prepare_output_streams() -> None:
    """Make sure that stdout and stderr exist and can encode any text.

    Python sets a stream to None if the caller closed it (`>&-`). Characters that the terminal's encoding lacks, and
    undecodable bytes in file names, are written as backslash escapes. By default Python escapes them only on stderr and
    raises an error on stdout.
    """
    if sys.stdout is None or sys.stderr is None:
        # No `with` block is used, because the stream must stay open until the process exits.
        devnull = Path(os.devnull).open("w", encoding="utf-8")  # noqa: SIM115
        sys.stdout, sys.stderr = sys.stdout or devnull, sys.stderr or devnull
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")


@contextmanager
def _explain_output_errors() -> Iterator[None]:
    """Turn a failure to write stdout into an error stating that the command itself succeeded and need not be rerun."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        raise OSError(error.errno, f"the command completed, but writing its output failed: {error.strerror}") from error


@contextmanager
def ignore_closed_pipe() -> Iterator[None]:
    """Continue if the reader of stdout has exited, so that the command can still return its own exit code."""
    try:
        yield
        sys.stdout.flush()
    except BrokenPipeError:
        _silence_stdout()


def _silence_stdout() -> None:
    """Redirect stdout to /dev/null, so that the interpreter does not report a failed flush at exit."""
    with Path(os.devnull).open("wb") as devnull:
        os.dup2(devnull.fileno(), sys.stdout.fileno())


def _convert_os_error(error: OSError) -> AgentError:
    prefix = f"{error.filename}: " if error.filename else ""
    message = f"{prefix}{error.strerror or error}"
    if error.errno in {errno.EACCES, errno.EPERM}:
        return AccessError(message, code="os-access")
    return AgentError(message, code="os", hint="run the command with -v to see the traceback")


def print_error(error: AgentError, *, as_json: bool) -> None:
    """Write an error to stderr, either as one or two lines of text or as a JSON document of kind Error."""
    hint = complete_commands(error.hint)
    if as_json:
        from agents.codec.documents import dump_json

        document = {
            "apiVersion": API_VERSION,
            "kind": "Error",
            "code": error.code,
            "message": str(error),
            "hint": hint,
            "exitCode": int(get_exit_code(error)),
        }
        sys.stderr.write(dump_json(document))
        return
    sys.stderr.write(f"error: {error}\n" + (f"hint: {hint}\n" if hint else ""))


def print_result(
    options: CommonOptions, kind: str, content: Mapping[str, object], text: str, *, shows_changes: bool = False
) -> None:
    """Write a command's result to stdout, as a JSON document of the given kind (--json) or as text.

    The text is terminated with a newline. `content` may contain datetimes, dataclasses and anything else that
    `agents.codec.encode` supports. On a terminal the text is colored, and `shows_changes` also colors the added,
    changed and removed lines of a plan.
    """
    if options.json:
        from agents.codec.documents import dump_json
        from agents.codec.encode import encode_value

        text = dump_json(complete_document(encode_value({"apiVersion": API_VERSION, "kind": kind, **content})))
    elif (text := complete_commands(text)) and options.color:
        from agents.cli.colors import colorize

        text = colorize(text, shows_changes=shows_changes)
    with _explain_output_errors():
        sys.stdout.write(text if text.endswith("\n") or not text else f"{text}\n")


def format_table(headers: Sequence[str], rows: Sequence[Sequence[object]], *, right: Collection[str] = ()) -> str:
    """Format rows as a table with headers and two spaces between columns.

    Columns named in `right` are right-aligned. None is shown as "–". The result has no trailing spaces and no final
    newline.
    """
    cells = [list(headers), *([_format_cell(value) for value in row] for row in rows)]
    widths = [max(len(line[column]) for line in cells) for column in range(len(headers))]
    right_aligned = [header in right for header in headers]
    return "\n".join(
        "  ".join(
            cell.rjust(width) if to_right else cell.ljust(width)
            for cell, width, to_right in zip(line, widths, right_aligned, strict=True)
        ).rstrip()
        for line in cells
    )


def _format_cell(value: object) -> str:
    return "–" if value is None else " ".join(str(value).split())
