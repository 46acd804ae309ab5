"""Decide from repeated observations whether a node is healthy after a change. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from enum import Enum

#: All checks must pass this long without a restart. kubelet checks its runtime and network plugin every five seconds.
STABLE_FOR = timedelta(seconds=5)
#: The same after a crash was seen. It outlasts a process that fails shortly after every start.
STABLE_AFTER_CRASH_FOR = timedelta(seconds=15)
#: A component that has crashed this often, although everything before it was healthy, will not recover. With kubelet's
#: backoff, a container reaches this number after about 15 seconds.
CRASH_LOOP_EXITS = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """One observation of one component."""

    #: The subject of a sentence, such as "kubelet.service" or "pod kube-scheduler".
    name: str
    #: The rest of that sentence, or "" if the component is healthy.
    problem: str = ""
    #: A value that changes when the component restarts.
    instance: str = ""
    #: The IDs of the component's processes or containers that have exited.
    exits: frozenset[str] = frozenset()
    #: The unit, or the container's log directory, whose log explains a problem. "" if there is no such log.
    log_source: str = ""
    #: True if the problem harms the whole cluster for as long as it lasts.
    is_urgent: bool = False


class Verdict(Enum):
    """The decision of the health gate."""

    WAIT = "Wait"
    HEALTHY = "Healthy"
    CRASH_LOOP = "CrashLoop"
    TIMED_OUT = "TimedOut"


@dataclass(frozen=True, slots=True, kw_only=True)
class GateState:
    """The summary of all observations so far."""

    #: The first check that fails now, or None if all pass.
    failing: Check | None = None
    #: The check that failed or restarted most recently, or None if there was none.
    last_failing: Check | None = None
    #: The monotonic time since which all checks have passed without a restart, or None if one fails now.
    healthy_since: float | None = None
    instances: Mapping[str, str] = field(default_factory=dict)
    seen_exits: frozenset[str] = frozenset()
    #: The number of crashes that each component is to blame for.
    crashes: Mapping[str, int] = field(default_factory=dict)


def add_observation(state: GateState, checks: Sequence[Check], *, ignored: Collection[str], now: float) -> GateState:
    """Return the state after another observation. `ignored` names the checks that failed before the change.

    `checks` lists each component after those that it needs. Only the first failing component is blamed for its exits,
    because kube-scheduler, for example, always exits while the API server is down.
    """
    relevant = [check for check in checks if check.name not in ignored]
    failing = next((check for check in relevant if check.problem), None)
    restarted = next(
        (check for check in relevant if state.instances.get(check.name, check.instance) != check.instance), None
    )
    crashes = dict(state.crashes)
    if failing is not None and (new_exits := failing.exits - state.seen_exits):
        crashes[failing.name] = crashes.get(failing.name, 0) + len(new_exits)
    since = now if restarted is not None or state.healthy_since is None else state.healthy_since
    return GateState(
        failing=failing,
        last_failing=failing or restarted or state.last_failing,
        healthy_since=since if failing is None else None,
        instances={check.name: check.instance for check in relevant},
        seen_exits=state.seen_exits.union(*(check.exits for check in relevant)),
        crashes=crashes,
    )


def find_urgent_problem(checks: Sequence[Check], *, ignored: Collection[str]) -> str:
    """Return the first urgent problem that did not exist before the change, or ""."""
    return next((f"{c.name} {c.problem}" for c in checks if c.is_urgent and c.name not in ignored), "")


def decide_verdict(state: GateState, *, now: float, deadline: float) -> Verdict:
    """Return the verdict. A node that is healthy at the deadline gets the time that it needs to prove stable."""
    if state.failing is not None and state.crashes.get(state.failing.name, 0) >= CRASH_LOOP_EXITS:
        return Verdict.CRASH_LOOP
    if state.healthy_since is None:
        return Verdict.TIMED_OUT if now >= deadline else Verdict.WAIT
    needed = (STABLE_AFTER_CRASH_FOR if max(state.crashes.values(), default=0) > 1 else STABLE_FOR).total_seconds()
    if now - state.healthy_since >= needed:
        return Verdict.HEALTHY
    return Verdict.TIMED_OUT if state.healthy_since > deadline + needed else Verdict.WAIT


def describe_failure(state: GateState, verdict: Verdict) -> str:
    """Return the cause of a negative verdict."""
    check = state.last_failing
    if check is None:
        return "the node did not become healthy in time"
    if verdict is Verdict.CRASH_LOOP:
        return f"{check.name} keeps crashing"
    return f"timed out: {check.name} {check.problem or 'keeps restarting'}"
