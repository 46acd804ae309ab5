"""Recognize Helm releases and their uninstalls, and keep `--replace` from undoing half of an upgrade. No I/O.

`helm uninstall` marks the newest record as uninstalling, deletes the objects, and marks the record as uninstalled. It
then deletes all records, unless it keeps the history. Helm cannot upgrade a release whose record has such a mark.

Helm computes the next upgrade from its newest record. If only the objects went back to an earlier revision, that
upgrade would leave their old fields behind, and reuse the later values. `undelete` deletes nothing and runs no hooks,
so it leaves such a release to `helm rollback`.

Source: pkg/action/upgrade.go, pkg/action/rollback.go and pkg/storage/driver/util.go in helm/helm.
"""

from __future__ import annotations

import base64
import gzip
import json
import re
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from agents.errors import RefusedError
from etcdmanager.object_history.objects.names import ObjectKey
from etcdmanager.object_history.timeline.model import ChangeKind, HistoryGap, TimedChange, TimelinePoint
from etcdmanager.object_history.undelete.deletions import SAME_COMMAND, Deletion, Deletions
from etcdmanager.object_history.undelete.kinds import handler_for, load_handlers
from etcdmanager.object_history.undelete.model import (
    Action,
    Candidate,
    Document,
    Plan,
    Role,
    Step,
    format_command,
    get_field,
    get_uid,
)

#: The namespace and the name of a release.
Release = tuple[str, str]
#: The records of one release. A record is None if it is unreadable.
Records = Mapping[ObjectKey, Document | None]

RELEASE_ANNOTATION = "meta.helm.sh/release-name"
_RECORD_NAME = re.compile(r"sh\.helm\.release\.v1\.(.+)\.v\d+")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseHistory:
    """The records of one release at the time of its candidates, and now. Both have at least one record."""

    release: Release
    recorded: Records
    live: Mapping[ObjectKey, Document]


def find_rollback_refusal(
    histories: Sequence[ReleaseHistory], candidates: Sequence[Candidate], plan: Plan
) -> RefusedError | None:
    """Return a refusal if a release would have the objects of one revision, and the newest record of another."""
    steps = {step.key: step for step in plan.steps if step.action is not Action.COMPLETE}
    problems = []
    commands: list[str] = []
    for history in histories:
        members = [each for each in candidates if _is_affected(each, history.release, steps)]
        planned = {key: step.manifest for key, step in steps.items() if _is_record(key, history.release)}
        wanted = _find_wanted_record(history)
        if members and wanted and not _is_as_recorded(history, wanted, {**history.live, **planned}):
            problems.append(_describe_problem(history, wanted))
            commands += _suggest_commands(history, wanted, members, steps)
    if not problems:
        return None
    return RefusedError(
        f"--replace cannot undo a Helm upgrade, so no object was recreated or replaced: {'; '.join(problems)}",
        code="helm-release-changed",
        hint=(
            f"run: {'; then: '.join(commands)}; then repeat this command for any other objects, or omit --replace to "
            "recreate only the missing ones"
        ),
    )


def omit_rolled_back_records(
    histories: Sequence[ReleaseHistory], candidates: Mapping[ObjectKey, Candidate]
) -> dict[ObjectKey, Candidate]:
    """Return the candidates without the records of releases whose newer revision repeats the recorded one."""
    omitted = {
        key
        for history in histories
        if (wanted := _find_wanted_record(history))
        if parse_record_number(_find_newest(history.live)) > parse_record_number(wanted)
        if _is_as_recorded(history, wanted, history.live)
        for key in history.recorded
    }
    return {key: each for key, each in candidates.items() if key not in omitted or each.role is Role.NAMED}


def parse_record_key(key: ObjectKey) -> str:
    """Return the name of the release that an object records, or "" if the object is not such a record."""
    match = _RECORD_NAME.fullmatch(key.name) if handler_for(key).may_record_release else None
    return match[1] if match else ""


def list_record_prefixes(release: Release) -> list[bytes]:
    """Return the prefixes of a release's records in etcd. They also match releases whose names continue with `.v`."""
    namespace, name = release
    resources = (resource for resource, handler in load_handlers().items() if handler.may_record_release)
    return [ObjectKey(resource, "", namespace, f"sh.helm.release.v1.{name}.v").etcd_key for resource in resources]


def get_status(record: Document | None) -> object:
    """Return a record's status, such as "deployed", or None if it has none."""
    return get_field(record, "metadata", "labels", "status")


def find_release(key: ObjectKey, document: Document) -> Release:
    """Return the namespace and the name of an object's release. Both are "" if it has none."""
    if name := parse_record_key(key):
        return key.namespace, name
    annotations = document["metadata"].get("annotations") or {}
    return annotations.get("meta.helm.sh/release-namespace", ""), annotations.get(RELEASE_ANNOTATION, "")


