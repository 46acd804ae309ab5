"""Tests for decoding documents into dataclasses."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from enum import Enum

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agents.codec.decode import decode
from agents.codec.fields import Int64
from agents.errors import SpecError
from agents.secret import Secret


class Color(Enum):
    RED = "red"
    GREEN = "green"


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    name: str
    size_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Spec:
    cluster_name: str
    cluster_dns: str = ""
    enabled: bool | None = None
    ratio: float = 0.0
    color: Color = Color.RED
    parts: tuple[Part, ...] = ()
    by_name: Mapping[str, Part] = field(default_factory=dict)
    main: Part | None = None
    material: bytes = b""
    token: Secret | None = None
    created: datetime | None = None
    timeout: timedelta = timedelta()
    kind_of: str = field(default="", metadata={"key": "@type"})
    rest: object = None


DOCUMENT: dict[str, object] = {
    "clusterName": "example.com",
    "clusterDNS": "100.64.0.10",
    "enabled": False,
    "ratio": 1,
    "color": "green",
    "parts": [{"name": "a", "sizeBytes": 1e3}, {"NAME": "b"}],
    "byName": {"x_y": {"name": "c"}},
    "main": {"name": 8080},
    "material": "Z2Vo\nZWlt",
    "token": "t",
    "created": "2026-08-22T00:00:00Z",
    "timeout": "1m30s",
    "@type": "thing",
    "rest": {"kept": ["as", "it", "is"]},
}


def test_decode_supports_every_field_type() -> None:
    assert decode(Spec, DOCUMENT, where="test").value == Spec(
        cluster_name="example.com",
        cluster_dns="100.64.0.10",
        enabled=False,
        ratio=1.0,
        color=Color.GREEN,
        parts=(Part(name="a", size_bytes=1000), Part(name="b")),
        by_name={"x_y": Part(name="c")},
        main=Part(name="8080"),
        material=b"geheim",
        token=Secret("t"),
        created=datetime(2026, 8, 22, tzinfo=UTC),
        timeout=timedelta(seconds=90),
        kind_of="thing",
        rest={"kept": ["as", "it", "is"]},
    )


def test_null_is_treated_as_missing_field() -> None:
    assert decode(
        Spec, {"clusterName": "a", "parts": None, "timeout": None, "enabled": None}, where="test"
    ).value == Spec(cluster_name="a")


def test_exact_key_takes_precedence_over_case_insensitive_match() -> None:
    for document in (
        {"clusterName": "exact", "CLUSTERNAME": "other"},
        {"CLUSTERNAME": "other", "clusterName": "exact"},
    ):
        assert decode(Spec, document, where="test").value.cluster_name == "exact"


def test_unknown_fields_are_reported_with_their_paths() -> None:
    document = {"clusterName": "a", "new": 1, "parts": [{"name": "b"}, {"name": "c", "newer": {}}]}
    assert decode(Spec, document, where="test").unknown == ("new", "parts[1].newer")


def test_decode_reports_all_errors_at_once_with_their_paths() -> None:
    document = {
        "enabled": "yes",
        "color": "blue",
        "parts": [{"sizeBytes": "many"}, "text"],
        "main": {},
        "material": "geheim!",
        "timeout": "soon",
        "byName": {"x": {"name": ["a"]}},
    }
    with pytest.raises(SpecError) as caught:
        decode(Spec, document, where="kube_env.yaml")
    assert str(caught.value).split("\n") == [
        "kube_env.yaml: 10 problems",
        "  enabled: expected true or false, found the string 'yes'",
        "  color: expected one of red, green, found the string 'blue'",
        "  parts[0].sizeBytes: expected an integer, found the string 'many'",
        "  parts[0].name: missing",
        "  parts[1]: expected a mapping, found the string 'text'",
        "  main.name: missing",
        "  material: expected base64, found an invalid value",
        "  timeout: expected a duration such as 1h30m0s, found 'soon'",
        "  byName.x.name: expected a string, found a list of 1 item",
        "  clusterName: missing",
    ]


def test_single_decode_error_is_reported_on_one_line() -> None:
    with pytest.raises(SpecError, match=r"^test: the document: expected a mapping, found a list of 1 item$"):
        decode(Spec, ["a"], where="test")


def test_integer_duration_is_decoded_as_nanoseconds() -> None:
    assert decode(Spec, {"clusterName": "a", "timeout": 1_500_000_000}, where="test").value.timeout == timedelta(
        seconds=1.5
    )


@pytest.mark.parametrize("nanoseconds", [2**63, -86_399_999_913_600_000_000_001])
def test_duration_beyond_int64_nanoseconds_raises_spec_error(nanoseconds: int) -> None:
    with pytest.raises(SpecError, match="timeout: expected a number of nanoseconds that fits in 64 bits"):
        decode(Spec, {"clusterName": "a", "timeout": nanoseconds}, where="test")


@dataclass(frozen=True, slots=True, kw_only=True)
class Proto3Message:
    name: str
    count: int
    revision: Int64
    ratio: float
    verified: bool
    parts: tuple[Part, ...]
    by_name: Mapping[str, int]
    main: Part | None
    reason: str = "schedule"


ZERO_VALUES = Proto3Message(name="", count=0, revision=0, ratio=0.0, verified=False, parts=(), by_name={}, main=None)


def test_omitted_proto3_fields_decode_to_zero_values() -> None:
    assert decode(Proto3Message, {}, where="test", proto3=True).value == ZERO_VALUES
    assert (
        decode(
            Proto3Message, {"name": None, "revision": "", "reason": "", "by_name": None}, where="test", proto3=True
        ).value
        == ZERO_VALUES
    )


def test_proto3_accepts_string_for_number_but_not_number_for_string() -> None:
    decoded = decode(
        Proto3Message,
        {"count": "-3", "revision": "18446744073709551615", "by_name": {"a": "1", "b": None}},
        where="test",
        proto3=True,
    )
    assert decoded.value == replace(ZERO_VALUES, count=-3, revision=2**64 - 1, by_name={"a": 1})
    with pytest.raises(SpecError, match="name: expected a string, found the number 3"):
        decode(Proto3Message, {"name": 3}, where="test", proto3=True)


def test_empty_proto3_timestamp_is_reported_as_missing() -> None:
    with pytest.raises(SpecError, match=r"^test: at: missing$"):
        decode(TimestampMessage, {"at": ""}, where="test", proto3=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class TimestampMessage:
    at: datetime


@pytest.mark.parametrize("text", ["", "1.5", "0x1", "9" * 21, "1" * 5000, " 1", "\u0663"])
def test_int64_field_rejects_invalid_string(text: str) -> None:
    with pytest.raises(SpecError, match="revision"):
        decode(Revision, {"revision": text}, where="test")


@dataclass(frozen=True, slots=True, kw_only=True)
class Revision:
    revision: Int64


scalars = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=5)
documents = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from([*DOCUMENT, "name", "x"]), inner),
    max_leaves=10,
)


@given(documents)
def test_decode_raises_only_spec_error_on_arbitrary_document(document: object) -> None:
    try:
        decoded = decode(Spec, document, where="test").value
    except SpecError:
        return
    assert isinstance(decoded, Spec)
