"""Configuration shared by all tests.

With HYPOTHESIS_PROFILE=thorough (`make property`), property tests try many more examples than with `make test`.

Hypothesis's per-example deadline and its slow-generation health check are disabled, because slowness on a busy machine
does not indicate a bug. pytest-timeout limits each test instead.
"""

from __future__ import annotations

import logging
import os
import signal
from collections.abc import Generator, Iterator

import pytest
from hypothesis import HealthCheck, settings

from tests.support.examples import THOROUGH, factor

pytest_plugins = ["tests.support.host_guard"]

settings.register_profile("default", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile(THOROUGH, settings.get_profile("default"), max_examples=100 * factor())
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "default"))

# If the suite runs in the background (nohup, &), child processes would inherit SIG_IGN and could not be interrupted.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(autouse=True)
def _logging_is_left_on() -> Iterator[None]:
    """Fail a test that leaves logging disabled for the tests after it."""
    yield
    assert logging.root.manager.disable == logging.NOTSET, "the test called logging.disable() and did not undo it"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Escape non-UTF-8 file names in captured output, because they crash pytest-xdist workers."""
    report = yield
    report.sections = [(name, text.encode(errors="backslashreplace").decode()) for name, text in report.sections]
    return report
