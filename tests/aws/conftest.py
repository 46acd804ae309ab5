from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.machines.conftest import executable

__all__ = ["executable"]


@pytest.fixture
def step_report(request: pytest.FixtureRequest) -> Iterator[None]:
    """Print how long the step took and what the client saw, or the machines' logs if it failed."""
    cluster = request.getfixturevalue("cluster")
    start = time.time()
    failures = request.session.testsfailed
    yield
    if request.session.testsfailed > failures:
        print(cluster.diagnostics())
    writes = cluster.writer.count_since(start)
    gap = cluster.writer.longest_gap(start)
    print(f"\n{request.node.name}: {time.time() - start:.0f} s, {writes} acknowledged writes, longest gap {gap:.0f} s")
