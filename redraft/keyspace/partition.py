"""Divides a long list so that it can be sorted in short steps."""

from __future__ import annotations

from bisect import bisect
from collections import deque
from collections.abc import Generator
from itertools import repeat

RUN_KEYS = 1024
"""Average number of keys sorted per step, about 0.5 ms of work."""
MAX_BUCKET_KEYS = 4 * RUN_KEYS
"""The maximum number of keys sorted in one step."""
RUN_UNITS = 256
"""The cost of sorting or partitioning `RUN_KEYS` keys, in units of one written record."""
SAMPLES = 8
"""Sampled keys per partition. More samples give more even partitions."""


def divide(keys: list[bytes]) -> Generator[int, None, list[list[bytes]]]:
    """Move keys into ascending ranges of about `RUN_KEYS` keys, using sampled pivots. Yields the cost of each step."""
    if len(keys) <= MAX_BUCKET_KEYS:
        return [keys]
    pivots = sorted(keys[:: RUN_KEYS // SAMPLES])[SAMPLES::SAMPLES]
    runs: list[list[bytes]] = [[] for _ in range(len(pivots) + 1)]
    while keys:
        some = keys[-RUN_KEYS:]
        del keys[-RUN_KEYS:]
        deque(map(list.append, map(runs.__getitem__, map(bisect, repeat(pivots), some)), some), maxlen=0)
        yield RUN_UNITS
    return runs
