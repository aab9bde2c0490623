"""Joins the two lists that an RDB stream has of a group's pending entries: their deliveries, and then their owners."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from redraft.rdb.contents import StreamPending
from redraft.rdb.errors import PayloadError

Delivery = tuple[bytes, int, int]
"""An entry's raw ID, delivery time and delivery count."""

DUPLICATE = "duplicate pending entry"


class PendingJoin(Protocol):
    """Takes the groups of one stream in turn."""

    def begin(self, group: bytes, deliveries: Iterable[Delivery]) -> None:
        """Start a group, whose entries have no owner yet. Raises PayloadError."""

    def assign(self, raw_id: bytes, consumer: bytes) -> bool:
        """Give an entry its owner. Returns False if it has one, or is unknown."""

    def maybe_release(self, raw_id: bytes) -> int | None:
        """Remove an entry without an owner, and return its delivery count."""

    def end(self) -> list[StreamPending]:
        """Those of the group's entries that are kept in memory, in ID order."""


class MemoryJoin:
    """Keeps all entries in memory."""

    def __init__(self) -> None:
        self._unowned: dict[bytes, Delivery] = {}
        self._owned: list[StreamPending] = []

    def begin(self, group: bytes, deliveries: Iterable[Delivery]) -> None:
        self._unowned, self._owned = {}, []
        for each in deliveries:
            if each[0] in self._unowned:
                raise PayloadError(DUPLICATE)
            self._unowned[each[0]] = each

    def assign(self, raw_id: bytes, consumer: bytes) -> bool:
        if (found := self._unowned.pop(raw_id, None)) is not None:
            self._owned.append(StreamPending(int.from_bytes(raw_id), consumer, *found[1:]))
        return found is not None

    def maybe_release(self, raw_id: bytes) -> int | None:
        return None if (found := self._unowned.pop(raw_id, None)) is None else found[2]

    def end(self) -> list[StreamPending]:
        return sorted(self._owned, key=lambda each: each.number)
