"""List every restart of a version change, for `etcd-manager upgrade --plan`. No I/O.

The plan is built by simulating `next_version_step` until the desired version is reached.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import assert_never

from agents.values.versions import Version
from etcdmanager.daemon.leader.rules.versions_path import (
    Blocked,
    DowngradeObsolete,
    DowngradeRequired,
    MemberVersions,
    VersionMove,
    can_revert,
    next_version_step,
)
from etcdmanager.etcd.features import get_major_minor

#: Upper bound on the length of a plan. A real plan has three restarts for each of a few minor versions, so a longer one
#: indicates a loop.
_MAX_STEPS = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionPlanStep:
    """One step of a version change plan.

    If the `peer` field is set, the step restarts that member with the version in the `to` field. Otherwise the `text`
    field describes the step.
    """

    peer: str = ""
    before: str = ""
    to: str = ""
    text: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionPlan:
    """The steps of a version change.

    If the steps do not reach the desired version, the `blocked` field explains why.
    """

    steps: tuple[VersionPlanStep, ...]
    blocked: Blocked | None = None

    @property
    def restart_count(self) -> int:
        """The total number of member restarts in the plan."""
        return sum(1 for step in self.steps if step.peer)


# This function is complex because it has one case for each step type.
def build_version_plan(  # noqa: C901
    wanted: Version, runners: Sequence[MemberVersions], *, available: Sequence[Version]
) -> VersionPlan:
    """Build the plan for reaching the desired etcd version.

    `runners` holds the members' versions, and must be in restart order with the raft leader last.
    """
    members = list(runners)
    steps = list[VersionPlanStep]()
    for index, member in enumerate(runners):
        if member.runs is None and can_revert(member.asked, to=wanted) and wanted in available:
            text = "roll back this member, which is down, unless etcd has already converted its data"
            steps.append(VersionPlanStep(peer=member.peer, before=str(member.asked), to=str(wanted), text=text))
            members[index] = replace(member, asked=wanted, runs=wanted)
    for _ in range(_MAX_STEPS):
        next_step = next_version_step(
            wanted, members, available=available, cluster=min(r.version for r in members) if members else None
        )
        match next_step:
            case None:
                return VersionPlan(steps=tuple(steps))
            case Blocked():
                return VersionPlan(steps=tuple(steps), blocked=next_step)
            case VersionMove(to=to, peers=peers):
                if not peers:
                    return VersionPlan(steps=tuple(steps), blocked=_CHANGE_IN_PROGRESS)
                missing = _check_version_installed(to, available)
                if missing is not None:
                    return VersionPlan(steps=tuple(steps), blocked=missing)
                index = next(i for i, r in enumerate(members) if r.peer in peers)
                steps.append(VersionPlanStep(peer=members[index].peer, before=str(members[index].version), to=str(to)))
                members[index] = replace(members[index], asked=to, runs=to)
            case DowngradeRequired(to=to):
                steps.append(VersionPlanStep(text=f"enable etcd's downgrade mode for {to.major}.{to.minor}"))
                members = [replace(r, downgrade_target=to, storage=to) for r in members]
            case DowngradeObsolete():
                steps.append(VersionPlanStep(text="cancel etcd's downgrade mode"))
                members = [replace(r, downgrade_target=None, storage=None) for r in members]
            case _:
                assert_never(next_step)
        members = [
            r if get_major_minor(r.version) >= (3, 6) else replace(r, downgrade_target=None, storage=None)
            for r in members
        ]
    raise AssertionError(f"the plan for version {wanted} does not terminate: {steps}")


def _check_version_installed(to: Version, available: Sequence[Version]) -> Blocked | None:
    if to in available:
        return None
    return Blocked(
        code="upgrade-needs-binaries",
        reason=f"etcd {to} is not installed on every member",
        hint=f"install etcd in /opt/etcd-v{to} on every member",
    )


_CHANGE_IN_PROGRESS = Blocked(
    code="upgrade-under-way", reason="a member is changing its version and has not started with the new one yet"
)
