"""Decide what an operator should do about members that do not serve. No I/O.

a connection between running machines fails       repair it; a recovered cluster would fail in the same way
etcd's authentication denies the managers         turn it off, or else restore without it
a quorum serves, and no other member is ahead     replace each member that cannot rejoin
the members that can be repaired are a quorum     repair them; nothing is lost
otherwise                                         recover from the best source
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from agents.diagnostics.diagnosis import TIMED_OUT
from etcdmanager.daemon.status.model import MemberStatus
from etcdmanager.daemon.status.problems import STORE_HINT
from etcdmanager.daemon.status.read import ClusterReport
from etcdmanager.etcd.quorum import quorum_size
from etcdmanager.operations.outage.members import (
    Condition,
    Member,
    classify_members,
    describe_member,
    list_machine_repairs,
    list_network_repairs,
)
from etcdmanager.operations.outage.sources import (
    LATEST,
    Location,
    Source,
    StoreFacts,
    is_undoing_rollback,
    rank_sources,
)
from etcdmanager.peering.health import DENIED_CODE

_REPAIRABLE = frozenset({Condition.INTACT, Condition.BLOCKED, Condition.CUT_OFF})


@dataclass(frozen=True, slots=True, kw_only=True)
class NextStep:
    """A command without the options that select the cluster, and what it would lose."""

    command: str
    loses: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Outage:
    """The diagnosis."""

    #: Each member's name, and what was observed about it.
    seen: tuple[tuple[str, Sequence[str]], ...]
    sources: tuple[Source, ...] = ()
    #: The fixes that lose no data.
    repairs: tuple[str, ...] = ()
    #: The condition for the next step, or the reason why there is none.
    verdict: str = ""
    next_step: NextStep | None = None


def needs_diagnosis(report: ClusterReport, now: datetime) -> bool:
    """Return whether a current report shows an outage, or a member with data that does not serve."""
    cluster = report.cluster
    if report.is_stale(now) or report.is_recorded or not report.members:
        return False
    members = classify_members(report.members)
    if cluster.phase == "Restoring":
        return bool(list_network_repairs(members))
    if cluster.phase == "NoCluster":
        return report.has_problem("S1-")
    if report.has_problem(DENIED_CODE):
        return True
    is_inspected = any(
        m.evidence.inspection and not m.status.serves and m.condition is not Condition.EMPTY for m in members
    )
    return not cluster.has_quorum or is_inspected or bool(_find_outsiders(report, members))


def has_rival_data(report: ClusterReport) -> bool:
    """Return whether a member that the serving cluster cannot use may have writes that this cluster lacks."""
    served = max((status.revision for status in report.cluster.serving_members), default=0)
    members = classify_members(report.members)
    outsiders = _find_outsiders(report, members)
    return _has_damaged_quorum(report, members) or any(
        m.evidence.side or m.evidence.has_abandoned_writes or m.revision > served for m in outsiders
    )


def diagnose(report: ClusterReport, store: StoreFacts, now: datetime) -> Outage:
    """Return what was seen, and at most one command."""
    members = _list_members(report, store)
    network = list_network_repairs(members)
    outage = Outage(
        seen=tuple((member.name, describe_member(member, members)) for member in members),
        repairs=(*network, *list_machine_repairs([m for m in members if not m.evidence.side])),
    )
    sources = tuple(rank_sources(members, store, divergent=report.cluster.inconsistent_members))
    if network or report.cluster.phase == "Restoring":
        return replace(outage, verdict="Do not start a recovery while the members cannot reach each other.")
    is_denied = report.has_problem(DENIED_CODE)
    if not is_denied and _is_inspection_pending(members, has_quorum=report.cluster.has_quorum):
        return replace(outage, verdict="The managers are still inspecting their members. Check again in ten seconds.")
    if is_denied:
        outage = _advise_without_password(outage, report, store)
    elif report.cluster.has_quorum and not _has_better_source(report, members, sources):
        outage = _advise_replacement(outage, report, members)
    elif not report.cluster.has_quorum and _can_regain_quorum(report, members):
        return replace(outage, verdict=_explain_waiting(outage, members))
    elif store.error:
        return _advise_without_store(outage, report, store.error)
    else:
        outage = _advise_recovery(replace(outage, sources=sources), report, members, store)
    if outage.next_step is not None and report.get_active_pause(now):
        resume = NextStep(command=f"etcd-manager resume {report.etcd}", loses="nothing")
        return replace(outage, verdict="The leader is paused. End the pause, and check again.", next_step=resume)
    return outage


def plan_recovery(source: Source, report: ClusterReport, store: StoreFacts) -> NextStep:
    """Return the command that recovers from a source, with every option that the safety rules require."""
    members = _list_members(report, store)
    if source.location is Location.TRASH:
        return NextStep(
            command=f"etcd-manager trash {report.etcd} {shlex.quote(f'--to-backup={source.name}')}",
            loses=f"nothing: run it on {source.machine}, where it saves the data as a backup, and check again",
        )
    if source.location is Location.MEMBER:
        words = ["recover-from-member", report.etcd, shlex.quote(source.name)]
    else:
        has_data = any(m.status.answers and m.condition is not Condition.EMPTY for m in members)
        others = [other for other in store.sources if other.name != source.name]
        has_later_writes = any(other.revision > source.revision or other.name == LATEST for other in others)
        flags = {
            "--nearest": source.name == LATEST and store.is_latest_incomplete,
            # A restore keeps the members' record of machines and disks, but theirs is older than this source.
            "--exact": any(m.revision and m.condition is not Condition.EMPTY for m in members),
            "--discard-newer": has_data or has_later_writes or store.abandoned is not None,
            "--again": store.was_restored_recently,
        }
        gone = (f"--gone {shlex.quote(m.name)}" for m in members if not m.status.answers)
        words = ["restore-backup", report.etcd, source.name, *gone, *(flag for flag, needed in flags.items() if needed)]
    return NextStep(command=f"etcd-manager {' '.join(words)}", loses=_describe_loss(source, members, store))


def describe_member_loss(name: str, report: ClusterReport, store: StoreFacts) -> str:
    """Return what a recovery from a member of the operator's choice would lose."""
    members = _list_members(report, store)
    unknown = Source(location=Location.MEMBER, name=name, description="")
    return _describe_loss(next((s for s in rank_sources(members, store) if s.name == name), unknown), members, store)


