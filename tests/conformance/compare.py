"""Compare nodeup's task documents with upstream's, and identify the intended differences (differences.yaml).

File contents in a structured format are compared after parsing. Everything else must match exactly, including types.
"""

from __future__ import annotations

import fnmatch
import json
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.conformance.corpus import ExpectedTask
from tests.conformance.dump import DumpedTask

DIFFERENCES = Path(__file__).with_name("differences.yaml")

_ABSENT = "(absent)"

#: Maps a glob for a file's path to the format of its contents. The first match wins.
_FORMATS = (
    ("*/hosts.toml", "text"),
    ("*.manifest", "yaml"),
    ("*.yaml", "yaml"),
    ("*.json", "json"),
    ("*.toml", "toml"),
    ("/var/lib/kubelet/kubelet.conf", "yaml"),
    ("/var/lib/kubelet/credential-provider.conf", "yaml"),
    ("/etc/kubernetes/authn.config", "yaml"),
    ("*/99-disable-network-hotplug.cfg", "yaml"),
    ("*.csv", "lines"),
)

#: Lists that upstream generates in random order, as (file path, field).
_UNORDERED = {
    ("/var/lib/kubelet/credential-provider.conf", "contents.providers[0].matchImages"),
    ("known_tokens.csv", "contents"),
}


@dataclass(frozen=True, slots=True)
class Difference:
    """A field that differs, or a whole task that is "missing" or "extra". For a whole task, `field` is empty."""

    key: str
    field: str
    actual: object
    expected: object


@dataclass(frozen=True, slots=True)
class DifferenceRule:
    """An intended difference. Its globs have the same syntax as in the corpus' own compare.py."""

    case: str
    kind: str
    name: str
    field: str | None
    reason: str

    def covers(self, case: str, difference: Difference) -> bool:
        if not self.matches_task(case, difference.key):
            return False
        if self.field is None:
            return True
        return bool(difference.field) and _matches_glob(difference.field, self.field)

    def matches_task(self, case: str, key: str) -> bool:
        """Return whether the rule applies to the task `key` of the given case."""
        kind, _, name = key.partition("/")
        return _matches_glob(case, self.case) and _matches_glob(kind, self.kind) and _matches_glob(name, self.name)


def load_rules() -> tuple[DifferenceRule, ...]:
    entries = yaml.safe_load(DIFFERENCES.read_text()) or []
    return tuple(
        DifferenceRule(
            case=str(entry.get("case", "*")),
            kind=str(entry.get("kind", "*")),
            name=str(entry.get("name", "*")),
            field=entry.get("field"),
            reason=str(entry["reason"]),
        )
        for entry in entries
    )


def compare(actual: Mapping[str, DumpedTask], expected: Mapping[str, ExpectedTask]) -> tuple[Difference, ...]:
    """Return all differences, sorted by task key and field."""
    return tuple(
        difference
        for key in sorted(set(actual) | set(expected))
        for difference in _compare_task(key, actual.get(key), expected.get(key))
    )


def _compare_task(key: str, actual: DumpedTask | None, expected: ExpectedTask | None) -> Iterator[Difference]:
    if actual is None:
        yield Difference(key, "", "missing", "")
        return
    if expected is None:
        yield Difference(key, "", "extra", "")
        return
    path = key.partition("/")[2]
    yield from _compare_values(
        key, path, "", _with_parsed_contents(path, actual.document), _with_parsed_contents(path, expected.document)
    )
    for field in sorted(expected.derived):
        if actual.derived.get(field) != expected.derived[field]:
            yield Difference(key, f"derived.{field}", actual.derived.get(field, _ABSENT), expected.derived[field])


def _compare_values(key: str, path: str, field: str, actual: object, expected: object) -> Iterator[Difference]:
    if isinstance(actual, dict) and isinstance(expected, dict):
        for name in sorted(set(actual) | set(expected), key=str):
            inner = f"{field}.{name}" if field else str(name)
            yield from _compare_values(key, path, inner, actual.get(name, _ABSENT), expected.get(name, _ABSENT))
        return
    if isinstance(actual, list) and isinstance(expected, list):
        if (path, field) in _UNORDERED or (path.rsplit("/", 1)[-1], field) in _UNORDERED:
            actual, expected = (
                sorted(x, key=lambda v: json.dumps(v, sort_keys=True, default=str)) for x in (actual, expected)
            )
        if len(actual) == len(expected) and any(isinstance(item, dict) for item in expected):
            for index, (left, right) in enumerate(zip(actual, expected, strict=True)):
                yield from _compare_values(key, path, f"{field}[{index}]", left, right)
            return
    if type(actual) is not type(expected) or actual != expected:
        yield Difference(key, field, actual, expected)


def _with_parsed_contents(path: str, document: Mapping[str, object]) -> dict[str, object]:
    contents = document.get("contents")
    return (
        dict(document)
        if not isinstance(contents, str)
        else dict(document) | {"contents": _parse_contents(path, contents)}
    )


def _parse_contents(path: str, text: str) -> object:
    form = next((form for pattern, form in _FORMATS if fnmatch.fnmatchcase(path, pattern)), "text")
    try:
        match form:
            case "yaml":
                loaded = [d for d in yaml.load_all(text, Loader=yaml.CSafeLoader) if d is not None]
                return loaded[0] if len(loaded) == 1 and isinstance(loaded[0], dict | list) else text
            case "toml":
                return tomllib.loads(text)
            case "json":
                return json.loads(text)
            case "lines":
                return text.splitlines()
    except ValueError, yaml.YAMLError:
        return text
    return text


def _matches_glob(text: str, pattern: str) -> bool:
    escaped = pattern.replace("[", "[[]")
    return fnmatch.fnmatchcase(text, escaped)
