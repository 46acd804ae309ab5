"""Store the changes made by each run, together with the previous state, so that a run can be rolled back.

Each record is written before the change is made, so even a killed run can be rolled back.

    versions/<sha256>            previous file contents, mode 0600
    runs/<id>/run.json           the subcommand, its configuration, and whether the run completed
    runs/<id>/<hash>.json        one change: the path or unit, and its previous state

A run that changes nothing leaves no record. The newest five runs are kept, as long as their total size stays below a
limit.
"""

from __future__ import annotations

import hashlib
import json
import logging
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from datetime import datetime

from agents.codec.decode import decode
from agents.codec.documents import load_json
from agents.errors import AccessError, NotFoundError, SpecError
from agents.host.protocol import Host
from agents.host.reading import list_names_if_exists
from agents.kube.node_annotations import TASK_JOURNAL_FILE
from nodeup.paths import STATE_DIRECTORY
from nodeup.resources.revert import SAVED_VERSIONS_DIRECTORY, SavedVersion

log = logging.getLogger(__name__)


RUNS = f"{STATE_DIRECTORY}/runs"
#: Five runs are enough to roll back an upgrade that was attempted, fixed and attempted again.
KEPT_RUNS = 5
#: Size limit for saved file contents. A Kubernetes upgrade replaces about 300 MB of binaries.
KEPT_BYTES = 1 << 30


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedChange:
    """One path or unit that a run changed, with its previous state."""

    #: The id of the resource.
    id: str
    #: The changed path. Empty for a unit whose unit file nodeup does not manage.
    path: str = ""
    #: The full name of the unit. Empty if the resource is not a unit.
    unit: str = ""
    #: The previous state of the path, or None if the path did not exist.
    before: SavedVersion | None = None
    #: The file digest or symlink target that the path should have after the change. Empty if the path is removed or its
    #: new state is unknown.
    after: str = ""
    #: True if nodeup may remove the resource once it is no longer in the plan.
    owned: bool = False
    on_change: tuple[tuple[str, ...], ...] = ()
    #: Whether the unit was enabled, and whether it was running, before the change. Each is None if it does not need to
    #: be restored.
    was_enabled: bool | None = None
    was_running: bool | None = None

    @property
    def key(self) -> str:
        """The path or unit that was changed. Changes with the same key affect the same object."""
        return self.path or f"unit {self.unit}"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedRun:
    """The history record of a run that changed something."""

    #: Run ids sort chronologically.
    id: str
    began: datetime
    #: The subcommand that ran, such as "apply" or "rollback".
    verb: str = "apply"
    #: The hash of the applied configuration, as given in user data. The next field, `node`, describes the node that was
    #: configured.
    config_hash: str = ""
    node: str = ""
    #: True if every resource reached its desired state. False if the run failed or was killed.
    complete: bool = False
    changes: tuple[RecordedChange, ...] = ()


def generate_run_id(began: datetime, *, after: str = "") -> str:
    """Return a timestamp-based run id that sorts after the previous run's id (`after`).

    If the clock was set back, the result is the previous id with an incremented counter ("…Z+000002"). A counter keeps
    the file name short even if the clock was once years ahead and many runs follow.
    """
    timestamp_id = began.strftime("%Y%m%dT%H%M%S.%fZ")
    if timestamp_id > after:
        return timestamp_id
    timestamp, _, count = after.partition("+")
    return f"{timestamp}+{int(count) + 1 if count.isdigit() else 1:06}"


def read_last_run_id(host: Host) -> str:
    """Return the id of the newest stored run, or "" if there is none."""
    return max((name for name in list_names_if_exists(host, RUNS) if not name.startswith(".")), default="")


def write_run(host: Host, run: RecordedRun) -> None:
    """Write the run's `run.json`. Its changes are written separately."""
    document = {**asdict(run), "began": run.began.isoformat()}
    del document["changes"]
    host.write(f"{RUNS}/{run.id}/run.json", _encode_json(document), mode=0o600)


