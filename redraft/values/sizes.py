"""Memory sizes of Python objects, including allocator overhead.

`sys.getsizeof` reports the requested size. Python's allocator rounds it up to a multiple of 16 bytes. Above 512 bytes
the C allocator is used, which adds another 8. For short strings, the most common data, the overhead is up to 20%. Lists
and dicts allocate their storage separately from the object.

Strings of at most one byte and small integers are interned, so they count as 0.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any, TypeVar

Member = TypeVar("Member")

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
SAMPLE = 16
"""The number of objects sampled for an estimate."""

_LIST_BYTES = sys.getsizeof([])
_TABLE_BYTES = sys.getsizeof({})


def allocated(size: int) -> int:
    """The memory consumed by one allocation of `size` bytes.

    >>> allocated(33), allocated(513)
    (48, 528)
    """
    return size + 15 & -16 if size <= POOLED_BYTES else size + 23 & -16


def string_bytes(string: bytes) -> int:
    """The memory used by a string.

    >>> string_bytes(b"hello"), string_bytes(b"1")
    (48, 0)
    """
    return allocated(STRING_BYTES + len(string)) if len(string) > 1 else 0


def strings_bytes(strings: Sequence[bytes], more: int = 0) -> int:
    """Estimate the memory of the strings in a list, with `more` bytes added to each. Excludes the list itself."""
    sample = strings[:: max(1, len(strings) // SAMPLE)]
    sizes = [allocated(STRING_BYTES + more + len(each)) for each in sample if len(each) + more > 1]
    return all_bytes(sizes, len(sample), len(strings))


def all_bytes(sizes: Sequence[int], examined: int, count: int) -> int:
    """Extrapolate the size of `count` members from the nonzero `sizes` in a sample of `examined` members. The largest
    counts only once, since it may be an outlier.

    >>> all_bytes([1000, 10, 10], 3, 100)
    1990
    """
    largest = max(sizes, default=0)
    return largest + (sum(sizes) - largest) * (count - 1) // max(1, examined - 1)


def sample_parts(parts: Sequence[Sequence[Member]]) -> list[Member]:
    """An evenly spaced sample from a collection stored in parts.

    >>> sample_parts([range(100), range(100, 200)])
    [0, 12, 24, 36, 48, 60, 72, 84, 96, 100, 112, 124, 136, 148, 160, 172, 184, 196]
    """
    some = parts[:: max(1, len(parts) // SAMPLE)]
    of_each = -(-SAMPLE // max(1, len(some)))
    return [member for part in some for member in part[:: max(1, len(part) // of_each)]]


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