def _list_members(report: ClusterReport, store: StoreFacts) -> tuple[Member, ...]:
    """Include the members whose machines were gone before the leader started, so that it has never discovered them."""
    linked = (link.name for member in classify_members(report.members) for link in member.inspection.links)
    known = {"", *(status.name for status in report.members)}
    names = [name for name in dict.fromkeys((*store.member_names, *linked)) if name not in known]
    missing_count = max(0, report.desired_member_count - len(report.members))
    missing = (MemberStatus(name=name, problem="no machine was discovered") for name in names[:missing_count])
    return classify_members((*report.members, *missing), store.running_managers)


def _is_inspection_pending(members: Sequence[Member], *, has_quorum: bool) -> bool:
    # Upstream reports no address, and inspects nothing. A member that serves is inspected only if it is alone.
    inspected = [m for m in members if m.evidence.address]
    alone = [m for m in inspected if m.evidence.listed_members == 1 and len(inspected) > 1]
    down = [m for m in inspected if m in alone or not (m.status.serves or m.evidence.side)]
    if not has_quorum and any(m.condition is Condition.UNREACHABLE for m in members):
        return not all(m.inspection.is_settled or m.evidence.side for m in down)
    return any(m.evidence.inspection is None and m.condition is not Condition.BLOCKED for m in down)


def _explain_waiting(outage: Outage, members: Sequence[Member]) -> str:
    is_checked = any(member.evidence.inspection for member in members)
    damage = "No damage was found on a quorum of the members" if is_checked else "No manager has reported damage"
    if outage.repairs:
        return f"{damage}, so do not restore unless the repair fails. recover-from-member lists the copies."
    return f"{damage}, so do not restore yet: etcd may still be starting."


def _has_damaged_quorum(report: ClusterReport, members: Sequence[Member]) -> bool:
    """Return whether the raft leader's log was cut short, and so were the logs of those that elected it.

    They serve reads, but skip each write at an index that their databases have already passed.
    """
    leaders = (m for m in members if m.name == report.cluster.raft_leader and m.evidence.is_running)
    return report.cluster.has_quorum and any(m.inspection.log_damage and not m.status.serves for m in leaders)


def _can_regain_quorum(report: ClusterReport, members: Sequence[Member]) -> bool:
    usable = [m for m in members if not m.evidence.side and m.condition in _REPAIRABLE]
    voters = max((m.evidence.listed_members for m in usable), default=0) or report.cluster.voters or len(members)
    return len(usable) >= quorum_size(voters)


def _find_outsiders(report: ClusterReport, members: Sequence[Member]) -> list[Member]:
    """Return the members whose data the serving cluster cannot use."""
    is_unlisted = report.has_problem("unlisted-member")
    return [
        m
        for m in members
        if not m.status.serves
        and m.status.role != "learner"
        and (
            m.evidence.side
            or m.evidence.has_abandoned_writes
            or m.condition is Condition.BROKEN
            or (is_unlisted and m.status.holds == "cluster" and not m.status.is_listed)
        )
    ]


