"""What keys and values take in memory: the same figures for MEMORY USAGE, INFO and `maxmemory`.

Theory. What a database takes is what its strings and values take (`values.sizes`), and the room in the containers in
which a key has its places. Strings are counted by their length as they change, which costs next to nothing; what the
allocator adds to them is sampled once a second. Dicts have up to twice the room that their keys need: they
tell themselves how much it is. `tests/commands/test_memory_usage.py` holds all of that against what Python allocates,
and `tests/support/truth.py` against what the process grows by.

What this leaves out: transient copies. A key that changed is held for the next flush, and what was let go of until the
graveyard is empty; neither counts against `maxmemory`, as Redis leaves its buffers for the disk out.
"""

from __future__ import annotations

from collections.abc import Iterable

from redraft.values.sizes import NUMBER_BYTES, SLOT_BYTES, STRING_BYTES, allocated, list_bytes, string_bytes
from redraft.values.value import AnyValue

KEY_BYTES = 2 * STRING_BYTES
"""What every key costs besides the bytes of its name and its string, and besides what the allocator adds."""
ADDED_BYTES = 16.0
"""What the allocator adds to a key and its string, if nobody has looked."""
PLACES_BYTES = int(2 * SLOT_BYTES)
"""A key's places in the order and in the order of scans."""
LIST_BYTES = allocated(56) + 8
"""One of the lists that the order of scans is made of."""
TABLED_BYTES = 40
"""A key's place in a dict, on average."""
DEADLINE_BYTES = allocated(56) + NUMBER_BYTES + int(SLOT_BYTES)
"""A deadline, a pair of it and the key, and its place in their order."""
COUNTED_AT_ONCE = 256
"""Collections looked at when somebody asks: about a millisecond."""


def value_bytes(value: AnyValue) -> int:
    """What a value takes now, besides what `KEY_BYTES` and `added_bytes` have for it."""
    if isinstance(value, bytes):
        return len(value)
    if isinstance(value, bytearray):
        return list_bytes(value) - STRING_BYTES
    return value.memory_bytes() + NUMBER_BYTES - STRING_BYTES  # the number is its `counted_bytes`


def added_bytes(items: Iterable[tuple[bytes, AnyValue]]) -> int:
    """What allocators add to some keys and their strings."""
    found = 0
    for key, value in items:
        found += string_bytes(key) - len(key) - STRING_BYTES
        if isinstance(value, bytes):
            found += string_bytes(value) - len(value) - STRING_BYTES
    return found


def content_bytes(key: bytes, value: AnyValue) -> int:
    """What a key and its value take, the key's places not included."""
    return string_bytes(key) + (string_bytes(value) if isinstance(value, bytes) else value_bytes(value) + STRING_BYTES)
