"""Finds the consumer groups that may refer to a stream entry, without visiting the others.

Only the policies ACKED and DELREF need this, so a stream gets its index when one of them is first used.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from sortedcontainers import SortedList

from redraft.values.stream_groups import Group

INDEXED_GROUP_BYTES = 360


class GroupIndex:
    """Groups by their last delivered id, and by the first and the last id of their pending entries."""

    __slots__ = ("_ids", "_orders", "stale")

    def __init__(self, names: Iterable[bytes]) -> None:
        self.stale = dict.fromkeys(names)
        """The groups that may have been changed, added or deleted since they were indexed."""
        self._ids: dict[bytes, tuple[int, ...]] = {}
        self._orders: list[SortedList[tuple[int, bytes]]] = [SortedList() for _ in range(3)]

    def update(self, name: bytes, group: Group | None) -> None:
        """Index a group again, or remove it."""
        ids = () if group is None else (group.last_id, *group.pending.ends) if group.pending else (group.last_id,)
        for order, number in zip(self._orders, self._ids.pop(name, ()), strict=False):
            order.remove((number, name))
        for order, number in zip(self._orders, ids, strict=False):
            order.add((number, name))
        if ids:
            self._ids[name] = ids

    def by_last_id(self) -> Iterator[bytes]:
        """All groups, from the one that has read the least."""
        return (name for _, name in self._orders[0])

    def overlapping(self, low: int, high: int) -> Iterator[bytes]:
        """At least those groups whose pending entries begin by `high` and end from `low` on."""
        _, firsts, lasts = self._orders
        begun, ended = firsts.bisect_left((high + 1, b"")), lasts.bisect_left((low, b""))
        found = firsts.islice(0, begun) if begun < len(lasts) - ended else lasts.islice(ended)
        return (name for _, name in found)
