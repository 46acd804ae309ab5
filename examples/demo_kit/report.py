"""Record and print the demo's steps with their durations and results."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field


class DemoCheckError(Exception):
    """A check in the demo failed. The message gives the expected and the actual result."""


def check(holds: bool, what: str) -> None:  # noqa: FBT001 - takes a condition and a message, like assert
    """Raise `DemoCheckError` with the message `what` if the condition is false."""
    if not holds:
        raise DemoCheckError(what)


@dataclass(slots=True, kw_only=True)
class DemoStep:
    """One step of the demo."""

    title: str
    seconds: float = 0.0
    ok: bool = False
    #: Results to display, which the step appends while it runs.
    facts: list[str] = field(default_factory=list)


class DemoReport:
    """The progress output of the demo."""

    @contextmanager
    def step(self, title: str) -> Iterator[DemoStep]:
        """Time the block as one step. An exception marks the step as failed and is propagated."""
        step = DemoStep(title=title)
        print(f"   {title} …", flush=True)
        started = time.monotonic()
        try:
            yield step
            step.ok = True
        finally:
            step.seconds = time.monotonic() - started
            print(f" {'✓' if step.ok else '✗'} {step.seconds:6.1f} s  {title}: {'; '.join(step.facts)}", flush=True)
