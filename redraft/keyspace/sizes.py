"""Memory estimates for keys and values, shared by MEMORY USAGE, INFO and `maxmemory`.

A database's usage is that of its keys and values (`values.sizes`) plus its indexes. String lengths are tracked on every
change, which is nearly free, and allocator overhead is sampled once per second. Dicts can have twice the capacity they
need, so their actual size is queried. `tests/commands/test_memory_usage.py` checks the estimates against Python's
allocations, and `tests/support/measure_memory.py` against the growth of the process.

Transient data, kept for the next flush or waiting to be freed, does not count against `maxmemory`. Redis likewise
excludes its persistence buffers.
"""

from __future__ import annotations

from collections.abc import Iterable

from redraft.values.sizes import NUMBER_BYTES, SLOT_BYTES, STRING_BYTES, allocated, list_bytes, string_bytes
from redraft.values.value import AnyValue

KEY_BYTES = 2 * STRING_BYTES
"""Object overhead of a key and its string, excluding allocator overhead."""
ADDED_BYTES = 16.0
"""Assumed allocator overhead of a key and its string, until it is sampled."""
INDEX_ENTRY_BYTES = int(2 * SLOT_BYTES)
"""Size of a key's entries in the sorted index and the scan index."""
LIST_BYTES = allocated(56) + 8
"""Overhead of one scan index bucket."""
DICT_ENTRY_BYTES = 40
"""Average size of a dict entry."""
DEADLINE_BYTES = allocated(56) + NUMBER_BYTES + int(SLOT_BYTES)
"""Size of a deadline, its (deadline, key) tuple and its entry in the expiry index."""
MEASURED_PER_QUERY = 256
"""The number of collections measured per memory query, in about 1 ms."""


def value_bytes(value: AnyValue) -> int:
    """A value's current size, excluding the overhead covered by `KEY_BYTES` and `added_bytes`."""
    if isinstance(value, bytes):
        return len(value)
    if isinstance(value, bytearray):
        return list_bytes(value) - STRING_BYTES
    return value.memory_bytes() + NUMBER_BYTES - STRING_BYTES  # the number is its `counted_bytes`


def added_bytes(items: Iterable[tuple[bytes, AnyValue]]) -> int:
    """Total allocator overhead of the given keys and their strings."""
    found = 0
    for key, value in items:
        found += string_bytes(key) - len(key) - STRING_BYTES
        if isinstance(value, bytes):
            found += string_bytes(value) - len(value) - STRING_BYTES
    return found


def content_bytes(key: bytes, value: AnyValue) -> int:
    """Memory used by a key and its value, excluding index entries."""
    return string_bytes(key) + (string_bytes(value) if isinstance(value, bytes) else value_bytes(value) + STRING_BYTES)
