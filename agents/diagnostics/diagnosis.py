"""The problem type, and the rule engine that the `doctor` commands share.

This module performs no I/O and returns a diagnosis for any input.

    view      = examine(…)                  does I/O; a field that cannot be collected is set to Unknown
    diagnosis = diagnose(RULES, view)       no I/O; findings are sorted by severity, then by rule order
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, fields, is_dataclass, replace
from datetime import timedelta
from enum import Enum, IntEnum

from agents.errors import AgentError
from agents.values.durations import format_age


@dataclass(frozen=True, slots=True)
class Unknown:
    """Placeholder for a value that could not be collected, with the reason."""

    reason: str


type Observed[Value] = Value | Unknown

#: Placeholder for a field that was not requested or does not apply to this machine. It is never reported.
NOT_CHECKED = Unknown("")
#: The result of a collector that was still running at its deadline.
TIMED_OUT = Unknown("no result within the time limit")


def try_observe[Value](look: Callable[[], Value]) -> Observed[Value]:
    """Call the collector function `look` and return its result, or an Unknown that describes its failure.

    This catches AgentError, OSError and the errors that parsing unexpected text typically raises.
    """
    try:
        return look()
    except AgentError as error:
        return Unknown(" ".join(str(error).split()) or type(error).__name__)
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        return Unknown(f"{type(error).__name__}: {error}")


def value_or_none[Value](observed: Observed[Value]) -> Value | None:
    """Return an observed value, or None if the value is Unknown."""
    return None if isinstance(observed, Unknown) else observed


class Severity(IntEnum):
    """Severity of a finding. Lower values are more severe."""

    #: The component is down, is about to fail, or could not be recovered if it failed.
    CRITICAL = 0
    #: The component works, but an operator should investigate.
    WARNING = 1
    #: The component works as intended, but with a limitation that an operator should know.
    INFO = 2


_MARKS = {Severity.CRITICAL: "!!", Severity.WARNING: " !", Severity.INFO: " i"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that needs an operator's attention."""

    #: A stable code from docs/reference/codes.md. A problem that only a doctor rule finds gets the ID of that rule.
    code: str = ""
    severity: Severity
    #: One sentence that states the problem.
    summary: str
    #: The observation that shows the problem, and how long ago it was made.
    evidence: str
    age: timedelta = timedelta()
    #: The command or action that repairs the problem or helps to investigate it.
    fix: str
    #: The ID and the subsystem of the doctor rule that shows the problem.
    rule: str = ""
    area: Enum | None = None

    def matches(self, *codes: str) -> bool:
        """Return whether the problem has one of the codes. A code that ends with "-" is a prefix."""
        return any(self.code.startswith(code) if code.endswith("-") else self.code == code for code in codes)

    @property
    def reason(self) -> str:
        """The code and the evidence, as in a status document."""
        return self.evidence if self.code in {"", self.rule} else f"{self.code}: {self.evidence}"

    @property
    def document(self) -> dict[str, object]:
        """An entry of the JSON field `problems`."""
        return {"reason": self.reason, "hint": self.fix, **_encode_classification(self)}


def _encode_classification(problem: Problem) -> dict[str, object]:
    age_seconds = int(problem.age.total_seconds())
    return {"code": problem.code, "severity": problem.severity.name.lower(), "ageSeconds": age_seconds}


def critical_problem(summary: str, *, evidence: str, fix: str) -> Problem:
    """Return a problem of critical severity, which needs immediate action."""
    return Problem(severity=Severity.CRITICAL, summary=summary, evidence=evidence, fix=fix)


def warning_problem(summary: str, *, evidence: str, fix: str) -> Problem:
    """Return a problem of warning severity, which an operator should investigate."""
    return Problem(severity=Severity.WARNING, summary=summary, evidence=evidence, fix=fix)


@dataclass(frozen=True, slots=True, kw_only=True)
class DoctorRule[View]:
    """A diagnostic rule.

    A rule ID is never reused for a different rule. The title describes the problem that the rule detects.
    """

    id: str
    title: str
    check: Callable[[View], Iterable[Problem]]
    #: The subsystem that the rule checks, or None if the `doctor` command does not group its rules by subsystem.
    area: Enum | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Diagnosis:
    """The complete result of a `doctor` run."""

    findings: tuple[Problem, ...]
    #: Pairs of (name, reason) for the values that could not be collected.
    unseen: tuple[tuple[str, str], ...]
    rules: int

    @property
    def has_problems(self) -> bool:
        """Whether any finding is more than information."""
        return any(finding.severity is not Severity.INFO for finding in self.findings)

    @property
    def lines(self) -> Iterator[str]:
        """The diagnosis as lines of human-readable text."""
        for finding in self.findings:
            age = f" ({format_age(finding.age)} ago)" if finding.age >= timedelta(seconds=1) else ""
            yield f"{_MARKS[finding.severity]} {finding.rule}  {finding.summary}"
            yield f"     seen: {finding.reason}{age}"
            yield f"     fix:  {finding.fix}"
        for what, why in self.unseen:
            yield f" ? {what} could not be checked: {why}"
        count = len(self.findings)
        yield f"{count or 'no'} finding{'' if count == 1 else 's'} from {self.rules} rules"

    @property
    def document(self) -> dict[str, object]:
        """The diagnosis as a JSON document."""
        return {
            "items": [
                {
                    "rule": finding.rule,
                    **({} if finding.area is None else {"area": finding.area.value}),
                    **_encode_classification(finding),
                    "message": finding.summary,
                    "evidence": finding.reason,
                    "fix": finding.fix,
                }
                for finding in self.findings
            ],
            "unseen": [{"what": what, "why": why} for what, why in self.unseen],
        }


def diagnose[View](rules: Sequence[DoctorRule[View]], view: View) -> Diagnosis:
    """Run all rules on the collected data, and return the findings and the values that could not be collected."""
    findings = [
        replace(item, code=item.code or rule.id, rule=rule.id, area=rule.area)
        for rule in rules
        for item in rule.check(view)
    ]
    # The sort is stable, so findings of equal severity stay in rule order.
    return Diagnosis(
        findings=tuple(sorted(findings, key=lambda item: item.severity)),
        unseen=tuple(_iter_unknown_fields(view)),
        rules=len(rules),
    )


def _iter_unknown_fields(view: object) -> Iterator[tuple[str, str]]:
    """Yield ("section.field", reason) for each value in `view` that could not be collected."""
    for part, section in _list_fields(view):
        for name, value in _list_fields(section):
            if isinstance(value, Unknown) and value.reason:
                yield f"{part}.{name}", value.reason


def _list_fields(part: object) -> list[tuple[str, object]]:
    return [(field.name, getattr(part, field.name)) for field in fields(part)] if is_dataclass(part) else []
