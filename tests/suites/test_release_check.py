"""Tests that the release check resumes, and counts a step only for the code on which it passed."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.suites.release_check import ReleaseCheck, Step


class Repository:
    """A Git repository whose steps are shell commands."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._git("init")
        self.commit("agents/code.py")

    def commit(self, name: str) -> None:
        path = self._root / name
        path.parent.mkdir(exist_ok=True)
        path.write_text("changed")
        self._git("add", name)
        self._git("-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--message", name)

    def check(self, **scripts: str) -> tuple[int, list[str]]:
        """Run the release check, and return its exit status and the steps that ran."""
        trace = self._root / "trace"
        trace.write_text("")
        steps = [
            Step(name=name, command=("sh", "-c", f"echo {name} >> trace; {script}")) for name, script in scripts.items()
        ]
        status = ReleaseCheck(self._root, self._root / "state").run(steps)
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


def test_repaired_test_repeats_only_the_failed_step(repository: Repository) -> None:
    assert repository.check(first="false", second="true") == (1, ["first", "second"])

    repository.commit("tests/test_code.py")

    assert repository.check(first="true", second="true") == (0, ["first"])


def test_changed_source_repeats_every_step_and_the_failed_one_first(repository: Repository) -> None:
    repository.check(first="true", second="false")

    repository.commit("agents/other.py")

    assert repository.check(first="true", second="true") == (0, ["second", "first"])


def test_check_fails_if_the_source_changes_while_it_runs(repository: Repository) -> None:
    commit = "touch agents/new.py; git add agents; git -c user.name=test -c user.email=test@example.com commit -m new"

    assert repository.check(first="true", second=commit) == (1, ["first", "second"])
