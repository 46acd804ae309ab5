"""Configuration shared by all tests.

By default, property tests try a few examples, and the same ones in every run. With HYPOTHESIS_PROFILE=full or
HYPOTHESIS_PROFILE=thorough, they try many random ones (see `tests/support/examples.py`).

Hypothesis's per-example deadline and its slow-generation health check are disabled, because slowness on a busy machine
does not indicate a bug. pytest-timeout limits each test instead.
"""

from __future__ import annotations

import gc
import logging
import os
import signal
from collections.abc import Generator, Iterator

import pytest
from hypothesis import HealthCheck, settings

from tests.support import rsa_keys
from tests.support.examples import PROFILE, QUICK, examples

pytest_plugins = ["tests.suites.plugin", "tests.support.host_guard"]

settings.register_profile(
    PROFILE,
    max_examples=examples(100),
    derandomize=PROFILE == QUICK,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile(PROFILE)

# With Python's default threshold of 700 allocations, garbage collection takes a fifth of the time to collect the tests.
gc.set_threshold(20_000)

rsa_keys.install()

# Tests expect English messages. This also keeps argparse from searching the disk for a translation of each string.
os.environ["LANGUAGE"] = "C"

# If the suite runs in the background (nohup, &), child processes would inherit SIG_IGN and could not be interrupted.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_finish() -> None:
    """Keep the garbage collector from scanning the imported modules and the collected tests again."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="session")
def _options_are_not_inherited() -> None:
    """Keep this run's paths from a test that starts pytest again, which would run all of them."""
    os.environ.pop("PYTEST_ADDOPTS", None)


@pytest.fixture(autouse=True)
def _logging_is_left_on() -> Iterator[None]:
    """Fail a test that leaves logging disabled for the tests after it, and undo the level that a command has set."""
    level = logging.root.level
    yield
    logging.root.setLevel(level)
    assert logging.root.manager.disable == logging.NOTSET, "the test called logging.disable() and did not undo it"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Escape non-UTF-8 file names in captured output, because they crash pytest-xdist workers."""
    report = yield
    report.sections = [(name, text.encode(errors="backslashreplace").decode()) for name, text in report.sections]
    return report
