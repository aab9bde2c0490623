"""Joins the two lists that an RDB stream has of a group's pending entries: their deliveries, and then their owners.

A join also collects the consumers and producers, so that it alone decides what stays in memory.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from redraft.rdb.contents import StreamGroup, StreamPending
from redraft.rdb.errors import PayloadError

Delivery = tuple[bytes, int, int]
"""An entry's raw ID, delivery time and delivery count."""

DUPLICATE = "duplicate pending entry"


class PendingJoin(Protocol):
    """Takes the groups of one stream in turn, and then its producers."""

    records: dict[bytes, dict[bytes, int]]
    """The producers that are kept in memory."""

    def begin(self, group: StreamGroup, deliveries: Iterable[Delivery]) -> None:
        """Start an empty group, which receives what is kept in memory. Raises PayloadError."""

    def add_consumer(self, consumer: bytes, seen_ms: int, active_ms: int) -> bool:
        """Add a consumer. Returns False if it exists."""

    def assign(self, raw_id: bytes, consumer: bytes) -> bool:
        """Give an entry its owner. Returns False if it has one, or is unknown."""

    def release(self, raw_id: bytes) -> bool:
        """Like `assign`, for a released entry."""

    def end(self) -> None:
        """Complete the group."""

    def has_producer(self, producer: bytes) -> bool:
        """Whether a producer was added."""

    def add_producer(self, producer: bytes, records: dict[bytes, int]) -> None:
        """Add a new producer."""


class MemoryJoin:
    """Keeps everything in memory."""

    def __init__(self) -> None:
        self._unowned: dict[bytes, Delivery] = {}
        self.records: dict[bytes, dict[bytes, int]] = {}

    def begin(self, group: StreamGroup, deliveries: Iterable[Delivery]) -> None:
        self._unowned, self._group = {}, group
        for each in deliveries:
            if each[0] in self._unowned:
                raise PayloadError(DUPLICATE)
            self._unowned[each[0]] = each

    def add_consumer(self, consumer: bytes, seen_ms: int, active_ms: int) -> bool:
        if is_new := consumer not in self._group.seen_ms:
            self._group.seen_ms[consumer] = seen_ms
            if active_ms != seen_ms:
                self._group.activity[consumer] = seen_ms, active_ms
        return is_new

    def assign(self, raw_id: bytes, consumer: bytes) -> bool:
        if (found := self._unowned.pop(raw_id, None)) is not None:
            self._group.pending.append(StreamPending(int.from_bytes(raw_id), consumer, *found[1:]))
        return found is not None

    def release(self, raw_id: bytes) -> bool:
        if (found := self._unowned.pop(raw_id, None)) is not None:
            self._group.released[int.from_bytes(raw_id)] = found[2]
        return found is not None

    def end(self) -> None:
        self._group.pending.sort(key=lambda each: each.number)

    def has_producer(self, producer: bytes) -> bool:
        return producer in self.records

    def add_producer(self, producer: bytes, records: dict[bytes, int]) -> None:
        self.records[producer] = records