def is_uninstalled(key: ObjectKey, document: Document) -> bool:
    """Return True for a record that `helm uninstall` has marked."""
    return bool(parse_record_key(key)) and get_status(document) in {"uninstalling", "uninstalled"}


def is_pending(key: ObjectKey, document: Document) -> bool:
    """Return True for the record of an operation in progress, during which Helm refuses to upgrade."""
    return bool(parse_record_key(key)) and str(get_status(document)).startswith("pending-")


def find_record_obstacle(candidate: Candidate, current: Document) -> str:
    """Return the reason why a live record must keep its content, or "". Only Helm can make an old revision current."""
    key = candidate.key
    status = get_status(candidate.document)
    is_named = candidate.role is Role.NAMED
    # The command that undoes a replacement names the record, and asks for exactly the state that it had.
    if is_pending(key, candidate.document) or (is_uninstalled(key, candidate.document) and not is_named):
        return f"its old state {status} would block Helm"
    if parse_record_key(key) and get_status(current) == "superseded" != status:
        if get_uid(current) == candidate.uid:
            return f"the release has a newer revision; to return to this one, run: {format_rollback_command(key)}"
        return "" if is_named else "the release has a newer revision; see helm history, and use helm rollback"
    return ""


def find_uninstalls(
    writes: Iterable[tuple[ObjectKey, TimedChange, Document | None] | HistoryGap],
    is_later: Callable[[TimelinePoint], bool],
) -> dict[ObjectKey, Deletion]:
    """Return the latest uninstall of each record, as a deletion that begins with the first mark.

    `writes` has the changes to records, with their objects. An object is None if it was deleted or is unreadable.
    Uninstalls whose beginning `is_later` are ignored.
    """
    found: dict[ObjectKey, Deletion] = {}
    values: dict[ObjectKey, bytes | None] = {}
    marked = set[ObjectKey]()
    for write in writes:
        if isinstance(write, HistoryGap):
            values.clear()
            marked = set() if write.is_restore else marked
            continue
        key, change, document = write
        start = TimelinePoint(revision=change.revision, time=change.time, chain=change.chain)
        if change.value is None and key in marked:
            found[key] = replace(found[key], end_revision=change.revision, end_time=change.time)
        if document is None or not is_uninstalled(key, document):
            marked.discard(key)
            values[key] = change.value
            if change.value and key in found:
                found[key] = replace(found[key], is_recreated=True)
        elif key in marked and get_status(document) == "uninstalled":
            found[key] = replace(found[key], end_time=found[key].end_time or change.time)
        elif key not in marked and get_status(document) == "uninstalling" and not is_later(start):
            marked.add(key)
            found[key] = Deletion(
                key=key, revision=change.revision, time=change.time, chain=change.chain, last_value=values.get(key)
            )
    return found


def include_uninstalls(deletions: Deletions, uninstalls: Mapping[ObjectKey, Deletion]) -> Deletions:
    """Return the deletions with each uninstall in place of the removal that ended it, if there was one."""
    merged = dict(deletions)
    for key, uninstall in uninstalls.items():
        others = (each for each in merged.get(key, ()) if each.end_revision != uninstall.end_revision)
        merged[key] = sorted((*others, uninstall), key=lambda each: each.position)
    return merged


def mark_pruned_records(deletions: Deletions, writes: Sequence[tuple[ObjectKey, TimedChange]]) -> Deletions:
    """Mark the Helm records that were deleted just before a higher version was created, as --history-max does."""
    created: defaultdict[tuple[str, str], list[tuple[int, datetime]]] = defaultdict(list)
    marked = dict(deletions)
    for key, change in reversed(writes):
        later = created[key.namespace, parse_record_key(key)]
        version = parse_record_number(key)
        if change.kind is ChangeKind.CREATED:
            later.append((version, change.time))
        elif key in marked and later and later[-1][0] > version and later[-1][1] - change.time <= SAME_COMMAND:
            marked[key] = [
                replace(each, is_pruned=True) if each.revision == change.revision else each for each in marked[key]
            ]
    return marked


def _is_record(key: ObjectKey, release: Release) -> bool:
    return (key.namespace, parse_record_key(key)) == release


def _is_affected(candidate: Candidate, release: Release, steps: Mapping[ObjectKey, Step]) -> bool:
    """A record that is selected without its name stands for the whole release, even if no object differs."""
    if parse_record_key(candidate.key):
        return _is_record(candidate.key, release) and candidate.role is not Role.NAMED
    return candidate.key in steps and find_release(candidate.key, candidate.document) == release


def _find_newest(records: Records) -> ObjectKey:
    return max(records, key=parse_record_number)


