"""Settings for the Go programs of the tests. Benchmarks use the same helpers, and keep Go's defaults."""

from __future__ import annotations

import os

#: A Go program that runs for seconds needs about a fifth less CPU time with one thread and rarer garbage collection.
FRUGAL = {"GOGC": "400", "GOMAXPROCS": "1"}


def get_go_settings() -> dict[str, str]:
    """Return the settings of this process, for a program that does not inherit its environment."""
    return {name: os.environ[name] for name in FRUGAL if name in os.environ}
