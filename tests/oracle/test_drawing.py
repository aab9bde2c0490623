"""Lists generated from a seed can still be shrunk."""

from __future__ import annotations

from hypothesis import find
from hypothesis import strategies as st

from oracle.drawing import long_lists


def test_shrinking_removes_irrelevant_elements() -> None:
    found = find(long_lists(st.integers(0, 9), 20, 40), lambda drawn: drawn.count(7) >= 2)
    assert found == [7, 7]