def write_change(host: Host, run: RecordedRun, change: RecordedChange) -> None:
    """Write a change record durably, unless this run already has one for the same path or unit.

    The first record must be kept, because it holds the state from before the run.
    """
    path = f"{RUNS}/{run.id}/{hashlib.sha256(change.key.encode()).hexdigest()[:24]}.json"
    if host.stat(path) is None:
        host.write(path, _encode_json(asdict(change)), mode=0o600)


def read_runs(host: Host, *, after: str = "") -> tuple[RecordedRun, ...]:
    """Return the runs that changed something and have an id greater than `after`, oldest first.

    Unreadable runs are skipped with a warning.
    """
    runs = []
    for name in list_names_if_exists(host, RUNS):
        if name.startswith(".") or name <= after:
            continue
        try:
            runs.append(_read_run(host, name))
        except (SpecError, NotFoundError, AccessError) as error:
            log.warning("cannot read the history record of run %s: %s", name, error)
    return tuple(run for run in sorted(runs, key=lambda run: run.id) if run.changes)


def prune_history(
    host: Host,
    keep: Iterable[str] = (),
    *,
    most_runs: int = KEPT_RUNS,
    most_bytes: int = KEPT_BYTES,
    task_baseline: str | None = None,
) -> None:
    """Delete old runs and the saved file contents that are no longer referenced.

    Contents whose digest is in `keep` are retained. The newest run is always retained, regardless of its size.

    The rollback of a rollout's task may need every run since the task started. While there is a task, nothing is
    deleted unless `task_baseline` is the id of the last run before the task. All later runs are then retained.
    """
    if task_baseline is None and host.stat(TASK_JOURNAL_FILE) is not None:
        return
    referenced = set(keep)
    sizes = {
        name: stat.size_bytes
        for name in list_names_if_exists(host, SAVED_VERSIONS_DIRECTORY)
        if (stat := host.stat(f"{SAVED_VERSIONS_DIRECTORY}/{name}")) is not None
    }
    kept: list[RecordedRun] = []
    for run in reversed(read_runs(host)):
        with_this_run = referenced | {
            change.before.sha256 for change in run.changes if change.before is not None and change.before.sha256
        }
        is_full = len(kept) >= most_runs or sum(sizes.get(digest, 0) for digest in with_this_run) > most_bytes
        if kept and is_full and (task_baseline is None or run.id <= task_baseline):
            break
        kept.append(run)
        referenced = with_this_run
    for name in set(list_names_if_exists(host, RUNS)) - {run.id for run in kept}:
        _remove_run(host, name)
    for digest in sizes.keys() - referenced:
        host.remove(f"{SAVED_VERSIONS_DIRECTORY}/{digest}")


def read_record[Record](host: Host, kind: type[Record], path: str) -> Record:
    """Decode one of the engine's JSON files into a dataclass."""
    return decode(kind, load_json(host.read(path), where=path), where=path).value


def _read_run(host: Host, name: str) -> RecordedRun:
    directory = f"{RUNS}/{name}"
    run = read_record(host, RecordedRun, f"{directory}/run.json")
    changes = [
        read_record(host, RecordedChange, f"{directory}/{entry}")
        for entry in list_names_if_exists(host, directory)
        if entry != "run.json" and entry.endswith(".json") and not entry.startswith(".")
    ]
    return replace(run, changes=tuple(sorted(changes, key=lambda change: change.key)))


def _remove_run(host: Host, name: str) -> None:
    """Delete the records of a run.

    The directory is first renamed to a hidden name. After a crash, readers ignore it and the next prune deletes it.
    """
    directory = f"{RUNS}/{name}"
    if not name.startswith("."):
        host.rename(directory, f"{RUNS}/.{name}")
        directory = f"{RUNS}/.{name}"
    for entry in list_names_if_exists(host, directory):
        host.remove(f"{directory}/{entry}")
    host.remove(directory)


def _encode_json(document: object) -> bytes:
    return json.dumps(document, indent=1, sort_keys=True).encode() + b"\n"
