"""The doctor rules for a recorder's store, under the IDs of the corresponding rules for managers. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from agents.diagnostics.diagnosis import DiagnosedProblem, DoctorRule, critical_problem, value_or_none, warning_problem
from etcdmanager.daemon.status.recorder import RECORDER_HINT, is_recording, list_recording_problems
from etcdmanager.operations.doctor.rules import RULES, store
from etcdmanager.operations.doctor.view import DoctorView
from etcdmanager.stored.backups.storage.freshness import CheckLevel

#: The rules about the store, clocks, requests and the database quota, which apply unchanged.
_SHARED_RULES = frozenset({"EM009", "EM010", "EM011", "EM012", "EM014", "EM015", "EM024", "EM025", "EM045", "EM054"})
_SETTING_RULES = frozenset({"EM090", "EM091"})


def select_rules(view: DoctorView) -> tuple[DoctorRule[DoctorView], ...]:
    """Return the rules that apply to the view's store. A recorder repairs nothing, so most rules do not."""
    report = value_or_none(view.store.report)
    if report is None or not report.is_recorded:
        return RULES
    return (
        *(rule for rule in RULES if rule.id in _SHARED_RULES | _SETTING_RULES),
        DoctorRule(id="EM031", title="no recorder is recording", check=_check_recorder_exists),
        DoctorRule(id="EM050", title="there is no recent verified backup", check=_check_backups),
        DoctorRule(id="EM051", title="the recorder reports a problem", check=_check_recording),
        DoctorRule(id="EM052", title="no restore drill has run recently, or the last one failed", check=_check_drill),
    )


def _check_recorder_exists(view: DoctorView) -> Iterator[DiagnosedProblem]:
    report = value_or_none(view.store.report)
    if report is not None and not is_recording(report, view.leader_time):
        problems = list_recording_problems(report, view.leader_time)
        yield critical_problem(
            "no recorder is recording: etcd may still be serving, but its changes are not backed up",
            evidence="; ".join(problem.reason for problem in problems),
            fix="; ".join(problem.hint for problem in problems if problem.hint),
        )


def _check_recording(view: DoctorView) -> Iterator[DiagnosedProblem]:
    report = value_or_none(view.store.report)
    if report is not None and is_recording(report, view.leader_time):
        for problem in list_recording_problems(report, view.leader_time):
            says = f"recorder {report.told_by} reports a problem"
            yield warning_problem(says, evidence=problem.reason, fix=problem.hint or RECORDER_HINT)


def _check_backups(view: DoctorView) -> Iterator[DiagnosedProblem]:
    """Report a missing or old backup. Only the recorder knows the interval, so its report can excuse an old one."""
    verdict = value_or_none(view.store.backups)
    report = value_or_none(view.store.report)
    if verdict is None or report is None or verdict.level is not CheckLevel.CRITICAL:
        return
    if verdict.age is None or report.cluster.backup_stale or not is_recording(report, view.leader_time):
        yield critical_problem("there is no recent verified backup", evidence=verdict.message, fix=RECORDER_HINT)


def _check_drill(view: DoctorView) -> Iterator[DiagnosedProblem]:
    for problem in store.check_restore_drill(view):
        yield replace(problem, fix=problem.fix.partition("; to schedule drills")[0])
