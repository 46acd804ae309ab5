from __future__ import annotations

import pytest

from agents.values.prefixes import find_common_prefix


@pytest.mark.parametrize(
    ("keys", "prefix"),
    [(["a/b"], "a/b"), (["a/bd", "a/b", "a/bc"], "a/b"), (["a/bc", "b", "a/bd"], ""), ([b"a/bc", b"a/bd"], b"a/b")],
)
def test_common_prefix_may_end_within_a_path_component(keys, prefix):
    assert find_common_prefix(keys) == prefix