def _has_better_source(report: ClusterReport, members: Sequence[Member], sources: Sequence[Source]) -> bool:
    """Return whether the serving members are outnumbered, have another history, or are behind one of their own."""
    serving = [m for m in members if m.status.serves]
    outsiders = _find_outsiders(report, members)
    served = max((m.revision for m in serving), default=0)
    current = {source.name for source in sources if source.is_current}
    is_behind = any(m.name in current and m.revision > served and m.evidence.listed_members > 1 for m in outsiders)
    is_best = any(m.name == source.name for m in serving for source in sources[:1])
    is_displacing = len(serving) + is_best <= len(outsiders) or current.isdisjoint(m.name for m in serving)
    return _has_damaged_quorum(report, members) or (has_rival_data(report) and (is_behind or is_displacing))


def _advise_without_store(outage: Outage, report: ClusterReport, error: str) -> Outage:
    verdict = f"The backup store could not be read ({error})."
    if error != TIMED_OUT.reason:
        return replace(outage, verdict=f"{verdict} A recovery needs it.", repairs=(*outage.repairs, STORE_HINT))
    step = NextStep(command=f"etcd-manager recover-from-member {report.etcd}", loses="nothing")
    return replace(outage, verdict=f"{verdict} To compare the sources without a time limit:", next_step=step)


def _advise_without_password(outage: Outage, report: ClusterReport, store: StoreFacts) -> Outage:
    """Advise a restore from the store, because etcd lets no manager back up its current data."""
    verdict = "etcd's authentication denies the managers, and the printed etcdctl command loses nothing."
    stored = (
        source for source in rank_sources(_list_members(report, store), store) if source.location is Location.STORE
    )
    if (source := next(stored, None)) is None:
        return replace(outage, verdict=verdict)
    step = plan_recovery(source, report, store)
    step = replace(step, command=f"{step.command} --disable-auth")
    return replace(outage, verdict=f"{verdict} If you do not have root's password:", next_step=step)


def _advise_replacement(outage: Outage, report: ClusterReport, members: Sequence[Member]) -> Outage:
    member = next(iter(_find_outsiders(report, members)), None)
    if member is None:
        return replace(outage, verdict="A quorum serves, and no damaged data was found.")
    step = NextStep(
        command=f"etcd-manager replace-member {report.etcd} {shlex.quote(member.name)}",
        loses=f"any writes that only {member.name} has; its data moves to data-trashcan/",
    )
    return replace(outage, verdict=f"A quorum serves. To give {member.name} a copy of its data:", next_step=step)


def _advise_recovery(outage: Outage, report: ClusterReport, members: Sequence[Member], store: StoreFacts) -> Outage:
    repairs = list(outage.repairs)
    if gone := ", ".join(m.name for m in members if m.condition is Condition.UNREACHABLE):
        repairs.append(f"start or reconnect the machines of {gone}, or attach their volumes to new machines")
    if empty := ", ".join(m.name for m in members if m.condition is Condition.EMPTY):
        repairs.append(f"if the previous volumes of {empty} still exist, attach them")
    if len(members) < report.desired_member_count:
        repairs.append(f"start all {report.desired_member_count} machines; the leader knows only {len(members)}")
    outage = replace(outage, repairs=tuple(filter(None, (*repairs, store.latest_repair))))
    if not outage.sources:
        return replace(outage, verdict="No usable copy was found. If you have a snapshot, import it with add-backup.")
    verdict = "If that is impossible:" if repairs else ""
    if gone:
        verdict = f"If that is impossible, keep {gone} powered off until this command has finished:"
    return replace(outage, verdict=verdict, next_step=plan_recovery(outage.sources[0], report, store))


def _describe_loss(source: Source, members: Sequence[Member], store: StoreFacts) -> str:
    loss = f"any writes after revision {source.revision}" if source.revision else "any writes that this source lacks"
    if source.later_entries:
        loss += f" that are not in the log of {source.name}"
    chosen = next((m for m in members if m.name == source.name), None)
    side = chosen.evidence.side if chosen else 0
    ahead = [m for m in members if m.revision > source.last_revision]
    apart = [m for m in members if m.revision and (m.evidence.side != side or m.status.serves)]
    rivals = [m.name for m in members if m is not chosen and m in (*ahead, *apart)]
    if rivals:
        loss += f", and those that are only on {', '.join(rivals)}"
    if chosen is not None and (chosen.status.serves or (chosen.evidence.side and chosen.status.revision)):
        loss += f"; {chosen.name} still accepts writes, and those made while this command runs are lost too"
    if store.abandoned is not None and source.is_current == is_undoing_rollback(members, store):
        loss += "; ALL writes since the rollback"
    elif store.abandoned is not None:
        loss += f"; the writes that the rollback abandoned, which only the source `{store.abandoned.name}` has"
    elif not source.is_current:
        loss += "; this is NOT the history that the store last recorded"
    has_data = any(m.status.answers and m.condition is not Condition.EMPTY for m in members)
    return f"{loss}; the members' data moves to data-trashcan/" if has_data else loss
