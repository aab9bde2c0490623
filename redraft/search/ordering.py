"""The order of results: by a value, with missing values last, and then by key."""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Any


def first_positions(values: Sequence[Any], keys: Sequence[bytes], count: int, *, descending: bool = False) -> list[int]:
    """The positions of the first `count` rows, in order."""
    present = [each for each in values if each is not None]
    positions: Sequence[int] = range(len(values))
    if len(present) > count > 0:
        last = (heapq.nlargest if descending else heapq.nsmallest)(count, present)[-1]
        is_before = last.__lt__ if descending else last.__gt__
        chosen = [at for at, each in enumerate(values) if each is not None and is_before(each)]
        tied = [at for at, each in enumerate(values) if each == last]
    else:
        chosen = [at for at in positions if values[at] is not None] if count else []
        tied = [at for at in positions if values[at] is None]
    chosen.sort(key=keys.__getitem__)
    chosen.sort(key=values.__getitem__, reverse=descending)
    return chosen + heapq.nsmallest(count - len(chosen), tied, key=keys.__getitem__)
