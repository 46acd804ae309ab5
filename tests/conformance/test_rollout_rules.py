"""Check the rules for drains and reboots against configurations that kops wrote."""

from __future__ import annotations

from dataclasses import replace

import pytest

from agents.codec.documents import load_yaml
from nodeup.planners import build_plan_context
from nodeup.planners.context import Profile
from nodeup.rollout.node.preview_rules import NodeChange, find_drain_reasons, find_reboot_reasons
from nodeup.spec.node import decode_node_spec
from tests.conformance.corpus import list_cases

CASES = [case for case in list_cases() if case.name.startswith("cases/minimal-1.35/")]

pytestmark = [
    pytest.mark.conformance,
    pytest.mark.skipif(
        not CASES, reason="no conformance corpus: set KOPS_CONFORMANCE_CORPUS to its corpus.tar.xz or its directory"
    ),
]


@pytest.mark.parametrize("group", ["nodes", "master-us-test-1a"])
@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("1.35.0", "1.35.1", "nothing"),
        ("logLevel: 2", "logLevel: 4", "nothing"),
        ("dl.k8s.io", "mirror.example.com", "nothing"),
        ("2.3.4", "2.4.0", "nothing"),
        ("1.35.0", "1.36.0", "drain"),
        ("memory.available<100Mi", "memory.available<1Gi", "drain"),
        ("pause:", "other-pause:", "drain"),
        ("2.3.4", "2.5.0", "reboot"),
        ("clusterDNS: 100.64.0.10", "clusterDNS: 169.254.20.10", "reboot"),
    ],
)
def test_edit_of_a_real_configuration_gets_its_verdict(group: str, old: str, new: str, expected: str) -> None:
    case = next(case for case in CASES if case.directory.parent.name == group)
    text, spec, facts = (case.directory / "nodeupconfig.yaml").read_text(), case.load_spec(), case.load_facts()
    assert old in text
    edited = decode_node_spec(load_yaml(text.replace(old, new), where="edited"), spec.boot, where="edited")
    candidate = replace(spec, config=edited.config, kubernetes_version=edited.kubernetes_version)

    change = NodeChange(
        current=build_plan_context(spec, facts, Profile.NATIVE),
        candidate=build_plan_context(candidate, facts, Profile.NATIVE),
    )

    assert expected == (
        "reboot" if find_reboot_reasons(change) else "drain" if find_drain_reasons(change) else "nothing"
    )
