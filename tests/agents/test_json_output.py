"""Tests for parsing the output of a command that was run with --json."""

from __future__ import annotations

import pytest

from agents.cli.json_output import CommandError, parse_command_error, parse_result_document
from agents.codec.documents import dump_json

ERROR = dump_json({"kind": "Error", "code": "busy", "message": "line\n{two}", "hint": "wait"})


@pytest.mark.parametrize("log", ["", "retrying\n", 'response: {"error": 1}\n', '{"level": "warning"}\n'])
def test_error_document_is_found_after_any_log_lines(log: str) -> None:
    assert parse_command_error(log + ERROR, 1) == CommandError(message="line\n{two}", code="busy", hint="wait")


@pytest.mark.parametrize(("stderr", "message"), [("", "exit code 137"), ("{ cut off\n", "{ cut off")])
def test_command_without_an_error_document_is_described_by_its_output(stderr: str, message: str) -> None:
    assert parse_command_error(stderr, 137) == CommandError(message=message)


@pytest.mark.parametrize("stdout", ["", "[1]", "{"])
def test_output_that_is_not_an_object_is_an_empty_result(stdout: str) -> None:
    assert parse_result_document(stdout) == {}
