"""Tests for building command-line flags from a component's configuration."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agents.errors import SpecError
from nodeup.spec import flag_tables
from nodeup.spec.flag_tables import KUBE_API_SERVER, KUBE_PROXY, KUBE_SCHEDULER, KUBELET, FlagField, FlagKind
from nodeup.spec.flags import build_flags, format_quantity_as_decimal, join_flags_like_upstream
from nodeup.spec.section import Section

TABLES = {name: table for name, table in vars(flag_tables).items() if isinstance(table, tuple) and name != "SETTINGS"}


@pytest.mark.parametrize(
    ("document", "flags"),
    [
        ({"securePort": 443}, ["--secure-port=443"]),
        (
            {"etcdServers": ["https://a:1", "https://b:2"]},
            ["--etcd-servers=https://a:1,https://b:2", "--secure-port=0"],
        ),
        ({"runtimeConfig": {"b": "false", "a": "true"}}, ["--runtime-config=a=true,b=false", "--secure-port=0"]),
        (
            {"serviceAccountKeyFile": ["/a", "/b"]},
            ["--secure-port=0", "--service-account-key-file=/a", "--service-account-key-file=/b"],
        ),
        ({"auditWebhookBatchThrottleQps": "580m"}, ["--audit-webhook-batch-throttle-qps=0.580", "--secure-port=0"]),
        ({"logLevel": 0, "logFormat": "text"}, ["--secure-port=0"]),
        ({"logLevel": 2, "logFormat": "json"}, ["--logging-format=json", "--secure-port=0", "--v=2"]),
        ({"anonymousAuth": False}, ["--anonymous-auth=false", "--secure-port=0"]),
        ({"clientCAFile": ""}, ["--secure-port=0"]),
        ({"authorizationMode": "Node, RBAC"}, ["--authorization-mode=Node,RBAC", "--secure-port=0"]),
        ({"enableAdmissionPlugins": ["A, B", " ", "C"]}, ["--enable-admission-plugins=A,B,C", "--secure-port=0"]),
    ],
)
def test_config_values_are_converted_to_flags(document: dict[str, object], flags: list[str]) -> None:
    assert build_flags(Section("", document), KUBE_API_SERVER) == flags


def test_unset_non_optional_numeric_field_becomes_flag_with_value_zero() -> None:
    assert build_flags(Section("", {}), KUBE_PROXY) == ["--v=0"]
    assert build_flags(Section("", {}), KUBE_SCHEDULER) == ["--v=0"]
    assert build_flags(Section("", {}), KUBELET) == []


@pytest.mark.parametrize(
    ("quantity", "decimal"),
    [
        ("600m", "0.600"),
        ("12.5", "12.5"),
        ("2k", "2000"),
        ("60", "60"),
        ("", ""),
        ("1Ki", "1024"),
        ("1e3", "1000"),
        ("2E", "2" + "0" * 18),
    ],
)
def test_quantities_are_printed_as_decimals(quantity: str, decimal: str) -> None:
    assert format_quantity_as_decimal(quantity) == decimal


@pytest.mark.parametrize("quantity", ["fast", "m", "1e3m", "1 k", "--1"])
def test_error_for_invalid_quantity_mentions_the_field(quantity: str) -> None:
    with pytest.raises(SpecError, match=r"KubeAPIServer\.auditWebhookBatchThrottleQps: expected a quantity"):
        build_flags(Section("KubeAPIServer", {"auditWebhookBatchThrottleQps": quantity}), KUBE_API_SERVER)


@pytest.mark.parametrize(("given", "printed"), [("60s", "1m0s"), ("1.5h", "1h30m0s"), ("15m0s", "15m0s"), ("0", "0s")])
def test_durations_are_formatted_like_go(given: str, printed: str) -> None:
    assert build_flags(Section("", {"runtimeRequestTimeout": given}), KUBELET) == [
        f"--runtime-request-timeout={printed}"
    ]


@pytest.mark.parametrize("given", ["soon", "5", 5])
def test_error_for_invalid_duration_mentions_the_field(given: object) -> None:
    with pytest.raises(SpecError, match=r"KubeletConfig\.runtimeRequestTimeout: expected a duration"):
        build_flags(Section("KubeletConfig", {"runtimeRequestTimeout": given}), KUBELET)


def test_flags_with_quotes_are_quoted_in_an_environment_file() -> None:
    assert join_flags_like_upstream(["--a=b", '--c="d"']) == '--a=b "--c=\\"d\\""'


@pytest.mark.parametrize("name", TABLES)
def test_flag_table_has_no_duplicate_fields_or_flags(name: str) -> None:
    table: tuple[FlagField, ...] = TABLES[name]
    assert len({field.key for field in table}) == len({field.flag for field in table}) == len(table)


@given(
    st.dictionaries(
        st.sampled_from([field.key for field in KUBELET if field.kind is FlagKind.TEXT]), st.text(min_size=1)
    )
)
def test_each_text_field_becomes_one_flag_in_sorted_order(document: dict[str, object]) -> None:
    flags = build_flags(Section("", document), KUBELET)
    assert len(flags) == len(document)
    assert flags == sorted(flags)
    assert flags == build_flags(Section("", dict(reversed(document.items()))), KUBELET)
