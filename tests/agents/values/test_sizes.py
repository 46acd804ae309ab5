"""Tests for human-readable sizes."""

from __future__ import annotations

import pytest

from agents.values.sizes import format_size


@pytest.mark.parametrize(
    ("size_bytes", "text"),
    [
        (0, "0B"),
        (873, "873B"),
        (4300, "4.2K"),
        (14 << 20, "14M"),
        (1000 << 20, "1.0G"),
        (8 << 30, "8.0G"),
        (1 << 60, "1024P"),
    ],
)
def test_format_size_uses_two_or_three_digits_and_unit(size_bytes: int, text: str) -> None:
    assert format_size(size_bytes) == text
