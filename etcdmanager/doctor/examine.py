"""Collect data from the backup store and the local machine, and evaluate all doctor rules against it.

Collection errors are recorded in the view as `Unknown` values and are never raised.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime

from agents.diagnostics.diagnosis import DiagnosedProblem, Diagnosis, Unknown, diagnose
from agents.host.protocol import Host
from agents.stores.protocol import Store
from etcdmanager.backups.storage.store import BackupStore
from etcdmanager.config.spec import ManagerConfig
from etcdmanager.doctor.collectors.node import collect_node_view
from etcdmanager.doctor.collectors.store import collect_store_view, to_store_time
from etcdmanager.doctor.rules.recorder import select_rules
from etcdmanager.doctor.view import DoctorNodeView, DoctorView
from etcdmanager.status.advice import insert_cluster_name, strip_kops_hints


def collect_doctor_view(  # noqa: PLR0913 - a released signature
    store: Store,
    etcd: str,
    *,
    host: Host,
    config: ManagerConfig | Unknown | None,
    now: Callable[[], datetime],
    probe: bool,
    backups: BackupStore | None = None,
) -> DoctorView:
    """Collect the state of the backup store and of this node concurrently.

    `config` is this node's manager configuration. It is None if this machine is not a control-plane node, and `Unknown`
    if the configuration cannot be read. Pass `backups` to count only the backups that its keys accept.
    """
    with ThreadPoolExecutor(max_workers=2) as pool:
        store_future = pool.submit(collect_store_view, store, etcd, now=now, probe=probe, backups=backups)
        node = DoctorNodeView()
        if isinstance(config, Unknown):
            node = DoctorNodeView(volume=config)
        elif config is not None:
            node = collect_node_view(host, config, etcd, now=now)
        store_view = store_future.result()
        # Use the store's clock. If the local clock is wrong, the leader lock would appear expired and all backups would
        # appear old.
        return DoctorView(now=to_store_time(now(), store_view.clock_ahead), etcd=etcd, store=store_view, node=node)


def run_diagnosis(look: Callable[[], DoctorView], *, with_kops: bool = True) -> tuple[DoctorView, Diagnosis]:
    """Collect the cluster's state and diagnose it, then repeat both steps to confirm any findings.

    The parts of the state are collected at different moments, so a cluster that is changing can appear broken in a
    single collection.
    """
    view = look()
    before = _evaluate_rules(view, with_kops=with_kops)
    if not before.findings:
        return view, before
    view = look()
    return view, keep_confirmed_findings(before, _evaluate_rules(view, with_kops=with_kops))


def _evaluate_rules(view: DoctorView, *, with_kops: bool = True) -> Diagnosis:
    """Evaluate all rules, and add the name of this etcd cluster to the commands that the findings suggest."""
    diagnosis = diagnose(select_rules(view), view)

    def with_cluster_name(finding: DiagnosedProblem) -> DiagnosedProblem:
        fix = finding.fix if with_kops else strip_kops_hints(finding.fix)
        return replace(
            finding, evidence=insert_cluster_name(finding.evidence, view.etcd), fix=insert_cluster_name(fix, view.etcd)
        )

    return replace(
        diagnosis,
        findings=tuple(replace(finding, found=with_cluster_name(finding.found)) for finding in diagnosis.findings),
    )


def keep_confirmed_findings(before: Diagnosis, now: Diagnosis) -> Diagnosis:
    """Return the second diagnosis, keeping only findings of rules that also fired in the first diagnosis."""
    rules = {finding.rule for finding in before.findings}
    return replace(now, findings=tuple(finding for finding in now.findings if finding.rule in rules))
