"""A stream's consumer groups by name, with running totals, so that a command costs the same with any number of them.

A group may be changed only after `changing` has returned it, and until that is called for another or the index is used.

Invariant (`check`): `_totals` is the sum over the groups that are not in `_uncounted`.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterable, Iterator, Mapping, MutableMapping, ValuesView
from itertools import chain, filterfalse, islice
from operator import add, sub
from typing import NamedTuple

from redraft.values.group_index import INDEXED_GROUP_BYTES, GroupIndex
from redraft.values.overlay import overlay
from redraft.values.sizes import string_bytes
from redraft.values.stream_groups import Group
from redraft.values.stream_node import MAX_ID

TABLE_BYTES = 224
"""The memory of a table without the dict of its groups."""


class Totals(NamedTuple):
    """Sums over groups."""

    pending: int = 0
    memory_bytes: int = 0
    paged_consumers: int = 0


_NOTHING = Totals()


class GroupTable(MutableMapping[bytes, Group]):
    """Has the methods of a dict. Lookups are for reading."""

    __slots__ = ("_groups", "_index", "_original", "_own", "_totals", "_uncounted", "unchecked")

    def __init__(self, groups: Mapping[bytes, Group] | None = None) -> None:
        self._groups = dict(groups or {})
        self._totals = _NOTHING
        self._uncounted = dict.fromkeys(self._groups)
        """The groups that may have changed since the last `totals`, the latest last."""
        self.unchecked = self._uncounted.copy()
        """The groups that may need another form. Only a paged stream removes names."""
        self._index: GroupIndex | None = None
        self._original: GroupTable | None = None
        self._own: dict[bytes, None] | None = None
        """In a fork, the names that differ from its `_original`."""

    def __len__(self) -> int:
        return len(self._groups)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._groups)

    def __contains__(self, name: object) -> bool:
        return name in self._groups

    def __getitem__(self, name: bytes) -> Group:
        return self._groups[name]

    def values(self) -> ValuesView[Group]:
        return self._groups.values()

    def items(self) -> ItemsView[bytes, Group]:
        return self._groups.items()

    def names_from(self, first: bytes) -> Iterable[bytes]:
        """The names at or above one, in order. Any change invalidates the result."""
        return sorted(filter(first.__le__, self._groups))

    def last_name(self) -> bytes:
        """The newest name of a plain table, in constant time: an iterator would pass all deleted names each time."""
        name, group = self._groups.popitem()
        self._groups[name] = group
        return name

    def __setitem__(self, name: bytes, group: Group) -> None:
        self._uncount(name)
        self._groups[name] = group

    def __delitem__(self, name: bytes) -> None:
        self._uncount(name)
        del self._uncounted[name], self.unchecked[name], self._groups[name]

    def changing(self, name: bytes) -> Group:
        """An existing group, for modification."""
        if self._own is None or name in self._own:
            self._uncount(name)
        else:
            self[name] = self._groups[name].fork()
        return self._groups[name]

    def _uncount(self, name: bytes) -> None:
        if name in self._uncounted:
            del self._uncounted[name]
        elif name in self._groups:
            self._totals = Totals(*map(sub, self._totals, self._measure(name)))
        self._uncounted[name] = self.unchecked[name] = None
        if self._own is not None:
            self._own[name] = None
        elif self._index is not None:
            self._index.stale[name] = None

    def _indexed(self) -> GroupIndex:
        """The current index; in a fork, that of the original."""
        if self._original is not None:
            return self._original._indexed()
        index = self._index = self._index or GroupIndex(self._groups)
        for name in index.stale:
            index.update(name, self._groups.get(name))
        index.stale = {}
        return index

    def _own_names(self) -> list[bytes]:
        return [name for name in self._own or () if name in self._groups]

    def read_by_all(self) -> int:
        """The lowest id that any group has read up to."""
        shared = filterfalse((self._own or ()).__contains__, self._indexed().by_last_id())
        return min([self._groups[name].last_id for name in (*islice(shared, 1), *self._own_names())], default=MAX_ID)

    def maybe_pending(self, low: int, high: int) -> Iterator[bytes]:
        """At least those groups that have a pending entry between two ids. Any change invalidates the iterator."""
        shared = filterfalse((self._own or ()).__contains__, self._indexed().overlapping(low, high))
        return chain(self._own_names(), shared)

    def _measure(self, name: bytes) -> tuple[int, int, int]:
        group = self._groups[name]
        return len(group), string_bytes(name) + group.memory_bytes(), group.paged_consumers

    def totals(self) -> Totals:
        """Measure the groups that have changed, and return the sums over all."""
        if not self._uncounted:
            return self._totals
        self._count_earlier()
        return Totals(*map(add, self._totals, self._measure(*self._uncounted)))

    def _count_earlier(self) -> None:
        """The latest group stays uncounted, since its command may still be changing it."""
        if len(self._uncounted) > 1:
            *earlier, latest = self._uncounted
            self._totals = Totals(*map(sum, zip(self._totals, *map(self._measure, earlier), strict=True)))
            self._uncounted = {latest: None}

    def memory_bytes(self) -> int:
        """Memory usage, with all pages packed."""
        index_bytes = 0 if self._index is None else INDEXED_GROUP_BYTES * len(self)
        return TABLE_BYTES + index_bytes + self._groups.__sizeof__() + self.totals().memory_bytes

    def in_header(self) -> Mapping[bytes, Group]:
        """The groups that belong to the header of a paged stream."""
        return self._groups

    def copy(self) -> GroupTable:
        """Return an independent copy."""
        return GroupTable({name: group.copy() for name, group in self.items()})

    def fork(self) -> GroupTable:
        """See `Group.fork`."""
        self._count_earlier()
        clone = type(self)()
        clone._groups, clone._original, clone._own = overlay(self._groups), self, {}
        clone._totals, clone._uncounted = self._totals, self._uncounted.copy()
        return clone

    def check(self) -> None:
        """Assert the invariants, also of each group."""
        self._check_totals(self._groups)
        assert all(name in self._groups for name in (*self._uncounted, *self.unchecked))
        for group in self._groups.values():
            group.check()

    def _check_totals(self, names: Iterable[bytes]) -> None:
        counted = [self._measure(name) for name in names if name not in self._uncounted]
        assert self._totals == tuple(map(sum, zip(_NOTHING, *counted, strict=True)))
