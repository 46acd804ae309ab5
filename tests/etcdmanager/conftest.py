"""Configuration shared by the etcd-manager tests."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True)
def _remove_log_handler_of_command() -> Iterator[None]:
    """Remove the log handler that a command installs if it runs in the test's process.

    The handler writes to the stderr that was captured for that test, which is closed afterwards. Every later log record
    would print a traceback to the stderr of another test.
    """
    yield
    for handler in tuple(logging.root.handlers):
        if type(handler) is logging.StreamHandler:  # The handlers of pytest are subclasses.
            logging.root.removeHandler(handler)
