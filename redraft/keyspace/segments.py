"""The partitioning of a database's keys into 64 dicts, called segments.

A dict resizes all at once: with 700,000 keys that would block clients for 50 to 100 ms.
"""

SEGMENTS = 64
SEGMENT_MASK = SEGMENTS - 1
HASH_SHIFT = 57
"""The high bits of a key's hash select its segment, because dicts index by the low bits."""


def segment_of(key: bytes) -> int:
    """The index of a key's segment. Hot paths inline this expression."""
    return hash(key) >> HASH_SHIFT & SEGMENT_MASK
