"""Tests that the release check resumes, and counts a step only for the code on which it passed."""

from __future__ import annotations

import argparse
import subprocess
import tomllib
from pathlib import Path

import pytest
from parts import PYTHON_MINOR

from tests.suites.inputs import SourceTree
from tests.suites.release_check import ReleaseCheck, parse_shard
from tests.suites.steps import RELEASE_FILES, ROOT, SEED, SHARDS, Step, select_shard_in_turn
from tests.suites.table import SUITES


class Repository:
    """A Git repository whose steps are shell commands."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._git("init")
        self.write("agents/code.py", 'def run():\n    """Run it."""\n    return 1')
        self.write("tests/test_first.py", "from tests.support import helper\nPAGE = 'docs/page.md'")
        self.write("tests/test_second.py")
        self.write("tests/support/helper.py", "COMMAND = 'python -m tests.support.script'")

    def write(self, name: str, text: str = "changed") -> None:
        path = self._root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        self._git("add", name)

    def check(self, only: str = "", **scripts: str) -> tuple[int, list[str]]:
        """Run the release check, and return its exit status and the steps that ran."""
        trace = self._root / "trace"
        trace.write_text("")
        steps = [
            Step(name=name, command=("sh", "-c", f"echo {name} >> trace; {script}"), sources=(f"tests/test_{name}.py",))
            for name, script in scripts.items()
        ]
        status = ReleaseCheck(self._root, self._root / "state").run(steps, only=only)
        return status, trace.read_text().split()

    def _git(self, *arguments: str) -> None:
        subprocess.run(["git", *arguments], cwd=self._root, check=True, capture_output=True)


@pytest.fixture
def repository(tmp_path: Path) -> Repository:
    return Repository(tmp_path)


def test_interrupted_check_resumes_with_the_interrupted_step(repository: Repository) -> None:
    with pytest.raises(KeyboardInterrupt):
        repository.check(first="true", second="sleep 0.2; kill -INT $PPID; sleep 0.1", third="true")

    assert repository.check(first="true", second="true", third="true") == (0, ["second", "third"])


def test_selected_step_counts_but_does_not_pass_the_check(repository: Repository) -> None:
    assert repository.check(only="missing", first="true", second="true") == (1, [])
    assert repository.check(only="sec", first="true", second="true") == (1, ["second"])
    assert repository.check(first="true", second="true") == (0, ["first"])


def test_repaired_test_repeats_only_the_failed_step(repository: Repository) -> None:
    assert repository.check(first="false", second="true") == (1, ["first", "second"])

    repository.write("tests/test_first.py")

    assert repository.check(first="true", second="true") == (0, ["first"])


def test_changed_source_repeats_every_step_and_the_failed_one_first(repository: Repository) -> None:
    repository.check(first="true", second="false")

    repository.write("agents/other.py")

    assert repository.check(first="true", second="true") == (0, ["second", "first"])


def test_check_fails_if_the_source_changes_while_it_runs(repository: Repository) -> None:
    change = "touch agents/new.py; git add agents"

    assert repository.check(first="true", second=change) == (1, ["first", "second"])


@pytest.mark.parametrize(
    ("name", "repeated"),
    [
        ("tests/test_second.py", ["second"]),
        ("tests/support/helper.py", ["first"]),
        ("tests/support/script.py", ["first"]),
        ("tests/support/data/sample.json", ["first"]),
        ("docs/page.md", ["first"]),
        ("tests/conftest.py", ["first", "second"]),
        ("tests/support/unused.py", []),
        ("docs/other.md", []),
    ],
)
def test_changed_file_repeats_the_steps_that_use_it(repository: Repository, name: str, repeated: list[str]) -> None:
    repository.check(first="true", second="true")

    repository.write(name, "different")

    assert repository.check(first="true", second="true") == (0, repeated)


@pytest.mark.parametrize(("code", "repeated"), [("return 1", []), ("return __doc__", ["first"])])
def test_docstring_counts_only_if_its_module_reads_one(repository: Repository, code: str, repeated: list[str]) -> None:
    repository.write("agents/code.py", f'def run():\n    """Run it."""\n    {code}')
    repository.check(first="true")

    repository.write("agents/code.py", f'# A comment.\n\ndef run():\n    """Run the code."""\n    {code}')

    assert repository.check(first="true") == (0, repeated)


def test_seed_is_printed_and_changes_only_after_a_pass(repository: Repository, capsys) -> None:
    script = f"echo {SEED} >> trace"
    _, (_, failed) = repository.check(first=f"{script}; false")
    _, (_, resumed) = repository.check(first=script)
    repository.write("agents/other.py")
    _, (_, new) = repository.check(first=script)

    assert failed == resumed != new
    assert f"SEED={failed}" in capsys.readouterr().out


def test_shards_have_every_step_once() -> None:
    steps = range(20)

    assert sorted(step for number in range(1, 9) for step in steps[parse_shard(f"{number}/8")]) == list(steps)


def test_consecutive_releases_take_every_step_of_the_long_run_once() -> None:
    steps = [Step(name=f"step {number}", command=(str(number),)) for number in range(20)]

    shards = [select_shard_in_turn(steps, releases=count) for count in range(7, 7 + SHARDS)]

    assert sorted(step.command for shard in shards for step in shard) == sorted(step.command for step in steps)
    assert [step.name for step in shards[0]] == [f"shard 8/8: {step.name}" for step in steps[parse_shard("8/8")]]


@pytest.mark.parametrize("text", ["0/8", "9/8", "3", "1/0"])
def test_invalid_shard_is_refused(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError, match="such as 2/8"):
        parse_shard(text)


def test_files_of_the_release_check_have_tests_in_their_suite() -> None:
    for suite in SUITES:
        for file in RELEASE_FILES.get(suite.name, ()):
            assert all(f"mark.{marker}" in (ROOT / file).read_text() for marker in suite.markers)


def test_unit_tests_run_with_the_shipped_python() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

    assert project["requires-python"] == f">={PYTHON_MINOR}"
    assert (ROOT / ".python-version").read_text().strip() == PYTHON_MINOR


@pytest.mark.extended
def test_booted_cluster_depends_on_its_mocks_but_not_on_other_tests() -> None:
    inputs = SourceTree(ROOT).find_inputs(["tests/aws/test_switch.py"])

    assert {"tests/aws/region/region.py", "tests/kubernetes/stand_ins.go", "nodeup/cli.py"} <= inputs
    assert [name for name in inputs if "/test_" in name] == ["tests/aws/test_switch.py"]
