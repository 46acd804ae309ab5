"""Fuzz the parsers with new random inputs, under memory and time limits. Run it with `make fuzz SECONDS=…`.

Each failure is printed with its example number, and `--from NUMBER --only NAME` reproduces it. The exit code is 1 if
any example failed.
"""

from __future__ import annotations

import argparse
import faulthandler
import itertools
import random
import resource
import signal
import sys
import time
import traceback
from types import FrameType

from tests.parsers.mutation import mutate
from tests.parsers.parsing import try_parse
from tests.parsers.table import PARSERS

#: Memory limit of the whole process. All parsers together need a quarter of it.
MAX_MEMORY_BYTES = 2 << 30
#: Time limit for one example, which is a few kilobytes long.
MAX_EXAMPLE_SECONDS = 10


def main() -> int:
    """Run examples until the time limit is reached."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--seconds", type=float, default=60)
    options.add_argument(
        "--from", dest="first", type=int, default=int(time.time()) * 1000, help="start at this example number"
    )
    options.add_argument("--only", default="", choices=["", *PARSERS], metavar="NAME", help="fuzz only this parser")
    arguments = options.parse_args()
    resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    signal.signal(signal.SIGALRM, _raise_timeout)
    names = [name for name in PARSERS if arguments.only in {"", name}]
    samples = {name: PARSERS[name].sample() for name in names}
    deadline = time.monotonic() + arguments.seconds
    failures = set[str]()
    tried = 0
    for number in itertools.count(arguments.first):
        if time.monotonic() > deadline:
            break
        for name in names:
            tried += 1
            content = mutate(samples[name], random.Random(f"{name} {number}"))
            problem = _run_example(name, content)
            if problem and problem not in failures:
                failures.add(problem)
                print(f"{name}, example {number}: {content[:300]!r}\n{problem}", flush=True)
    print(f"{tried} examples for {len(names)} parsers: {len(failures)} failures")
    return 1 if failures else 0


def _run_example(name: str, content: bytes) -> str:
    """Parse `content` and return the traceback of an unexpected error, or "" if there is none."""
    # SIGALRM cannot interrupt C code that never returns, so faulthandler serves as a backstop.
    faulthandler.dump_traceback_later(2 * MAX_EXAMPLE_SECONDS, exit=True)
    signal.alarm(MAX_EXAMPLE_SECONDS)
    try:
        try_parse(PARSERS[name], content)
    except Exception:  # noqa: BLE001 - the purpose is to find unexpected exceptions
        return traceback.format_exc(limit=-3)
    finally:
        signal.alarm(0)
        faulthandler.cancel_dump_traceback_later()
    return ""


def _raise_timeout(_signal: int, _frame: FrameType | None) -> None:
    raise TimeoutError(f"the parser timed out after {MAX_EXAMPLE_SECONDS} s")


if __name__ == "__main__":
    sys.exit(main())
