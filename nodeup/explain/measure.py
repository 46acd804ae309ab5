"""Find the inputs that determine a planned value by changing each input and planning again. No I/O.

Planners are pure and fast (20 ms for a whole control-plane plan, 1 to 8 ms for one planner), so no hand-maintained
table is needed. An input matters if and only if a different value produces a different result. Tracking which fields
are *read* would not work, because planners read fields far from where they use them and read many that have no effect.

This method has two blind spots. It misses an input that matters only if a second input is also changed. It also cannot
measure an input if planners reject every alternative value. Such inputs are listed as "checked".
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from agents.errors import AgentError
from nodeup.explain.variations import InputSource, InputVariation
from nodeup.planners.context import PlanContext

Value = TypeVar("Value")

#: Splits text into lines. Each flag in a long line of flags (as in an environment file) counts as a separate line.
_LINE_SEPARATOR = re.compile(r"\n| (?=--)|(?<=\")(?=--)")


@dataclass(frozen=True, slots=True, kw_only=True)
class InputInfluence(Generic[Value]):
    """An input of the plan that affects the explained item, with the results of changing that input."""

    source: InputSource
    path: str
    #: The current value of the input. Empty if the value is not shown.
    value: str
    #: The values that the explained item took when this input was changed, if they differ from the original. Empty if
    #: planners rejected every alternative input value.
    results: tuple[Value, ...] = field(repr=False)

    @property
    def is_effect_unknown(self) -> bool:
        """True if the input's effect could not be measured, because planners rejected every alternative value."""
        return not self.results

    @property
    def text(self) -> str:
        """The input's source, path and value as human-readable text."""
        where = "" if self.source is InputSource.CONFIGURATION else f"{self.source.value} "
        value = f" = {self.value}" if self.value else ""
        return f"{where}{self.path}{value}"


def measure_influences(
    base: Value, project: Callable[[PlanContext], Value], inputs: Iterable[InputVariation]
) -> tuple[InputInfluence[Value], ...]:
    """Return the inputs that change the result if they are given a different value, in input order.

    `project` computes the result from a plan context, and `base` is the result for the unchanged inputs.
    """
    measured = []
    for variation in inputs:
        results = []
        rejected = 0
        for make in variation.made:
            try:
                result = project(make())
            # Planners may raise any of these errors for an artificial value that no real cluster has.
            except (AgentError, ValueError, LookupError, TypeError):
                rejected += 1
                continue
            if result != base:
                results.append(result)
        if results or (variation.made and rejected == len(variation.made)):
            measured.append(
                InputInfluence(
                    source=variation.source, path=variation.path, value=variation.value, results=tuple(results)
                )
            )
    return tuple(measured)


def split_lines_and_flags(text: str) -> list[str]:
    """Split text into lines, with each flag on its own line."""
    return _LINE_SEPARATOR.split(text.rstrip("\n"))


def group_influences_by_line(
    base: str, found: Iterable[InputInfluence[str | None]]
) -> Mapping[int, tuple[InputInfluence[str | None], ...]]:
    """Map each zero-based line number of `base` to the inputs that change or remove that line."""
    lines = split_lines_and_flags(base)
    marked: dict[int, list[InputInfluence[str | None]]] = {}
    for influence in found:
        touched: set[int] = set()
        for result in influence.results:
            touched |= _find_changed_lines(lines, split_lines_and_flags(result)) if result is not None else set()
        for index in sorted(touched):
            marked.setdefault(index, []).append(influence)
    return {index: tuple(line_influences) for index, line_influences in marked.items()}


def _find_changed_lines(lines: list[str], other: list[str]) -> set[int]:
    matcher = difflib.SequenceMatcher(a=lines, b=other, autojunk=False)
    return {index for kind, begin, end, _, _ in matcher.get_opcodes() if kind != "equal" for index in range(begin, end)}
