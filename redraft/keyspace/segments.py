"""The partitioning of a database's keys into 64 dicts, called segments.

A dict resizes all at once: with 700,000 keys that would block clients for 50 to 100 ms.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Sequence
from operator import setitem
from typing import Any

SEGMENTS = 64
SEGMENT_MASK = SEGMENTS - 1
HASH_SHIFT = 57
"""The high bits of a key's hash select its segment, because dicts index by the low bits."""
DEADLINE_SEGMENTS = 97
"""Deadlines are partitioned by `hash(key) % DEADLINE_SEGMENTS`. With 1.5 times as many dicts as the values have, the
two sets of dicts neither double nor stand half empty at the same key count."""
COPIED_KEYS = 16_384
"""Roughly how many keys are copied per call when dicts are shrunk. Copying blocks clients."""
LOADED_KEYS = 8192
"""The number of keys that a load handles in one C loop, which holds the GIL."""
MAX_PROBE_BYTES = 1 << 16
UNUSED: dict[bytes, Any] = {}
"""Shared placeholder for segments that have never held a key."""

_compared = deque([b""], maxlen=1)


class _Probe(bytes):
    """Records the key that a dict lookup compares it with. A dict has no other way to return its own key object."""

    __slots__ = ()
    __hash__ = bytes.__hash__
    __eq__ = _compared.append  # type: ignore[assignment]


def segment_of(key: bytes) -> int:
    """The index of a key's segment. Hot paths inline this expression."""
    return hash(key) >> HASH_SHIFT & SEGMENT_MASK


def stored_key(segment: Container[bytes], key: bytes) -> bytes:
    """The segment's own object for a key, so that an index need not hold a copy. Falls back to `key` itself."""
    if len(key) > MAX_PROBE_BYTES:
        return key
    _ = _Probe(key) in segment
    found = _compared[0]
    return found if found == key else key


def allocate(segments: list[dict[bytes, Any]]) -> None:
    """Replace the placeholders with dicts, unless that was done already."""
    if segments[0] is UNUSED:
        segments[:] = [{} for _ in segments]


def fill(
    segments_of: Callable[[list[bytes]], list[dict[bytes, Any]]], keys: list[bytes], values: Sequence[Any]
) -> None:
    """Store a batch of keys with their values, given a function that returns the segment of each key."""
    deque(map(setitem, segments_of(keys), keys, values), maxlen=0)


def rebuild(segments: list[dict[bytes, Any]], is_wasteful: Callable[[dict[bytes, Any]], bool]) -> int:
    """Replace wasteful dicts with copies, up to about `COPIED_KEYS` keys. Returns the number of keys copied."""
    copied = 0
    for number, segment in enumerate(segments):
        if copied < COPIED_KEYS and is_wasteful(segment):
            segments[number] = dict(segment)
            copied += len(segment)
    return copied
