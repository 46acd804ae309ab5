"""Run a rollback by reading the machine's unit state and converging to the state saved in the run history."""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import suppress

from agents.clock import Clock
from agents.codec.documents import parse_json
from agents.errors import AgentError, NotFoundError
from agents.host.distribution import parse_os_release
from agents.host.machine import (
    read_os_release,
)
from agents.host.protocol import Host
from agents.host.reading import list_names_if_exists
from nodeup.assets.cache import CACHE_DIRECTORY, AssetCache
from nodeup.certificates.inventory import find_certificate_readers
from nodeup.engine.converge import ConvergeResult, converge
from nodeup.engine.graph import StepGraph
from nodeup.engine.history import KEPT_RUNS, RecordedRun, prune_history
from nodeup.engine.ownership import read_manifest, write_manifest
from nodeup.engine.probe import probe_endpoint
from nodeup.engine.recorder import ChangeRecorder
from nodeup.engine.rollback_graph import CurrentUnitState, build_rollback_graph
from nodeup.paths import MANIFESTS
from nodeup.planners.component_files import find_read_once_containers_in_manifests
from nodeup.resources.context import RunContext
from nodeup.resources.journal import ActionJournal, DigestCache
from nodeup.resources.revert import SavedVersion, verify_saved_content
from nodeup.resources.systemctl import show_unit_properties
from nodeup.resources.units.records import STAMP_DIRECTORY
from nodeup.run.stability_check import check_stability
from nodeup.session.options import select_host_for_facts

log = logging.getLogger(__name__)


def build_rollback_context(host: Host, clock: Clock) -> RunContext:
    """Return an engine context without assets or keysets, for steps that do not need the cluster spec."""
    digests = DigestCache(host)
    return RunContext(
        distribution=parse_os_release(read_os_release(select_host_for_facts(host))),
        clock=clock,
        assets=AssetCache(host, CACHE_DIRECTORY, (), digest=digests.digest),
        digests=digests,
        journal=ActionJournal(host),
        keysets={},
        probe=probe_endpoint,
    )


def plan_rollback(
    host: Host, runs: tuple[RecordedRun, ...], target: RecordedRun, *, on_machine: bool = True
) -> StepGraph:
    """Return the graph that restores the state from before the run `target`.

    If `on_machine` is False, the host is a rendered directory and only files are restored.

    Raises:
        NotFoundError: If a saved unit file is missing.
        VerificationError: If a saved unit file is corrupt.
    """

    def read_saved_text(version: SavedVersion) -> str:
        return host.read(verify_saved_content(host, version)).decode(errors="replace")

    changed = {change.path for run in runs for change in run.changes}
    return build_rollback_graph(
        runs, target, units=read_unit_state(host, changed) if on_machine else None, text_of=read_saved_text
    )


def execute_rollback(graph: StepGraph, host: Host, context: RunContext, recorder: ChangeRecorder) -> ConvergeResult:
    """Apply a rollback graph. The rollback is recorded like any other run, so it can be rolled back too."""
    try:
        # The saved files have the hooks' edits already, and a hook that appends would make its edit twice.
        result = converge(graph, host, context, before_change=recorder.record_before_change, overwrites=())
        result = check_stability(result, graph, host, context)
    finally:
        context.digests.save()
    recorder.record_end(complete=result.is_complete)
    try:
        manifest = read_manifest(host)
        write_manifest(host, manifest)
        prune_history(host, manifest.restorable_digests, most_runs=KEPT_RUNS)
    except AgentError as error:
        log.warning("failed to update the ownership manifest and run history: %s", error)
    return result


def read_unit_state(host: Host, changed: Collection[str] = ()) -> CurrentUnitState:
    """Read the state of units and containers that is needed to plan a rollback.

    The result has each unit's recorded input files, the running units, and the containers that read any of the
    `changed` files only at startup. On a host without systemd, no unit is reported as running.
    """
    inputs, hooks = read_started_units(host)
    running = {
        name
        for name in inputs
        if (show_unit_properties(host, name) or {}).get("ActiveState") in {"active", "reloading", "activating"}
    }
    manifests = []
    for name in list_names_if_exists(host, MANIFESTS):
        # Skip unreadable entries. An operator may have put a directory or a dangling symlink there.
        with suppress(AgentError):
            manifests.append(host.read(f"{MANIFESTS}/{name}"))
    return CurrentUnitState(
        inputs=inputs,
        running=frozenset(running),
        readers=(*find_certificate_readers(changed), *find_read_once_containers_in_manifests(manifests, changed)),
        hooks=hooks,
    )


def read_started_units(host: Host) -> tuple[dict[str, tuple[str, ...]], frozenset[str]]:
    """Return the input files of each unit that nodeup has started, and the names of the hooks among these units."""
    inputs: dict[str, tuple[str, ...]] = {}
    hooks = set[str]()
    for name in list_names_if_exists(host, STAMP_DIRECTORY):
        try:
            document = parse_json(host.read(f"{STAMP_DIRECTORY}/{name}"))
            inputs[str(document["unit"])] = tuple(sorted(path for path in document["inputs"] if path != "definition"))
            if document.get("hook"):
                hooks.add(str(document["unit"]))
        except NotFoundError, ValueError, KeyError, TypeError:
            continue
    return inputs, frozenset(hooks)
