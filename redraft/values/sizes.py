"""What objects take in memory, with what the allocators add.

Theory. `sys.getsizeof` tells what an object asks for. Python's allocator rounds that up to 16 bytes; the C library's,
from which all comes that is larger than 512 bytes, needs 8 bytes besides. For short strings, which is what most data
are, that is up to a fifth. What a list or a dictionary has room in is allocated apart from the object itself.

Strings of up to one byte take nothing: Python has each of them once. The same is true of small integers.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any, TypeVar

Member = TypeVar("Member")

STRING_BYTES = sys.getsizeof(b"")
"""A `bytes` object without its content."""
NUMBER_BYTES = 32
"""A float, or an integer of less than 60 bits that is not small."""
SMALL_INTEGERS = 257
"""How many integers, from 0 on, Python keeps as shared objects."""
SLOT_BYTES = 8.5
"""An object's place in a list that grows: it has up to an eighth more room than it needs."""
POOLED_BYTES = 512 if sys.getallocatedblocks() else 0
"""Up to here it is Python's allocator, unless it was told to use the C library's (`PYTHONMALLOC`)."""
SAMPLE = 16
"""Objects that an estimate looks at."""

_LIST_BYTES = sys.getsizeof([])
_TABLE_BYTES = sys.getsizeof({})


def allocated(size: int) -> int:
    """What the allocator takes for so many bytes that belong together.

    >>> allocated(33), allocated(513)
    (48, 528)
    """
    return size + 15 & -16 if size <= POOLED_BYTES else size + 23 & -16


def string_bytes(string: bytes) -> int:
    """What a string takes.

    >>> string_bytes(b"hello"), string_bytes(b"1")
    (48, 0)
    """
    return allocated(STRING_BYTES + len(string)) if len(string) > 1 else 0


def strings_bytes(strings: Sequence[bytes], more: int = 0) -> int:
    """What the strings of a list take, estimated, or would take if each were longer by so many bytes. The list itself
    is not included."""
    sample = strings[:: max(1, len(strings) // SAMPLE)]
    sizes = [allocated(STRING_BYTES + more + len(each)) for each in sample if len(each) + more > 1]
    return all_bytes(sizes, len(sample), len(strings))


def all_bytes(sizes: Sequence[int], looked_at: int, count: int) -> int:
    """What `count` members take, given the sizes of those that were looked at, zeros left out. The largest counts once:
    it may be the only one of its kind.

    >>> all_bytes([1000, 10, 10], 3, 100)
    1990
    """
    largest = max(sizes, default=0)
    return largest + (sum(sizes) - largest) * (count - 1) // max(1, looked_at - 1)


def spread(parts: Sequence[Sequence[Member]]) -> list[Member]:
    """Some members, from all over a collection that has them in parts.

    >>> spread([range(100), range(100, 200)])
    [0, 12, 24, 36, 48, 60, 72, 84, 96, 100, 112, 124, 136, 148, 160, 172, 184, 196]
    """
    some = parts[:: max(1, len(parts) // SAMPLE)]
    of_each = -(-SAMPLE // max(1, len(some)))
    return [member for part in some for member in part[:: max(1, len(part) // of_each)]]


def numbers_bytes(count: int) -> int:
    """What the integers from 0 up to but not including `count` take."""
    return NUMBER_BYTES * max(0, count - SMALL_INTEGERS)


def object_bytes(held: object) -> int:
    """What an object takes that has no separately allocated storage."""
    return allocated(sys.getsizeof(held))


def list_bytes(held: list[Any] | bytearray) -> int:
    """What a list takes, without what is in it; or a buffer of bytes."""
    return allocated(_LIST_BYTES) + allocated(sys.getsizeof(held) - _LIST_BYTES)


def table_bytes(held: dict[Any, Any]) -> int:
    """What a dictionary takes, without what is in it."""
    return allocated(_TABLE_BYTES) + allocated(sys.getsizeof(held) - _TABLE_BYTES)
