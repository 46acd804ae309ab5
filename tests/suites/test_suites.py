"""Tests that every test has a make target, and that CI accounts for what it does not run."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.suites.summary import print_summary
from tests.suites.table import SUITES, Suite, find_suite
from tests.support.released import RELEASES

ROOT = Path(__file__).resolve().parents[2]
IN_CI = [suite for suite in SUITES if not suite.omitted_because]


def run(*argv: object, cwd: Path = ROOT) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run([*map(str, argv)], cwd=cwd, env=environment, capture_output=True, text=True, check=False)


def run_pytest(directory: Path, files: dict[str, str], *options: str) -> subprocess.CompletedProcess[str]:
    for name, text in files.items():
        (directory / name).write_text(f"import pytest\n{text}\n")
    return run(sys.executable, "-m", "pytest", "-p", "tests.suites.plugin", "-rp", *options, cwd=directory)


@pytest.mark.parametrize("suite", SUITES, ids=lambda suite: suite.name)
def test_target_runs_its_whole_suite(suite: Suite) -> None:
    (options,) = re.findall(r"-m pytest( .*)", run("make", "--dry-run", suite.target).stdout)

    assert suite.name in re.findall(r"--suite=(\S+)", options)
    assert not re.search(r" (-k|-m|--deselect|--ignore|tests/)", options)
    assert find_suite(suite.markers) == suite, "an earlier suite takes all of its tests"


def test_make_creates_the_environment_with_the_python_that_the_user_sets() -> None:
    """packaging/make-venv advises this variable if python3 is too old."""
    environment = ("env", "--unset=BASE_PYTHON", "--unset=MAKEFLAGS", "PYTHON=/opt/python3.12")

    commands = run(*environment, "make", "--dry-run", "--always-make", "test").stdout

    assert set(re.findall(r"(.*) packaging/make-venv", commands)) == {"PYTHON='/opt/python3.12'"}


def test_ci_names_exactly_the_suites_that_have_no_reason_to_be_omitted() -> None:
    words = re.findall(r"[\w-]+", re.sub(r"#.*", "", (ROOT / ".ci/run").read_text()))

    assert [suite for suite in SUITES if suite.target in words] == IN_CI


def test_documentation_lists_every_suite() -> None:
    page = (ROOT / "docs/design/testing.md").read_text()

    assert [suite.target for suite in SUITES if f"| `{suite.name}` |" not in page] == []


def test_help_is_short_and_released_targets_still_exist() -> None:
    released = run("git", "show", f"{RELEASES[-1]}:Makefile").stdout
    if not released:
        pytest.skip("the release commit is not in this clone: run `git fetch --unshallow`")
    targets = set(re.findall(r"(?m)^([a-z-]+):.*##", released))
    database = run("make", "--print-data-base", "--question", "help").stdout

    assert targets - set(re.findall(r"(?m)^([a-z-]+):", database)) == set()
    assert 10 <= len(re.findall(r"(?m)^  [a-z]", run("make", "help").stdout)) <= 13


def test_only_the_ci_job_names_the_data_beside_the_repository() -> None:
    # The second alternative matches a path that pathlib builds from a parent directory.
    pattern = r"""(\.\./|parents?(\[[0-9]\])? / ["'])shared"""

    assert run("git", "grep", "-lE", pattern).stdout.split() == [".ci/run"]


def test_files_that_need_upstream_programs_have_tests_in_the_upstream_target() -> None:
    pattern = r'skipif\(not KOPS|require_upstream_binary\(|"(KOPS|KOPS_CHANNELS|KOPS_REPOSITORY|GO_ETCD_MANAGER)"'
    files = run("git", "grep", "-lE", pattern, "tests/**/test_*.py").stdout.split()

    assert files
    assert [name for name in files if not re.search(r"mark\.upstream", (ROOT / name).read_text())] == []


def test_upstream_target_names_missing_programs_before_it_runs_anything() -> None:
    result = run("make", "test-upstream", f"KOPS={sys.executable}", "GO_ETCD_MANAGER=/missing")

    assert (result.returncode, result.stdout) == (2, "")
    assert ": KOPS_PROGRAMS KOPS_REPOSITORY GO_ETCD_MANAGER GO_ETCD_MANAGER_CTL\n" in result.stderr


def test_suite_has_only_its_own_tests_and_imports_no_unrelated_file(tmp_path: Path) -> None:
    marked = "pytestmark = pytest.mark.extended\ndef test_own(): pass\n@pytest.mark.slow\ndef test_other(): pass"

    result = run_pytest(tmp_path, {"test_a.py": marked, "test_b.py": "raise ImportError"}, "--suite=extended")

    assert (result.returncode, re.findall(r"PASSED (\S+)", result.stdout)) == (0, ["test_a.py::test_own"])


def test_marker_from_another_file_is_refused(tmp_path: Path) -> None:
    files = {"other.py": "long = pytest.mark.slow", "test_a.py": "import other\n@other.long\ndef test_lost(): pass"}

    result = run_pytest(tmp_path, files, "--suite=unit")

    assert result.returncode == pytest.ExitCode.USAGE_ERROR
    assert "no target finds test_a.py::test_lost" in result.stderr


@pytest.mark.parametrize(
    ("skip", "message", "status"),
    [
        ("def test_skip(): pytest.skip({!r})", "TEST_STORE_URL is not set", 0),
        ("def test_skip(): pytest.skip({!r})", "needs fish", 1),
        ("pytest.importorskip('missing', reason={!r})", "needs a module", 1),
    ],
    ids=["expected", "unexpected", "whole file"],
)
@pytest.mark.extended
def test_unexpected_skip_fails_after_the_other_tests_ran(tmp_path: Path, skip: str, message: str, status: int) -> None:
    files = {"test_a.py": skip.format(message), "test_b.py": "def test_later(): pass"}
    in_worker = ("-pxdist.plugin", "-n1")

    result = run_pytest(tmp_path, files, *in_worker, "--suite=unit", "-x", "--strict-skips", "--suite-reports=.")

    assert result.returncode == status
    outcome = json.loads((tmp_path / "unit.json").read_text())
    assert outcome.pop("seconds")["test_b.py::test_later"] > 0
    assert outcome == {"passed": 1, "failed": [], "skipped": {message: 1}}


def test_expected_skip_fails_if_no_test_ran(tmp_path: Path) -> None:
    files = {"test_a.py": "def test_skip(): pytest.skip('TEST_STORE_URL is not set')"}

    result = run_pytest(tmp_path, files, "--suite=unit", "--strict-skips")

    assert result.returncode == pytest.ExitCode.TESTS_FAILED
    assert "test_a.py::test_skip: TEST_STORE_URL is not set" in result.stdout


def test_summary_fails_if_a_suite_of_ci_is_missing_without_a_reason(tmp_path: Path, capsys) -> None:
    missing, *others = IN_CI
    for suite in others:
        outcome = {"passed": 1, "failed": [], "skipped": {"TEST_OPENSTACK": 1}, "seconds": {f"a.py::{suite.name}": 2}}
        (tmp_path / f"{suite.name}.json").write_text(json.dumps(outcome))

    assert print_summary(tmp_path, {}) == 1
    assert print_summary(tmp_path, {missing.name: "has no data"}) == 0
    output = " ".join(capsys.readouterr().out.split())
    assert f"{missing.target} has no data" in output
    assert f"Slowest files: {2 * len(others)} s a.py Slowest tests: 2 s a.py::" in output
    assert "test-upstream needs the real kops" in output
    assert f"{len(others)} a real OpenStack needs a cloud account" in output


def test_stages_continue_after_a_failure(tmp_path: Path) -> None:
    result = run("env", f"CI_REPORTS={tmp_path}", ".ci/make-each", "no-such-target", "help")

    stages = [line.split() for line in (tmp_path / "stages").read_text().splitlines()]
    assert result.returncode == 1
    assert [(stage[1], stage[-1]) for stage in stages] == [("no-such-target", "FAILED"), ("help", "ok")]


def test_no_file_imports_a_test_file() -> None:
    pattern = r"^\s*from tests[a-z0-9_.]*(\.test_\w+ import| import (.*, )?test_)"

    assert run("git", "grep", "-nE", pattern, "*.py").stdout == ""


def test_target_in_two_lists_of_ci_runs_once(tmp_path):
    for _ in range(2):
        assert run("env", f"CI_REPORTS={tmp_path}", ".ci/make-each", "help").returncode == 0
    assert len((tmp_path / "stages").read_text().splitlines()) == 1
