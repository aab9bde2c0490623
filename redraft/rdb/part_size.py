"""The size of the parts into which a large value is divided."""

from __future__ import annotations

from collections.abc import Callable, Iterator

PART_BYTES = 64 * 1024
"""A part ends with the member that brings it to this size."""
PART_MEMBERS = 1000
_MEMBER_BYTES = PART_BYTES // PART_MEMBERS
"""Minimum size charged per member, which limits a part to about `PART_MEMBERS`."""


def batches[T](members: Iterator[T], size: Callable[[T], int]) -> Iterator[list[T]]:
    """Group consecutive members into parts, given a function that returns a member's bytes."""
    part: list[T] = []
    remaining = PART_BYTES
    for member in members:
        part.append(member)
        remaining -= max(size(member), _MEMBER_BYTES)
        if remaining <= 0:
            yield part
            part, remaining = [], PART_BYTES
    if part:
        yield part


def row_bytes(row: tuple[bytes, bytes, int]) -> int:
    """The size of a hash field with its value."""
    return len(row[0]) + len(row[1])


def scored_bytes(pair: tuple[float, bytes]) -> int:
    """The size of a sorted set's member."""
    return len(pair[1])
