"""Record the inputs with which a unit was started, and decide from that record whether it needs a restart.

The desired state lists the paths of the unit's input files, and a stamp file records their digests at the last
successful start. If a run crashes between writing a configuration file and restarting the unit, the next run therefore
performs the restart.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from functools import partial

from agents.codec.documents import parse_json
from agents.errors import NotFoundError, none_on_error
from agents.host.protocol import Host
from nodeup.paths import STATE_DIRECTORY
from nodeup.resources.context import RunContext
from nodeup.resources.systemctl import STARTED, query_systemctl
from nodeup.resources.units.etcd_volume import find_pending_volume
from nodeup.resources.units.planned import PlannedUnit, parse_input_paths
from nodeup.resources.units.state import is_busy, is_starting, parse_restart_count

#: Directory with one file per unit, which records the digests of the unit's input files at its last successful start.
STAMP_DIRECTORY = f"{STATE_DIRECTORY}/units"
#: The directory of marker files for oneshot units that have run. It is cleared at boot.
RAN_MARKER_DIRECTORY = "/run/node-agents/ran"
#: Upstream's nodeup writes this file, with a new certificate, in every run.
_KUBELET_KUBECONFIG = "/var/lib/kubelet/kubeconfig"


def compute_input_digests(
    unit: PlannedUnit, host: Host, context: RunContext, planned: str | None = None
) -> dict[str, str]:
    """Return the digest of each input file, and of the unit's definition or else of `planned`."""
    path = unit.path(context)
    definition = planned or read_text_or_none(host, path)
    if definition is None:
        definition = query_systemctl(host, "cat", unit.full_name) or ""
    inputs = unit.list_input_paths(definition, path)
    digests = {name: none_on_error(NotFoundError, partial(context.digest, name)) or "absent" for name in inputs}
    digests["definition"] = hashlib.sha256(definition.encode()).hexdigest()
    return digests


def write_input_digests(
    unit: PlannedUnit, digests: Mapping[str, str], shown: Mapping[str, str], host: Host, *, is_queued: bool = False
) -> None:
    """Write the unit's stamp file, with the restart count from the properties in `shown`.

    `is_queued` records that the start had not finished, so that a hook may still edit the inputs before it.
    """
    document = {"unit": unit.full_name, "inputs": dict(digests), "restarts": parse_restart_count(shown)}
    if is_queued:
        document["queued"] = True
    stamp = json.dumps({**document, "hook": True} if unit.is_hook else document, indent=1, sort_keys=True) + "\n"
    host.write(f"{STAMP_DIRECTORY}/{unit.full_name}.json", stamp.encode(), mode=0o600)


def find_restart_reason(unit: PlannedUnit, host: Host, context: RunContext, properties: Mapping[str, str]) -> str:
    """Return the reason why the running unit has outdated inputs, or "" if it is up to date.

    A unit that its package started, and that has no known inputs, counts as up to date.
    """
    if unit.is_hook and context.is_pending(unit.rerun_journal_key):
        return "files that the hook may edit were rewritten"
    ran_once = properties.get("Type") == "oneshot" and properties.get("ActiveState") != "active"
    kind = "was run" if ran_once else "was started"
    stamp = read_text_or_none(host, f"{STAMP_DIRECTORY}/{unit.full_name}.json")
    if stamp is None and (unit.is_hook or unit.full_name.endswith(".mount")):
        # Upstream's nodeup started the unit. A restart could format a disk again, or unmount one that is in use.
        return ""
    if stamp is None:
        # The unit was started at boot or by a nodeup process that was killed. Restarting it now would interrupt its
        # work.
        is_in_progress = unit.may_exit and is_starting(properties)
        has_known_inputs = not is_in_progress and (unit.definition is not None or bool(unit.restart_on))
        return f"there is no record of the configuration with which the unit {kind}" if has_known_inputs else ""
    try:
        recorded_digests = parse_json(stamp)["inputs"]
    except ValueError, KeyError, TypeError:
        return f"the record of its last start, {STAMP_DIRECTORY}/{unit.full_name}.json, is corrupt"
    current_digests = compute_input_digests(unit, host, context)
    changed = sorted(
        name
        for name in current_digests.keys() | recorded_digests.keys()
        if current_digests.get(name) != recorded_digests.get(name) and name not in unit.ignored_inputs
    )
    if changed and was_start_queued(unit, host):
        changed = [name for name in changed if not _is_read_by_queued_start(name, unit, properties, host, context)]
    if unit.path(context) in unit.ignored_inputs:
        changed = [name for name in changed if name != "definition"]
    if unit.is_hook and context.is_pending(unit.stability_journal_key):
        # Ignore changes that a running hook may be making itself, such as downloading its own binary or writing its
        # own environment file.
        changed = [
            name for name in changed if name in unit.restart_on or name not in parse_input_paths(unit.definition or "")
        ]
    return f"changed since it {kind}: {', '.join(changed)}" if changed else ""


