"""Tests for `nodeup verify --quick`, which protokube runs to detect drift."""

from __future__ import annotations

import json

from agents.clock import SystemClock
from agents.exit_codes import ExitCode
from agents.host.rooted import RootedHost
from nodeup.status.lock import hold_apply_lock
from tests.support.node_directory import Node


def verify(node: Node, code: int) -> list[str]:
    """Run the check without a boot configuration, so that it cannot know the state store."""
    return json.loads(node.nodeup("verify", "--quick", "--json", "--root", str(node.root), code=code).stdout)["paths"]


def test_changed_and_removed_files_are_listed_until_the_next_apply(applied: Node) -> None:
    changed, removed = "/etc/containerd/config.toml", "/etc/kubernetes/manifests/kube-apiserver.manifest"
    (applied.root / changed[1:]).write_text("# edited\n")
    (applied.root / removed[1:]).unlink()
    assert verify(applied, ExitCode.FINDING) == [changed, removed]
    applied.apply()
    assert verify(applied, ExitCode.OK) == []


def test_check_is_refused_while_nodeup_holds_its_lock(applied: Node) -> None:
    with hold_apply_lock(RootedHost(applied.root), SystemClock()):
        applied.nodeup("verify", "--quick", "--root", str(applied.root), code=ExitCode.BUSY)
