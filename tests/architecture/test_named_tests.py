"""Check that every test that the documentation cites exists."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
#: Matches `leader/test_decide.py::test_member_removal_never_breaks_quorum`. A bare `::test_name` refers to the
#: previous file on the line, and a trailing "…" marks a shortened name.
_NAMED = re.compile(r"`((?:[\w/]+\.py)?)(?:::(test_\w+))?(…?)`")


def _named_tests(page: str) -> Iterator[tuple[Path, str, bool]]:
    for line in (ROOT / page).read_text().splitlines():
        path = Path()
        for file_name, name, is_shortened in _NAMED.findall(line):
            if file_name:
                path = ROOT / file_name if file_name.startswith("tests/") else ROOT / "tests/etcdmanager" / file_name
            if "test_" in path.name:
                yield path, name, bool(is_shortened)


@pytest.mark.parametrize("page", ["docs/design/invariants.md", "docs/design/failure-scenarios.md"])
def test_every_test_cited_in_the_docs_exists(page: str) -> None:
    named = list(_named_tests(page))
    missing = [
        f"{path.relative_to(ROOT)}::{name}"
        for path, name, is_shortened in named
        if not path.is_file()
        or not re.search(rf"def {name}{'' if is_shortened or not name else '[(]'}", path.read_text())
    ]
    assert named
    assert not missing
