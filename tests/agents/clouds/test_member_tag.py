"""Tests for reading the etcd member name from a volume tag."""

from __future__ import annotations

import pytest

from agents.clouds.volume import parse_member_tag


@pytest.mark.parametrize(
    ("value", "member"),
    [
        ("a/a,b,c", "etcd-a"),
        (" b / a, b, c ", "etcd-b"),
        ("b/b", "etcd-b"),
        ("a", "etcd-a"),
        ("", "etcd-"),
        ("/a,b", "etcd-"),
        ("d/a,b,c", "etcd-d"),
        ("a/", "etcd-a"),
    ],
    ids=[
        "one of three",
        "typed with blanks",
        "alone",
        "without a list",
        "nothing",
        "no name",
        "not in its own list",
        "an empty list",
    ],
)
def test_parse_member_tag_returns_name_before_slash(value: str, member: str) -> None:
    assert parse_member_tag(value, "etcd-") == member
