"""Predict which running units and containers a plan will restart because their files change. No I/O.

Only plan output needs this prediction. When applying, nodeup compares each unit's current inputs with those it was
started with.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from nodeup.engine.diff import ResourceDiff
from nodeup.engine.graph import Step
from nodeup.resources.archive import ArchiveMembers
from nodeup.resources.container_restart import ContainerRestarts
from nodeup.resources.file import File
from nodeup.resources.image import ImageFiles
from nodeup.resources.revert import FileRevert
from nodeup.resources.unit import Unit


@dataclass(frozen=True, slots=True, kw_only=True)
class PredictedRestart:
    """A running unit or container that the plan will restart."""

    unit: str
    because: str


def predict_restarts(
    steps: Sequence[Step], differences: Sequence[ResourceDiff], *, unit_directory: str
) -> tuple[PredictedRestart, ...]:
    """Return the running units and containers that will be restarted, in plan order."""
    changing = {difference.id: difference for difference in differences}
    files = tuple(difference.desired for difference in differences if not _changes_only_attributes(difference))
    predicted = []
    for step in steps:
        if isinstance(step, Unit) and step.running:
            because = _find_restart_reason(step, changing, files, unit_directory)
            if because:
                predicted.append(PredictedRestart(unit=step.full_name, because=because))
        elif isinstance(step, ContainerRestarts):
            predicted += _predict_container_restarts(
                step, [difference.desired for difference in differences if not difference.is_creation]
            )
    return tuple(predicted)


def _changes_only_attributes(difference: ResourceDiff) -> bool:
    return not difference.is_creation and all(one.field in {"mode", "owner", "group"} for one in difference.changes)


def _find_restart_reason(
    unit: Unit, changing: Mapping[str, ResourceDiff], files: Iterable[Step], unit_directory: str
) -> str:
    difference = changing.get(unit.id)
    if difference is not None:
        actual = difference.actual
        if isinstance(actual, Unit) and unit.is_hook and actual.definition and not actual.running:
            return "the hook is not known to have succeeded since boot, so it runs again"
        if not isinstance(actual, Unit) or not actual.running:
            return ""  # A stopped unit is started, not restarted.
        if actual.stale:
            return actual.stale
        if not actual.is_adopted and any(change.field == "definition" for change in difference.changes):
            return "its unit file changes"
    inputs = unit.list_input_paths(unit.definition or "", f"{unit_directory}/{unit.full_name}")
    changed = [path for path in inputs if any(_writes_path(step, path) for step in files)]
    return f"{', '.join(changed)} changes" if changed else ""


def _predict_container_restarts(step: ContainerRestarts, files: Collection[Step]) -> Iterator[PredictedRestart]:
    """Yield a restart for each container that reads one of the changing `files` only at startup."""
    for reader in step.readers:
        if changed := [path for path in reader.files if any(_writes_path(file_step, path) for file_step in files)]:
            yield PredictedRestart(
                unit=f"container {reader.container} of pod {reader.pod}", because=f"{', '.join(changed)} changes"
            )


def _writes_path(step: Step, path: str) -> bool:
    match step:
        case File() | FileRevert():
            return step.path == path
        case ArchiveMembers() | ImageFiles():
            return path.startswith(f"{step.directory.rstrip('/')}/")
        case _:
            return False
