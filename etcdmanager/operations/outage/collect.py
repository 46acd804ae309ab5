"""Read the store as far as a diagnosis needs it, and diagnose."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime

from agents.diagnostics.diagnosis import Unknown
from agents.errors import AgentError, BusyError, DeadlineError, SpecError, none_on_error
from etcdmanager.daemon.status.read import ClusterReport
from etcdmanager.operations.doctor.time_limit import TimeLimit
from etcdmanager.operations.outage.diagnose import Outage, diagnose, has_rival_data, needs_diagnosis, plan_recovery
from etcdmanager.operations.outage.members import classify_members
from etcdmanager.operations.outage.output import format_next_step, format_sources
from etcdmanager.operations.outage.sources import StoreFacts, list_fallbacks, rank_sources
from etcdmanager.operations.outage.store_facts import read_store_facts
from etcdmanager.operations.target.latest_report import read_latest_report
from etcdmanager.operations.target.target import Target
from etcdmanager.peering.health import DENIED_CODE

#: Prefixes of the codes of errors that do not depend on the source, and whose own hints say how to continue.
_UNRELATED_CODES = (
    *("S1-", "S3-", "S7-", "S8-", "S9-", "S10-", "paused", "gone-", "cluster-name", "consent", "withdrawn"),
    *("store-", "download", "etcd-binary-missing", "backup-key-missing", "time-not-covered"),
)


def diagnose_cluster(target: Target, report: ClusterReport) -> Outage | None:
    """Return the diagnosis, or None if the report shows nothing to diagnose. A store that fails is part of it."""
    now = datetime.now(UTC)
    if not needs_diagnosis(report, now):
        return None
    if report.cluster.has_quorum and not has_rival_data(report) and not report.has_problem(DENIED_CODE):
        return diagnose(report, StoreFacts(), now)
    store = TimeLimit().observe(lambda: read_store_facts(target, now))()
    return diagnose(report, StoreFacts(error=store.reason) if isinstance(store, Unknown) else store, now)


@contextmanager
def suggesting_next_source(target: Target, source: str) -> Iterator[None]:
    """If the recovery from `source` fails and no member serves, add the command for the next source to the hint."""
    try:
        yield
    except BusyError, DeadlineError, SpecError:
        raise
    except AgentError as error:
        if not error.code.startswith(_UNRELATED_CODES):
            advice = none_on_error(AgentError, lambda: _advise_next_source(target, source))
            error.hint = "\n".join(filter(None, (error.hint, *(advice or ()))))
        raise


def _advise_next_source(target: Target, failed: str) -> list[str]:
    report = read_latest_report(target)
    now = datetime.now(UTC)
    if report.is_stale(now) or (report.cluster.serving_members and not has_rival_data(report)):
        return []
    store = read_store_facts(target, now)
    # The report may still show the restore that has just failed.
    outage = diagnose(replace(report, cluster=replace(report.cluster, phase="Running")), store, now)
    if outage.next_step is None and outage.repairs:
        return [f"Repair: {repair}" for repair in outage.repairs]
    sources = rank_sources(classify_members(report.members), store)
    if not (remaining := list_fallbacks(sources, failed)):
        return ["no further source was found; for older backups, run: etcd-manager list-backups"]
    step = plan_recovery(remaining[0], report, store)
    return ["the remaining sources, least loss first:", *format_sources(remaining), *format_next_step(step)]
