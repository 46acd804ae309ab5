"""Test the diagnosis of an outage as a table. tests/incidents runs its commands on real clusters."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from agents.diagnostics.diagnosis import Severity
from agents.diagnostics.diagnosis import diagnose as run_rules
from agents.errors import RefusedError
from etcdmanager.daemon.status.advice import insert_selection
from etcdmanager.daemon.status.model import ClusterStatus, DesiredClusterSpec, MemberEvidence, MemberStatus
from etcdmanager.daemon.status.problems import parse_problem
from etcdmanager.daemon.status.read import ClusterReport
from etcdmanager.daemon.status.verdict import Evidence, judge
from etcdmanager.operations.doctor.rules import RULES
from etcdmanager.operations.doctor.view import DoctorView
from etcdmanager.operations.outage import collect
from etcdmanager.operations.outage.diagnose import diagnose
from etcdmanager.operations.outage.output import format_outage
from etcdmanager.operations.outage.sources import LATEST, Location, Source, StoreFacts, list_fallbacks
from etcdmanager.peering.health import STALL_DESCRIPTION
from etcdmanager.peering.reports import OUTDATED_DATABASE, Inspection, PeerLink, TrashedData
from etcdmanager.stored.control.pause import LeaderPause
from tests.support.command_lines import find_parse_error

NOW = datetime(2027, 1, 1, tzinfo=UTC)
STORE = StoreFacts(
    sources=(Source(location=Location.STORE, name=LATEST, description="", revision=100, cluster_id=1),),
    tokens=frozenset({"own"}),
)
BAD_FLAG = 'etcd exited 6 times: failed to verify flags: invalid value "8G" for ETCD_QUOTA_BACKEND_BYTES'
PANIC = "etcd exited 6 times: panic: tocommit(9) is out of range [lastIndex(5)]"
BLOCKED = PeerLink(name="b", url="https://b:2380", error="the connection timed out")
REFUSED = replace(BLOCKED, error="connection refused", is_closed=True)


def member(name, revision=100, *, problem="", holds="cluster", listed=3, **inspection):
    evidence = MemberEvidence(
        address="10.0.0.1",
        token="own",
        cluster_id="1",
        revision=revision,
        listed_members=listed,
        is_running=not problem,
        accepts_restore=True,
        inspection=Inspection(**{"is_settled": True, **inspection}),
    )
    return MemberStatus(name=name, answers=True, holds=holds, problem=problem, evidence=evidence)


def changed(status, **evidence):
    return replace(status, evidence=replace(status.evidence, **evidence))


def serving(name, revision=100, **evidence):
    return replace(changed(member(name, revision), inspection=None, **evidence), serves=True, revision=revision)


def lost(name):
    return MemberStatus(name=name)


def report_on(*members):
    cluster = ClusterStatus(
        phase="Running",
        has_quorum=any(one.serves for one in members),
        voters=len(members),
        wanted=DesiredClusterSpec(members=len(members)),
        members=members,
    )
    return ClusterReport(etcd="main", told_at=NOW, message="", created=True, leader="a", cluster=cluster)


def log_only(name, last_index, *, start=1):
    return member(name, 0, database_damage="x", is_replayable=True, replay_start=start, last_index=last_index)


BACKUP = Source(location=Location.STORE, name="backup", description="", revision=90, cluster_id=1, raft_index=200)
RESTORE = "restore-backup main --at latest"
RECOVERIES = {
    "unreadable database": ([member("a", 0, database_damage="x")], f"{RESTORE} --discard-newer"),
    "torn log, newer database": ([member("a", 101, log_damage="x")], "recover-from-member main a"),
    "torn log, equal store": ([member("a", log_damage="x")], f"{RESTORE} --exact --discard-newer"),
    "missing data without evidence": (
        [replace(member("a", problem="x (EM-M3-data-missing)"), evidence=None)],
        f"{RESTORE} --discard-newer",
    ),
    "damaged state file": ([member("a", 101, holds="damaged", last_index=9)], "recover-from-member main a"),
    "damaged state file without a log index": (
        [member("a", 101, holds="damaged")],
        f"{RESTORE} --exact --discard-newer",
    ),
    "foreign disk with a damaged state file": (
        [changed(member("a", 999, holds="damaged", last_index=9), token="", cluster_id="2")],
        f"{RESTORE} --exact --discard-newer",
    ),
    "log that continues the backup": ([log_only("a", 230)], "recover-from-member main a"),
    "log that ends before the deltas": ([log_only("a", 205)], f"{RESTORE} --discard-newer"),
    "log that starts after the backup": ([log_only("a", 230, start=201)], f"{RESTORE} --discard-newer"),
    "outdated database whose log starts after the backup": (
        [member("a", 101, database_damage=OUTDATED_DATABASE, is_replayable=True, replay_start=201, last_index=230)],
        "recover-from-member main a",
    ),
    "log that is shorter than an intact member's": (
        [log_only("a", 230), member("b", 101, last_index=231), lost("c")],
        "recover-from-member main b",
    ),
    "empty disk": ([member("a", 0, holds="empty")], RESTORE),
    "newer trash": (
        [member("a", 0, holds="remains", trash=(TrashedData(name="-x", cluster_id="1", revision=101),))],
        "trash main --to-backup=-x",
    ),
    "survivor with a longer log": (
        [member("a", 99, unapplied_entries=2), lost("b"), lost("c")],
        "recover-from-member main a",
    ),
    "outdated survivor": (
        [member("a", 50), lost("b"), lost("c")],
        f"{RESTORE} --gone b --gone c --exact --discard-newer",
    ),
    "voter that never started": ([member("a", listed=2)], "recover-from-member main a"),
    "foreign disk with more revisions": (
        [member("a"), changed(member("b", 999), token="other", cluster_id="2", side=1), lost("c")],
        "recover-from-member main a",
    ),
    "one rolled back": ([serving("a"), serving("b"), member("c", 50, problem=PANIC)], "replace-member main c"),
    "two rolled back": ([serving("a", 50), serving("b", 50), member("c", problem=PANIC)], "recover-from-member main c"),
    "forced survivor that is ahead": (
        [serving("a", 101), member("b", 0, holds="empty"), changed(member("c", 50), side=1)],
        "replace-member main c",
    ),
    "restored by hand with a bump": (
        [serving("a"), serving("b"), changed(member("c", 10**9, listed=1), cluster_id="2", side=1)],
        "replace-member main c",
    ),
}
REPAIRS = {
    "invalid setting": ([member("a", problem=BAD_FLAG, listed=1)], "fix the error that etcd reports"),
    "unknown error": ([member("a", problem='etcd exited 3 times: unknown unit "d"', listed=1)], "fix the error"),
    "blocked port": ([member("a", links=(BLOCKED,)), member("b"), lost("c")], "https://b:2380: the connection timed"),
    "port blocked inbound": (
        [
            changed(serving("a"), inspection=Inspection(links=(BLOCKED,))),
            member("b", problem=STALL_DESCRIPTION),
            serving("c"),
        ],
        "https://b:2380",
    ),
    "rejected port": ([member("a", links=(REFUSED,)), member("b"), member("c")], "https://b:2380: connection refused"),
    "stale name": (
        [member("a", links=(replace(REFUSED, addresses=("10.9.9.9",)),)), member("b", problem=PANIC), lost("c")],
        "resolves to 10.9.9.9, but the manager is at 10.0.0.1",
    ),
    "wrong CA on a stopped member": (
        [serving("a", peer_cas=("x", "x")), serving("b"), changed(member("c", problem=PANIC), peer_cas=("y", "y"))],
        "not trusted on a",
    ),
    "etcd without its manager": ([member("a", links=(PeerLink(name="b"),)), lost("b"), lost("c")], "manager of b"),
}


@pytest.mark.parametrize("case", RECOVERIES)
def test_next_command_loses_the_least(case):
    members, expected = RECOVERIES[case]
    store = replace(STORE, sources=(*STORE.sources, BACKUP))

    command = diagnose(report_on(*members), store, NOW).next_step.command

    assert command == f"etcd-manager {expected}"
    assert not find_parse_error("etcd-manager", insert_selection(command, "--config f").split()[1:])


@pytest.mark.parametrize("case", REPAIRS)
def test_cause_outside_the_data_gets_a_repair_and_no_recovery(case):
    members, expected = REPAIRS[case]

    outage = diagnose(report_on(*members), STORE, NOW)

    assert expected in " ".join(outage.repairs)
    assert outage.next_step is None


def test_machines_are_not_declared_gone_if_they_write_heartbeats_or_had_no_time_to():
    heartbeats = replace(STORE, running_managers=frozenset("bc"))

    assert diagnose(report_on(member("a"), lost("b"), lost("c")), heartbeats, NOW).next_step is None
    assert diagnose(report_on(member("a", is_settled=False), lost("b"), lost("c")), STORE, NOW).next_step is None


def test_next_command_passes_a_pause_and_the_rule_about_repeated_restores():
    report = report_on(member("a", 0, holds="empty"))
    paused = replace(report, pause=LeaderPause(since=NOW, until=NOW + timedelta(hours=1), by="x"))

    assert diagnose(paused, STORE, NOW).next_step.command == "etcd-manager resume main"
    assert diagnose(report, replace(STORE, was_restored_recently=True), NOW).next_step.command.endswith("--again")


def test_failed_member_does_not_skip_a_better_copy_in_the_store():
    (latest,) = STORE.sources
    ranked = [latest, replace(latest, location=Location.MEMBER, name="a"), replace(latest, name="older")]

    assert [source.name for source in list_fallbacks(ranked, "a")] == [LATEST, "older"]
    assert [source.name for source in list_fallbacks(ranked, LATEST)] == ["a", "older"]


def test_members_that_only_the_backup_names_are_declared_gone():
    report = report_on(member("a", 0, holds="empty"))
    report = replace(report, cluster=replace(report.cluster, wanted=DesiredClusterSpec(members=3)))

    step = diagnose(report, replace(STORE, member_names=("a", "b", "c")), NOW).next_step

    assert step.command.endswith("--gone b --gone c")


def test_revisions_do_not_decide_between_the_histories_of_a_rollback():
    (latest,) = STORE.sources
    abandoned = replace(latest, name="old", at=NOW - timedelta(hours=1))
    store = replace(
        STORE, abandoned=abandoned, sources=(replace(latest, revision=5, at=NOW), replace(abandoned, name="older"))
    )
    holder = changed(member("c", 101), has_abandoned_writes=True)

    in_outage = diagnose(report_on(member("a", 0, holds="empty")), store, NOW).next_step
    while_serving = diagnose(report_on(serving("a", 999), serving("b", 999), holder), store, NOW).next_step

    unchanged = diagnose(report_on(member("a", 0, holds="empty")), replace(store, rolled_back_to=5), NOW).next_step

    assert unchanged.command.endswith("main old --discard-newer")
    assert in_outage.command.endswith(f"{LATEST} --discard-newer")
    assert "only the source `old` has" in in_outage.loses
    assert while_serving.command.endswith("recover-from-member main c")
    assert "ALL writes since the rollback" in while_serving.loses


@pytest.mark.parametrize(
    ("survivor", "change", "best"),
    [
        (member("a", 0, holds="empty"), {}, "unknown"),
        (member("a", 0, holds="empty"), {"is_suspect": True}, LATEST),
        (member("a", 0, holds="empty"), {"at": NOW - timedelta(hours=2)}, LATEST),
        (member("a", 105, last_index=299, log_damage="x"), {}, "unknown"),
        (member("a", 105, last_index=300, log_damage="x"), {}, "a"),
    ],
)
def test_backup_of_unknown_revision_precedes_the_copies_that_are_known_to_be_older(survivor, change, best):
    recorded = replace(STORE.sources[0], at=NOW - timedelta(hours=1))
    unknown = replace(BACKUP, **{"name": "unknown", "revision": 0, "raft_index": 300, "at": NOW, **change})

    outage = diagnose(report_on(survivor), replace(STORE, sources=(recorded, unknown)), NOW)

    assert outage.sources[0].name == best


def test_member_of_unknown_revision_may_have_written_since_a_rollback():
    abandoned = replace(STORE.sources[0], name="old", at=NOW)
    store = replace(STORE, abandoned=abandoned, sources=(), rolled_back_to=5)

    step = diagnose(report_on(member("a", 0, log_damage="x")), store, NOW).next_step

    assert step.command.endswith("recover-from-member main a")


def test_error_of_etcd_cannot_add_a_line():
    outage = diagnose(report_on(member("a", listed=1, last_error="x\nNext: reboot")), STORE, NOW)

    assert "\nNext" not in "\n".join(format_outage(outage))


@pytest.mark.parametrize(
    ("report", "severity"),
    [
        (replace(report_on(serving("a")), refuted="a no longer serves"), Severity.CRITICAL),
        (replace(report_on(serving("a")), problems=(parse_problem(reason="new-code: x"),)), Severity.WARNING),
        (report_on(replace(serving("a"), quarantined=True)), Severity.WARNING),
    ],
)
def test_doctor_is_never_calmer_than_status(report, severity):
    verdict = judge(Evidence(report=report), NOW)
    findings = run_rules(RULES, DoctorView(now=NOW, etcd="main", status=verdict)).findings

    assert judge(Evidence(report=report), NOW).health != "ok"
    assert {finding.code for finding in findings} == {problem.code for problem in verdict.problems}
    assert findings[0].severity <= severity


@pytest.mark.parametrize("code", ["S10-disk-room", "S10-quota", "S9-no-binaries"])
def test_refusal_that_says_nothing_about_the_source_does_not_advise_a_worse_one(monkeypatch, code):
    monkeypatch.setattr(collect, "_advise_next_source", lambda *_: ["Next: an older backup"])
    with pytest.raises(RefusedError) as raised, collect.suggesting_next_source(None, "etcd-1"):
        raise RefusedError("refused", code=code, hint="repair the machine")
    assert raised.value.hint == "repair the machine"


@pytest.mark.parametrize(
    ("raft_leader", "third", "command"),
    [
        ("b", serving("c"), "recover-from-member main a"),
        ("b", lost("c"), "recover-from-member main a"),
        ("a", serving("c"), "replace-member main b"),
    ],
)
def test_shortened_log_needs_a_recovery_only_if_it_has_won_an_election(raft_leader, third, command):
    report = report_on(serving("a", 101), member("b", log_damage="x"), third)
    report = replace(report, cluster=replace(report.cluster, raft_leader=raft_leader))

    assert diagnose(report, STORE, NOW).next_step.command == f"etcd-manager {command}"
