"""Check the commands that docs and messages print against the programs' real argument parsers."""

from __future__ import annotations

import argparse
import ast
import functools
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from agents.cli.parser import rewrite_help_command
from agents.errors import AgentError
from etcdmanager import cli, ctl
from etcdmanager.config.flags import parse_go_flags
from nodeup import cli as nodeup
from nodeup.commands.legacy import is_upstream_syntax, translate_upstream_args
from protokube import cli as protokube

PROGRAMS = ("etcd-manager-ctl", "etcd-manager", "nodeup", "protokube")
#: Example values for placeholders in documented commands. All other placeholders are valid arguments as they are.
_EXAMPLES = {"N": "3", "COUNT": "3", "DURATION": "1h", "COMMAND": "status", "SHELL": "bash"}
#: Messages of other programs that look like commands.
_FOREIGN_MESSAGES = frozenset({"nodeup config hash mismatch"})
#: Example values for f-string fields, by variable name.
_FIELD_EXAMPLES = {"options": "--backup-store /x", "etcd": "main", "words": "--yes --cluster c"}
_IN_TEXT = re.compile(rf"(?<![\w/.-])({'|'.join(PROGRAMS)}) ((?:[a-z]|--)[^;,`'\"():|\n]*)")

# Building a parser takes much longer than parsing a command line.
_etcd_manager_parser = functools.cache(cli.build_parser)
_nodeup_parser = functools.cache(nodeup.PROGRAM.build_parser)
_protokube_parser = functools.cache(protokube.PROGRAM.build_parser)


def get_subcommand_parser(verb: str) -> argparse.ArgumentParser:
    """Return the parser of one etcd-manager subcommand."""
    return _subparsers(_etcd_manager_parser(verb))[verb]


def list_subcommands(program: str) -> frozenset[str]:
    """Return the names of a program's subcommands."""
    match program:
        case "etcd-manager":
            return frozenset(cli.PROGRAM.commands)
        case "nodeup":
            return frozenset(nodeup.PROGRAM.commands)
        case "protokube":
            return frozenset(protokube.PROGRAM.commands)
        case _:
            return frozenset(
                {"get", "configure-cluster", "list-backups", "list-commands", "restore-backup", "delete-command"}
            )


def find_parse_error(program: str, words: Sequence[str]) -> str:
    """Return the error that the program's parser reports for these arguments, or "" if it accepts them."""
    words = rewrite_help_command(words)
    try:
        match program:
            case "etcd-manager" if words and (words[0] == "run" or words[0].startswith("--")):
                parse_go_flags([word for word in words if word not in {"run", "--help", "--NAME=VALUE", "…"}])
            case "etcd-manager":
                _etcd_manager_parser(words[0]).parse_args(words)
            case "nodeup":
                ours = (
                    translate_upstream_args(words)
                    if is_upstream_syntax(words, tuple(nodeup.PROGRAM.commands))
                    else list(words)
                )
                _nodeup_parser(next((word for word in ours if word in nodeup.PROGRAM.commands), "")).parse_args(ours)
            case "protokube":
                _protokube_parser(next((word for word in words if word in protokube.PROGRAM.commands), "")).parse_args(
                    words
                )
            case _:
                ctl.parse_arguments(words)
    except AgentError as error:
        return str(error)
    except SystemExit:  # --help and --version exit the program.
        return ""
    return ""


def commands_in_page(text: str) -> Iterator[tuple[str, ...]]:
    """Yield the agents' commands that appear in a Markdown page's code blocks and code spans.

    If a block has lines with a `$` prompt, its other lines are treated as output and skipped.
    """
    for block in re.findall(r"(?:^(?: {4}|\t)[^\n]*\n?|^\n(?= {4}))+|^```.*?^```", text, re.MULTILINE | re.DOTALL):
        lines = block.replace("\\\n", " ").splitlines()
        prompted = [line.strip()[2:] for line in lines if line.strip().startswith("$ ")]
        for line in prompted or lines:
            yield from _commands(line.strip())
    for span in re.findall(r"`([^`\n]+)`", text):
        yield from _commands(span)


def _commands(line: str) -> Iterator[tuple[str, ...]]:
    """Yield the arguments of each command in a line, without trailing comments, pipes or redirections."""
    for part in re.split(r" \|\|? | && |; | > | #|  +|…", line.removeprefix("sudo ")):
        plain = re.sub(r"(\w)(\\?\|\w+)+", r"\1", re.sub(r"[\[\]]", "", part)).strip()
        if (
            plain.partition(" ")[0].rpartition("/")[2] in PROGRAMS
            and " " in plain
            and plain not in _FOREIGN_MESSAGES
            and "`" not in plain
        ):
            try:
                words = shlex.split(plain)
            except ValueError:  # An unclosed quote means that the text is prose.
                continue
            yield (words[0].rpartition("/")[2], *(_EXAMPLES.get(word, word) for word in words[1:]))


def commands_in_code(path: Path) -> Iterator[tuple[str, ...]]:
    """Yield the commands that a module's strings suggest, as the program, its subcommand and the following words.

    The last words may be prose rather than arguments.
    """
    source = path.read_text()
    nodes = list(ast.walk(ast.parse(source))) if any(f"{program} " in source for program in PROGRAMS) else []
    parts = {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    for node in nodes:
        text = (
            node.value
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in parts
            else ""
        )
        if isinstance(node, ast.JoinedStr):
            text = "".join(
                str(part.value) if isinstance(part, ast.Constant) else _example_value(part) for part in node.values
            )
        # A quote ends a command, unless it holds the value of an option.
        for program, rest in _IN_TEXT.findall(re.sub(r"(--[a-z-]+) '[^'\n]+'", r"\1 x", text)):
            words = rest.replace("[", "").replace("]", "").split()
            if words[0] in list_subcommands(program):
                yield (program, *(_EXAMPLES.get(word, word) for word in words))


def _example_value(part: ast.expr) -> str:
    assert isinstance(part, ast.FormattedValue)
    name = (
        part.value.attr
        if isinstance(part.value, ast.Attribute)
        else part.value.id
        if isinstance(part.value, ast.Name)
        else ""
    )
    return _FIELD_EXAMPLES.get(name, "x")


def find_advice_error(program: str, words: Sequence[str]) -> str:
    """Return the parse error of a command that is embedded in a sentence, or "" if it is valid.

    The command is valid if it parses up to its last option, or if it only names a subcommand.
    """
    options = [number for number, word in enumerate(words) if word.startswith("--")]
    shortest = options[-1] + 1 if options else 1
    refusals = [find_parse_error(program, words[:end]) for end in range(len(words), shortest - 1, -1)]
    if "" in refusals or (not options and "required" in refusals[-1]):
        return ""
    return refusals[0]


def _subparsers(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    found = next(action for action in parser._actions if isinstance(action, argparse._SubParsersAction))
    return dict(found.choices)
