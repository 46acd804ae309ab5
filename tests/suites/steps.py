"""The steps of the release check and of the long run. Together, they run every test."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from tests.suites.table import SUITES
from tests.support.released import RELEASES

ROOT = Path(__file__).resolve().parents[2]
#: In a command, this stands for the seed of the run.
SEED = "{seed}"

#: The files that the release check takes from the suites that CI omits. The long run has all others.
RELEASE_FILES = {
    "upstream": ("tests/aws/test_switch.py", "tests/aws/test_shared_cluster.py"),
    "slow": (
        "tests/etcdmanager/test_upgrade_from_release.py",
        "tests/etcdmanager/workloads/test_histories.py",
        "tests/etcdmanager/workloads/test_patroni.py",
    ),
}
#: The etcd releases that kops installs. CI runs an older one, which Debian packages. The Makefile requires these.
NEWER_ETCD_VERSIONS = ("3.6.14", "3.7.1")
#: Each release check takes one of this many shards of the long run.
SHARDS = 8
#: The files of this suite run in parallel, as one step. In the other suites, each file is a step.
_PARALLEL_SUITE = "slow"
#: `make soak` runs this file for longer, and with more kinds of faults.
_SOAK_FILE = "tests/soak/test_soak.py"
_MAKE = ("make", "--no-print-directory")


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    name: str
    command: tuple[str, ...]
    #: The files and directories that the command runs. `inputs.py` adds what they use.
    sources: tuple[str, ...] = (".",)
    #: If true, comments and docstrings affect the result too.
    reads_comments: bool = False
    #: If true, the command takes `--progress FILE` and resumes by itself.
    saves_progress: bool = False


def list_release_steps() -> Iterator[Step]:
    """Yield two clusters of the real kops, newer etcd releases, new random samples, a shard of the long run, and CI.

    A fix to the shipped code repeats every step, so those that CI does not run for each push come first.
    """
    yield Step(name="lint type docs", command=(*_MAKE, "lint", "type", "docs"), reads_comments=True)
    for suite, files in RELEASE_FILES.items():
        yield from _list_suite_steps(suite, files)
    for version in NEWER_ETCD_VERSIONS:
        yield from _list_etcd_steps(version)
    yield _build_pytest_step("test-generated", f"--hypothesis-seed={SEED}", "--ignore=tests/simulator")
    yield _build_simulation_step(1_000)
    yield _build_crash_step("crash-matrix sample", "--sample=3")
    yield Step(name="fuzz", command=(*_MAKE, "fuzz"), sources=("tests/parsers/fuzz.py",))
    yield from select_shard_in_turn(list(list_long_steps()), releases=len(RELEASES))
    # KOPS_PROGRAMS would change the images and addons of CI's clusters.
    yield Step(name="ci", command=("env", "--unset=KOPS_PROGRAMS", ".ci/run"))


def list_long_steps() -> Iterator[Step]:
    """Yield the tests that the release check omits, and large samples of everything that is random."""
    from tests.crashes.__main__ import STAGES

    for suite in (suite.name for suite in SUITES if suite.omitted_because):
        files = sorted(_collect_files(suite) - {*RELEASE_FILES.get(suite, ()), _SOAK_FILE})
        yield from _list_suite_steps(suite, files)
    yield Step(name="soak", command=("env", f"SOAK_SEED={SEED}", *_MAKE, "soak"), sources=(_SOAK_FILE,))
    yield Step(name="incidents", command=(*_MAKE, "incidents", f"SEED={SEED}"), sources=("tests/incidents",))
    yield _build_pytest_step("property", f"--hypothesis-seed={SEED}")
    yield _build_pytest_step("test-generated", "tests/simulator")
    yield _build_simulation_step(10_000)
    yield from (_build_crash_step(f"crash-matrix {scenario}", scenario) for scenario in STAGES)


def select_shard_in_turn(steps: Sequence[Step], *, releases: int) -> list[Step]:
    """Return the shard for the release that follows this many others. The names show the shard."""
    index = releases % SHARDS
    return [replace(step, name=f"shard {index + 1}/{SHARDS}: {step.name}") for step in steps[index::SHARDS]]


def _list_suite_steps(suite: str, files: Sequence[str]) -> Iterator[Step]:
    if suite == _PARALLEL_SUITE:
        yield _build_files_step(suite, f"({len(files)} files)", *files)
    else:
        yield from (_build_files_step(suite, file, file) for file in files)


def _list_etcd_steps(version: str) -> Iterator[Step]:
    selection = ("env", f"TEST_ETCD_VERSION={version}")
    suite = _build_command("test-etcd", "--strict-skips")
    yield Step(name=f"test-etcd with etcd {version}", command=(*selection, *suite), sources=("tests",))
    incidents = (*_MAKE, "incidents", "PAIRS=0")
    yield Step(name=f"incidents with etcd {version}", command=(*selection, *incidents), sources=("tests/incidents",))


def _build_pytest_step(target: str, *options: str) -> Step:
    return Step(name=target, command=_build_command(target, *options), sources=("tests",))


def _build_files_step(suite: str, title: str, *files: str) -> Step:
    command = _build_command(f"test-{suite}", "--strict-skips", "--durations=10", "-s", *files)
    return Step(name=f"test-{suite} {title}", command=("env", f"FIRST_SEED={SEED}", *command), sources=files)


def _build_simulation_step(scenarios: int) -> Step:
    command = (sys.executable, "-m", "tests.simulator", f"--first={SEED}", f"--scenarios={scenarios}")
    return Step(name="simulate", command=command, sources=("tests/simulator/__main__.py",), saves_progress=True)


def _build_crash_step(name: str, *arguments: str) -> Step:
    command = (sys.executable, "-m", "tests.crashes", f"--seed={SEED}", *arguments)
    return Step(name=name, command=command, sources=("tests/crashes/__main__.py",), saves_progress=True)


def _build_command(target: str, *options: str) -> tuple[str, ...]:
    return ("env", f"PYTEST_ADDOPTS={shlex.join(options)}", *_MAKE, target)


def _collect_files(suite: str) -> set[str]:
    command = (sys.executable, "-m", "pytest", "-q", "--collect-only", f"--suite={suite}")
    return set(re.findall(r"(?m)^(tests/\S+\.py)::", subprocess.check_output(command, cwd=ROOT, text=True)))
