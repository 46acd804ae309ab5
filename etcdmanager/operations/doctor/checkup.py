"""Run the doctor on one cluster: diagnose it, apply the requested repairs, and diagnose it again."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import UTC, datetime

from agents.diagnostics.diagnosis import Diagnosis, Observed, Unknown, try_observe
from agents.errors import NotFoundError, SpecError, none_on_error
from agents.host.local import LocalHost
from agents.values.backup_layout import CONTROL
from etcdmanager.config.spec import ManagerConfig
from etcdmanager.daemon.status.advice import strip_kops_hints
from etcdmanager.operations.doctor.examine import collect_doctor_view, run_diagnosis
from etcdmanager.operations.doctor.time_limit import TimeLimit
from etcdmanager.operations.doctor.view import DoctorView
from etcdmanager.operations.target._internal.recorder_file import check_local_recorder
from etcdmanager.operations.target.node_config import is_config_for_target
from etcdmanager.operations.target.node_settings import read_recorder_settings
from etcdmanager.operations.target.store_urls import is_same_url
from etcdmanager.operations.target.target import Target
from etcdmanager.stored.control.url_hints import hint_for_empty_store


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkup:
    """The problems that remain, and the descriptions of the repairs that were and were not made."""

    diagnosis: Diagnosis
    fixed: list[str]
    not_fixed: list[str]


def run_checkup(
    target: Target,
    config: Observed[ManagerConfig | None],
    *,
    may_probe: bool,
    may_fix: bool,
    limit: TimeLimit | None = None,
) -> Checkup:
    """Diagnose a cluster. `may_probe` allows writing and deleting a test object in the store.

    `config` belongs to this node's manager. It is None if there is no such manager, and `Unknown` if it is unreadable.

    Raises:
        NotFoundError: If the store is empty and no manager on this node uses it.
    """
    if config is not None and not isinstance(config, Unknown) and not is_config_for_target(config, target):
        config = None  # The user selected another cluster's store, so this machine's state is irrelevant.
    limit = limit or TimeLimit()
    if config is None:
        limit.start(lambda: _require_nonempty_store(target))()

    of_recorder = _check_local_recorder(target)

    def collect(*, probe: bool) -> DoctorView:
        view = collect_doctor_view(
            target.store,
            target.etcd,
            host=LocalHost(),
            config=config,
            now=_now,
            probe=probe,
            backups=target.backups_for_checks,
            limit=limit,
        )
        return replace(view, node=replace(view.node, setting_warnings=(*view.node.setting_warnings, *of_recorder)))

    view, diagnosis = run_diagnosis(lambda: collect(probe=may_probe), with_kops=bool(target.kops_cluster))
    fixed, not_fixed = _apply_fixes(target, view, diagnosis) if may_fix else ([], [])
    if fixed:
        limit = TimeLimit()
        _, diagnosis = run_diagnosis(lambda: collect(probe=False), with_kops=bool(target.kops_cluster))
    return Checkup(diagnosis=diagnosis, fixed=fixed, not_fixed=not_fixed)


def _check_local_recorder(target: Target) -> tuple[str, ...]:
    """Return the warnings about the file of this node's recorder, unless that file names another store."""
    flags, variables = read_recorder_settings(target.etcd)
    store = flags.get("backup-store", "")
    if not flags or (store and not is_same_url(store, target.store.url)):
        return ()
    from etcdmanager.daemon.recording.etcdctl_settings import list_ignored_settings, merge_settings

    # The recorder itself refuses an invalid value.
    of_etcdctl = none_on_error(SpecError, lambda: tuple(list_ignored_settings(merge_settings({}, variables))))
    return (*check_local_recorder(target.etcd), *(of_etcdctl or ()))


def _apply_fixes(target: Target, view: DoctorView, diagnosis: Diagnosis) -> tuple[list[str], list[str]]:
    """Repair what can be repaired, and return the descriptions of the fixed and the unfixed problems."""
    from etcdmanager.operations.doctor.repair import AppliedRepair, apply_repairs

    fixed = []
    not_fixed = []
    for outcome in apply_repairs(view, diagnosis, store=target.store, host=LocalHost(), now=_now()):
        if not isinstance(outcome, AppliedRepair):
            not_fixed.append(outcome.text if target.kops_cluster else strip_kops_hints(outcome.text))
            continue
        fixed.append(outcome.text)
        target.control.ring_doorbell()
        target.record_event("doctor", outcome.text)
    return fixed, not_fixed


def _now() -> datetime:
    return datetime.now(UTC)


def _require_nonempty_store(target: Target) -> None:
    """Raise NotFoundError if the store is empty.

    An empty store that no manager on this node uses probably means that the store URL was mistyped.
    """
    contents = try_observe(lambda: target.store.child(CONTROL).list() or target.backups.list())
    if not isinstance(contents, Unknown) and not contents:
        raise NotFoundError(
            f"no etcd cluster or backup found in {target.store.url}", hint=hint_for_empty_store(target.store)
        )
