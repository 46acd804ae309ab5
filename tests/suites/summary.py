"""Print what CI ran, what took longest, and what it did not run.

    python -m tests.suites.summary DIR [SUITE=REASON ...]

DIR has the files that `pytest --suite-reports` wrote. The exit status is 1 if a suite of CI is missing there, unless an
argument gives the reason.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

from tests.suites.table import SUITES, explain_skip


def print_summary(directory: Path, omitted: Mapping[str, str]) -> int:
    """Print the summary and return the exit status."""
    outcomes = {
        suite: json.loads(path.read_text()) for suite in SUITES for path in directory.glob(f"{suite.name}.json")
    }
    skips: Counter[str] = Counter()
    print("Suites that ran:")
    for suite, outcome in outcomes.items():
        failed = outcome["failed"]
        skipped = outcome["skipped"]
        print(f"  {suite.target:20} {outcome['passed']} passed, {len(failed)} failed, {sum(skipped.values())} skipped")
        for test in failed:
            print(f"    FAILED {test}")
        for message, count in skipped.items():
            skips[explain_skip(message) or f"UNEXPECTED in {suite.target}: {message}"] += count

    _print_slowest(Counter({test: time for outcome in outcomes.values() for test, time in outcome["seconds"].items()}))

    print("Tests that were skipped:")
    for reason, count in skips.most_common():
        print(f"  {count:4}  {reason}")

    missing = {suite: omitted.get(suite.name, suite.omitted_because) for suite in SUITES if suite not in outcomes}
    print("Suites that did not run:")
    for suite, reason in missing.items():
        print(f"  {suite.target:20} {reason or 'UNEXPECTED: its stage is missing, or failed before the tests ran'}")
    print("Random tests ran with fixed seeds. `make release-check` and `make test-long` run all the rest.")
    return 0 if all(missing.values()) else 1


def _print_slowest(tests: Counter[str]) -> None:
    files: Counter[str] = Counter()
    for test, seconds in tests.items():
        files[test.partition("::")[0]] += seconds
    for title, times in (("files", files), ("tests", tests)):
        print(f"Slowest {title}:")
        for name, seconds in times.most_common(10):
            print(f"  {seconds:4.0f} s  {name}")


if __name__ == "__main__":
    sys.exit(print_summary(Path(sys.argv[1]), dict(argument.split("=", 1) for argument in sys.argv[2:])))
