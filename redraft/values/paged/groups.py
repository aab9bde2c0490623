"""The consumer groups of a stream that has many, so that a snapshot or a flush visits only those that changed.

A sorted tree has a row for each group: the length of its name, the name, and a plain stream with only that group. A
group is decoded at its first use, and then stays in memory.

The row of a *held* group ends with its name, and the group belongs to the stream's header. A group with trees of its
own is always held. Any other is held from a change until the next snapshot. Its leaf is unflushed and thus resident
meanwhile, so a snapshot reads no page and cannot fail.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from typing import Any, Self, cast

from redraft.values.group_table import GroupTable, Totals
from redraft.values.overlay import Overlay
from redraft.values.paged.pending import PagedGroup
from redraft.values.paged.tables import sized, table_of
from redraft.values.pages.kinds import SORTED_STRINGS
from redraft.values.pages.paged import trees_bytes
from redraft.values.pages.sorted_tree import SortedTree
from redraft.values.pages.store import PageStore
from redraft.values.pending import PENDING_ENTRY_BYTES
from redraft.values.stream import Stream
from redraft.values.stream_groups import Group

DECODED_GROUP_BYTES, DECODED_CONSUMER_BYTES = 1200, 400


class _Rows(MutableMapping[bytes, Group]):
    """The groups by name. Assigning a group holds it."""

    __slots__ = ("decoded", "held", "tree")

    def __init__(self, tree: SortedTree[bytes], held: dict[bytes, Group]) -> None:
        self.tree, self.held, self.decoded = tree, held, held.copy()

    def __len__(self) -> int:
        return self.tree.root.count

    def __iter__(self) -> Iterator[bytes]:
        return map(table_of, self.tree)

    def __getitem__(self, name: bytes) -> Group:
        if (group := self.decoded.get(name)) is None:
            row = self.tree.maybe_first_from(key := sized(name))
            if row is None or not row.startswith(key):
                raise KeyError(name)
            group = self.decoded[name] = Stream.decode(row[len(key) :]).groups[b""]
        return group

    def __setitem__(self, name: bytes, group: Group) -> None:
        if name not in self:
            self.tree.add(sized(name))
        elif self.held.get(name) is not group:
            self._write(name, b"")
        self.held[name] = self.decoded[name] = group

    def __delitem__(self, name: bytes) -> None:
        self.tree.pop(self.tree.rank(sized(name)))
        self.held.pop(name, None)
        del self.decoded[name]

    def _write(self, name: bytes, payload: bytes) -> None:
        """This keeps the order of the tree, because a separator never reaches beyond the name."""
        self.tree[self.tree.rank(sized(name))] = sized(name) + payload

    def copy(self) -> _Rows:
        """Write the changed groups to their rows, and return a snapshot."""
        for name, group in self.held.items():
            if not isinstance(group, PagedGroup):
                single = Stream()
                single.groups[b""] = group
                self._write(name, b"".join(single.freeze().pieces()))
        self.held = {name: group for name, group in self.held.items() if isinstance(group, PagedGroup)}
        return _Rows(self.tree.share(), {name: group.copy() for name, group in self.held.items()})


class PagedGroupTable(GroupTable):
    """The paged form of a `GroupTable`. A lookup may read a cold page. A fork changes no row."""

    __slots__ = ()

    @classmethod
    def of_plain(cls, groups: GroupTable, store: PageStore) -> Self:
        """Take the groups of a plain table."""
        tree, table = SortedTree(store, SORTED_STRINGS), cls(groups)
        tree.extend(sorted(map(sized, groups)))
        table._groups = cast(Any, _Rows(tree, table._groups))
        return table

    @classmethod
    def restore(cls, tree: SortedTree[bytes], held: dict[bytes, Group], totals: Totals) -> Self:
        """Rebuild a table from its `rows`, `in_header` and `totals`."""
        table = cls()
        table._groups, table._totals = cast(Any, _Rows(tree, held)), totals
        return table

    @property
    def _rows(self) -> _Rows:
        return cast(_Rows, self._groups) if self._original is None else cast(Self, self._original)._rows

    @property
    def rows(self) -> SortedTree[bytes]:
        return self._rows.tree

    def in_header(self) -> dict[bytes, Group]:
        """It reads no page, since the report of an unreadable one needs it."""
        own = filter(self._groups.is_assigned, self._own or ()) if isinstance(self._groups, Overlay) else ()
        return {name: self[name] for name in (*self._rows.held, *own) if name in self}

    def changing(self, name: bytes) -> Group:
        group = self._groups[name] = super().changing(name)
        return group

    def _measure(self, name: bytes) -> tuple[int, int, int]:
        """The totals are stored, so the memory is an estimate that is the same after decoding."""
        group = self._groups[name]
        size = DECODED_GROUP_BYTES + len(name) + group.names_bytes
        size += DECODED_CONSUMER_BYTES * (len(group.seen_ms) - group.paged_consumers)
        size += trees_bytes(group.trees()) if isinstance(group, PagedGroup) else PENDING_ENTRY_BYTES * len(group)
        return len(group), size, group.paged_consumers

    def copy(self) -> GroupTable:
        if self._original is not None:
            return super().copy()
        rows = self._rows.copy()
        return self.restore(rows.tree, rows.held, self.totals())

    def check(self) -> None:
        """Assert the invariants that need no cold page."""
        if self._original is None and len(decoded := self._rows.decoded) == len(self):
            self._check_totals(decoded)
        for group in self._rows.decoded.values():
            group.check()