def _list_finished(history: ReleaseHistory) -> dict[ObjectKey, Document]:
    """Return the recorded revisions that were not pending. The live record stands in for an unreadable one."""
    records = {key: document or history.live.get(key, {}) for key, document in history.recorded.items()}
    return {key: document for key, document in records.items() if not is_pending(key, document)}


def _find_wanted_record(history: ReleaseHistory) -> ObjectKey | None:
    """Return the record of the revision that was deployed, or None if the release was not installed."""
    finished = _list_finished(history)
    if not finished or get_status(history.recorded[_find_newest(finished)]) == "uninstalled":
        return None
    deployed = {key: each for key, each in finished.items() if get_status(each) in {"deployed", "uninstalling"}}
    return _find_newest(deployed or finished)


def _is_as_recorded(history: ReleaseHistory, wanted: ObjectKey, records: Mapping[ObjectKey, Document]) -> bool:
    """Return True if the newest of `records` repeats the wanted revision, or still a failure that had followed it."""
    newest = _find_newest(records)
    if is_pending(newest, records[newest]) or is_uninstalled(newest, records[newest]):
        return False
    finished = _list_finished(history)
    accepted = {wanted}
    # A retry that has succeeded has the same content as the failed revision, but has changed the objects.
    if get_status(records[newest]) != "deployed":
        accepted.add(_find_newest(finished))
    contents = [_read_content(key, finished[key]) for key in accepted]
    return _read_content(newest, records[newest]) in contents


def _parse_revision(key: ObjectKey, record: Document | None) -> Document | None:
    """Return the revision in a record, or None if it cannot be parsed."""
    payload = get_field(record, "data", "release")
    try:
        # Helm encodes the payload, and a Secret encodes it again.
        encoded = base64.b64decode(payload) if handler_for(key).has_encoded_data else payload
        revision = json.loads(gzip.decompress(base64.b64decode(encoded)))
    except ValueError, TypeError, OSError, EOFError, zlib.error:
        return None
    return revision if isinstance(revision, dict) else None


def _read_content(key: ObjectKey, record: Document) -> object:
    """Return the parts of a revision that a rollback copies. A record that cannot be parsed equals only itself."""
    if (revision := _parse_revision(key, record)) is None:
        return key, get_field(record, "data", "release")
    return [get_field(revision, *path) or None for path in (("manifest",), ("config",), ("chart", "metadata"))]


def _is_in_live_history(history: ReleaseHistory, wanted: ObjectKey) -> bool:
    if (live := history.live.get(wanted)) is None:
        return False
    return _read_content(wanted, live) == _read_content(wanted, history.recorded[wanted] or live)


def _describe_problem(history: ReleaseHistory, wanted: ObjectKey) -> str:
    namespace, name = history.release
    newest = _find_newest(history.live)
    text = (
        f"release {name} in {namespace} was at revision {parse_record_number(wanted)}, and is now at revision "
        f"{parse_record_number(newest)} ({get_status(history.live[newest])})"
    )
    if _is_in_live_history(history, wanted):
        return text
    return f"{text} of a new installation" if wanted in history.live else f"{text} without the earlier record"


def _suggest_commands(
    history: ReleaseHistory, wanted: ObjectKey, members: Sequence[Candidate], steps: Mapping[ObjectKey, Step]
) -> Iterator[str]:
    """Yield the commands that return a release to the wanted revision, in order."""
    namespace, name = history.release
    at = ("--at", str(members[0].revision)) if members[0].is_time_chosen else ()
    if not _is_in_live_history(history, wanted):
        if parse_record_number(wanted) >= parse_record_number(_find_newest(history.live)):
            # The release was installed again, and the old records would cover all new ones.
            yield " ".join((f"etcd-manager undelete --release {name}", "--namespace", namespace, *at, "--replace"))
            return
        yield format_command([wanted], *at, *["--replace"] if wanted in history.live else [])
    for each in members:
        # Helm would create a claim without its volume.
        if handler_for(each.key).holds_data and steps[each.key].action is Action.CREATE:
            yield format_command([each.key], *at)
    # With Helm 4's server-side apply, a rollback fails if another client has changed one of the fields.
    revision = _parse_revision(wanted, history.recorded[wanted] or history.live.get(wanted))
    yield format_rollback_command(wanted) + (
        " --force-conflicts" if get_field(revision, "apply_method") == "ssa" else ""
    )


def parse_record_number(key: ObjectKey) -> int:
    """Return the number of the revision that a record describes."""
    return int(key.name.rpartition(".v")[2])


def format_rollback_command(record: ObjectKey) -> str:
    """Return the command that deploys a record's revision again."""
    arguments = f"{parse_record_key(record)} {parse_record_number(record)} --namespace {record.namespace}"
    driver = handler_for(record).helm_driver
    return f"HELM_DRIVER={driver} helm rollback {arguments}" if driver else f"helm rollback {arguments}"
