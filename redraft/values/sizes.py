"""Memory sizes of Python objects, including allocator overhead.

`sys.getsizeof` reports the requested size. Python's allocator rounds it up to a multiple of 16 bytes. Above 512 bytes
the C allocator is used, which adds another 8. For short strings, the most common data, the overhead is up to 20%. Lists
and dicts allocate their storage separately from the object.

Strings of at most one byte and small integers are interned, so they count as 0.

No sample can find one large member among many small ones, so collections keep a running total of their strings.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any

STRING_BYTES = sys.getsizeof(b"")
"""The size of an empty `bytes` object."""
NUMBER_BYTES = 32
"""The size of a float, or of a non-interned integer below 60 bits."""
SMALL_INTEGERS = 257
"""How many integers, from 0 on, Python keeps as shared objects."""
SLOT_BYTES = 8.5
"""The average size of a list entry. Growing lists over-allocate by up to an eighth."""
POOLED_BYTES = 512 if sys.getallocatedblocks() else 0
"""The largest size served by Python's allocator; 0 if `PYTHONMALLOC` selects the C allocator."""
CACHED_LENGTHS = 4096

_LIST_BYTES = sys.getsizeof([])
_TABLE_BYTES = sys.getsizeof({})


def allocated(size: int) -> int:
    """The memory consumed by one allocation of `size` bytes.

    >>> allocated(33), allocated(513)
    (48, 528)
    """
    return size + 15 & -16 if size <= POOLED_BYTES else size + 23 & -16


class _StringSizes(dict[int, int]):
    def __missing__(self, length: int) -> int:
        size = allocated(STRING_BYTES + length) if length > 1 else 0
        if length < CACHED_LENGTHS:
            self[length] = size
        return size


bytes_for_length = _StringSizes().__getitem__
"""The memory used by a string of a given length. Write paths use it directly, since it runs no Python code."""


def string_bytes(string: bytes) -> int:
    """The memory used by a string.

    >>> string_bytes(b"hello"), string_bytes(b"1")
    (48, 0)
    """
    return bytes_for_length(len(string))


def strings_bytes(strings: Iterable[bytes]) -> int:
    """The memory used by strings, excluding their container."""
    return sum(map(bytes_for_length, map(len, strings)))


def numbers_bytes(count: int) -> int:
    """The memory used by the integers in `range(count)`."""
    return NUMBER_BYTES * max(0, count - SMALL_INTEGERS)


def object_bytes(held: object) -> int:
    """The memory used by an object without separately allocated storage."""
    return allocated(sys.getsizeof(held))


def list_bytes(held: list[Any] | bytearray) -> int:
    """The memory used by a bytearray, or by a list excluding its elements."""
    return allocated(_LIST_BYTES) + allocated(sys.getsizeof(held) - _LIST_BYTES)


def table_bytes(held: dict[Any, Any]) -> int:
    """The memory used by a dict, excluding its keys and values."""
    return allocated(_TABLE_BYTES) + allocated(sys.getsizeof(held) - _TABLE_BYTES)
