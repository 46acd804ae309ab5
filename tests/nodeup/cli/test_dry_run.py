"""`--dry-run --yes` shows the plan, and leaves every file of the machine as it was."""

from __future__ import annotations

import pytest

from agents.exit_codes import ExitCode
from tests.support.node_directory import Node, tree

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(
    "line",
    [
        "apply --conf {conf}",
        "rollback --yes --hold",
        "reset --conf {conf} --yes --cluster demo.example.com",
        "certs renew kubelet --conf {conf} --yes",
    ],
    ids=lambda line: line.split()[0],
)
def test_dry_run_reports_pending_changes_and_makes_none(applied: Node, line: str) -> None:
    (applied.root / "etc/kubernetes/manifests/kube-scheduler.manifest").unlink()
    before = tree(applied.root)

    words = line.format(conf=applied.conf).split()
    applied.nodeup(*words, "--root", str(applied.root), "--dry-run", code=ExitCode.FINDING)

    assert tree(applied.root) == before