def was_start_queued(unit: PlannedUnit, host: Host) -> bool:
    """Return True if nodeup did not see the end of the unit's last start."""
    try:
        return bool(parse_json(host.read(f"{STAMP_DIRECTORY}/{unit.full_name}.json"))["queued"])
    except NotFoundError, ValueError, KeyError, TypeError:
        return False


def is_written_before_start(path: str, shown: Mapping[str, str], host: Host, context: RunContext) -> bool:
    """Return True if the file was last written before the unit's main process started."""
    age = context.monotonic() - int(shown.get(STARTED) or 0) / 1e6
    stat = host.stat(path)
    return stat is not None and stat.mtime_ns < (context.now().timestamp() - age) * 1e9


def get_ran_marker_path(unit: PlannedUnit) -> str:
    """Return the path of the marker file that shows that a oneshot unit has run since boot."""
    return f"{RAN_MARKER_DIRECTORY}/{unit.full_name}"


def is_unrecorded_hook(unit: PlannedUnit, host: Host, context: RunContext) -> bool:
    """Return True for a hook that has no stamp file and is not marked as due."""
    if not (unit.is_hook and unit.running and unit.definition) or context.is_pending(unit.rerun_journal_key):
        return False
    return host.stat(f"{STAMP_DIRECTORY}/{unit.full_name}.json") is None


def was_started_by_upstream(unit: PlannedUnit, host: Host, context: RunContext) -> bool:
    """Return True if upstream's nodeup has run since boot with this hook installed, and so has started it."""
    if not is_unrecorded_hook(unit, host, context) or (unit_file := host.stat(unit.path(context))) is None:
        return False
    booted_ns = (context.now().timestamp() - context.monotonic()) * 1e9
    return any(stat is not None and stat.mtime_ns > booted_ns for stat in (unit_file, host.stat(_KUBELET_KUBECONFIG)))


def read_properties(unit: PlannedUnit, host: Host, context: RunContext) -> Mapping[str, str] | None:
    """Return the unit's systemd properties, corrected for state that systemd does not keep.

    A unit that may exit is reported as a oneshot. It is also reported as started if nodeup recorded a run that
    systemd has forgotten.

    systemd unloads a service as soon as it exits, unless a loaded unit depends on it through Wants=. No unit
    depends on a hook, and the dependencies on a newly enabled unit are known only after a reload. Unloading also
    discards the result of a failed start condition.
    """
    properties = None if unit.is_template else context.show_unit(host, unit.full_name)
    if properties is not None and find_pending_volume(unit.full_name, host) is not None:
        return {**properties, "ConditionResult": "no", "ConditionTimestampMonotonic": "1"}
    if properties is None or not unit.may_exit:
        return properties
    is_forgotten = properties.get(STARTED) == "0" and (
        host.stat(get_ran_marker_path(unit)) is not None or was_started_by_upstream(unit, host, context)
    )
    return {**properties, "Type": "oneshot", STARTED: "1" if is_forgotten else properties.get(STARTED, "0")}


def clear_start_records(host: Host, name: str) -> None:
    """Remove a unit's start records before stopping it, so that a oneshot runs again if it is needed later."""
    host.remove(f"{STAMP_DIRECTORY}/{name}.json")
    host.remove(f"{RAN_MARKER_DIRECTORY}/{name}")


def read_restart_count_at_start(host: Host, name: str) -> int:
    """Return systemd's restart count for the unit at the time that nodeup started it.

    This baseline is needed because systemd does not always reset the count to 0.
    """
    try:
        return int(parse_json(host.read(f"{STAMP_DIRECTORY}/{name}.json"))["restarts"])
    except NotFoundError, ValueError, KeyError, TypeError:
        return 0


def read_text_or_none(host: Host, path: str) -> str | None:
    """Return the text of a file, or None if it does not exist."""
    return none_on_error(NotFoundError, lambda: host.read(path).decode(errors="replace"))


def _is_read_by_queued_start(
    name: str, unit: PlannedUnit, shown: Mapping[str, str], host: Host, context: RunContext
) -> bool:
    """Return True if the unit has read, or is going to read, an input that changed after its start was queued."""
    if is_busy(shown) and shown.get("SubState") in {"dead", "failed", "condition", "start-pre"}:
        return True
    return is_written_before_start(unit.path(context) if name == "definition" else name, shown, host, context)
