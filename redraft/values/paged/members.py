"""The members of a paged set, hash or sorted set: a tree by position, and an index.

Members keep the positions that they have in the plain form, so SPOP picks the same ones, and a new member goes to the
last page. An index entry is 8 bytes: the member's scan position (`values.scan_order`) and then its position. The index
thus serves both lookups and scans, and a load in random order rewrites only its small pages.

Bulk operations sort their members by page, once for each tree.

The order of scan positions is unrelated to that of the pages. So the scan of a long collection descends through the
members' positions instead, which misses none, because a member only ever moves down. That holds only within one value
on one replica. Each therefore draws a random range of cursors, and a cursor from elsewhere begins the scan again. The
second time it continues by scan position, which is valid everywhere, so every scan ends. Transactions and
scripts always go by scan position, since other nodes predict and repeat their calls.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any, Self

from redraft.values.btree.kinds import SORTED_INTEGERS, STRINGS, Kind
from redraft.values.btree.paged import Paged, TreeOpener
from redraft.values.btree.sorted_tree import SortedTree
from redraft.values.btree.store import PageStore
from redraft.values.btree.tree import Tree
from redraft.values.members import Members
from redraft.values.scan_order import INDEXED_MEMBERS, POSITIONS, scan_position, scan_positions

POSITION_BITS = 32
POSITION_MASK = (1 << POSITION_BITS) - 1
BULK_MEMBERS = 8
"""Fewer members are handled one by one, which is faster than sorting them by page."""
MAX_CURSOR = 1 << 53
"""JavaScript clients hold a cursor in a float."""


def column(store: PageStore, kind: Kind[Any], items: Iterable[Any]) -> Any:
    """A tree that takes the place of one of a plain value's lists."""
    tree = Tree(store, kind)
    tree.extend(items)
    return tree


def tree_of(items: Sequence[Any]) -> Tree[Any]:
    """The tree behind such a list."""
    return items  # type: ignore[return-value]


def _entry(member: bytes, position: int) -> int:
    return scan_position(member) << POSITION_BITS | position


def _entries(members: list[bytes], positions: Iterable[int]) -> list[int]:
    pairs = zip(scan_positions(members), positions, strict=True)
    return [scanned << POSITION_BITS | position for scanned, position in pairs]


def _moves_for(removed: list[int], count: int) -> dict[int, int]:
    """Follow the removal of some of `count` positions, one by one. Returns the position whose member ends up in each
    remaining gap."""
    sources: dict[int, int] = {}
    moved_to: dict[int, int] = {}
    for position in removed:
        gap, count = moved_to.pop(position, position), count - 1
        last = sources.pop(count, count)
        if gap != count:
            sources[gap], moved_to[last] = last, gap
    return sources


class PagedMembers(Paged, Members):
    """Subclasses declare the slots `index` and `_cursors`, and add the trees that are parallel to `members`."""

    if not TYPE_CHECKING:
        __slots__ = ()

    index: SortedTree[int]
    _cursors: range
    """The cursors that scans in storage order may have been given: two for each position."""

    def __len__(self) -> int:
        return self.index.root.count

    def position(self, member: bytes) -> int:
        entry = (scanned := scan_position(member)) << POSITION_BITS
        while (found := self.index.maybe_first_from(entry)) is not None and found >> POSITION_BITS == scanned:
            if self.members[found & POSITION_MASK] == member:
                return found & POSITION_MASK
            entry = found + 1
        return -1

    def __contains__(self, member: bytes) -> bool:
        return self.position(member) >= 0

    def positions_of(self, others: list[bytes]) -> list[int]:
        if len(others) < BULK_MEMBERS:
            return list(map(self.position, others))
        scanned = scan_positions(others)
        entries = self.index.first_from_each([each << POSITION_BITS for each in sorted(scanned)])
        first_at = {entry >> POSITION_BITS: entry & POSITION_MASK for entry in entries if entry is not None}
        positions = [first_at.get(each, -1) for each in scanned]
        held = iter(tree_of(self.members).at([position for position in positions if position >= 0]))
        return [
            position if position < 0 or next(held) == other else self.position(other)  # a collision
            for position, other in zip(positions, others, strict=True)
        ]

    def pick[Item](self, column: Sequence[Item], positions: Sequence[int]) -> list[Item]:
        return super().pick(column, positions) if len(positions) < BULK_MEMBERS else tree_of(column).at(positions)

    def look_up[Item](self, column: Sequence[Item], others: list[bytes]) -> list[Item | None]:
        if len(others) < BULK_MEMBERS:
            return super().look_up(column, others)
        positions = self.positions_of(others)
        found = iter(self.pick(column, [position for position in positions if position >= 0]))
        return [next(found) if position >= 0 else None for position in positions]

    def has_any(self, others: list[bytes]) -> bool:
        return others[0] in self or max(self.positions_of(others[1:]), default=-1) >= 0

    def has_all(self, others: list[bytes]) -> bool:
        return others[0] in self and min(self.positions_of(others[1:]), default=0) >= 0

    def common(self, others: list[bytes]) -> list[bytes]:
        return [other for other, position in zip(others, self.positions_of(others), strict=True) if position >= 0]

    def lacking(self, others: list[bytes]) -> list[bytes]:
        return [other for other, position in zip(others, self.positions_of(others), strict=True) if position < 0]

    def append(self, member: bytes) -> None:
        self.index.add(_entry(member, self.index.root.count))
        self.members.append(member)

    def extend(self, members: list[bytes]) -> None:
        self.index.change([], _entries(members, range(len(self), len(self) + len(members))))
        self.members += members

    def discard(self, member: bytes) -> int:
        if (position := self.position(member)) >= 0:
            self.index.remove(_entry(member, position))
            self._close_gap(position)
        return position

    def _close_gap(self, position: int) -> None:
        """Move the last member to the position of one that has left the index."""
        last, end = self.members.pop(), self.index.root.count
        if position < end:
            self.members[position] = last
            first = scan_position(last) << POSITION_BITS
            self.index.replace(first | end, first | position)

    def remove_all(self, others: list[bytes]) -> int:
        if len(others) < BULK_MEMBERS:
            return super().remove_all(others)
        found = dict(zip(self.positions_of(others), others, strict=True))
        found.pop(-1, None)
        self._remove_at(list(found), list(found.values()))
        return len(found)

    def _remove_at(self, positions: list[int], members: list[bytes]) -> None:
        """Remove distinct members, leaving the order that `discard` would."""
        self._close_gaps(positions, members, _moves_for(positions, len(self)))

    def _close_gaps(self, positions: list[int], members: list[bytes], moves: dict[int, int]) -> None:
        count, sources = len(self) - len(positions), sorted(moves.values())
        gaps = sorted(moves, key=moves.__getitem__)
        for tree in self._columns():
            moved = tree.at(sources)
            tree.delete(count, len(tree))
            tree.assign(dict(zip(gaps, moved, strict=True)))
        self.index.change(_entries(members + moved, positions + sources), _entries(moved, gaps))

    def _columns(self) -> list[Tree[Any]]:
        """The trees that have an item for each position, with that of the members last."""
        return [tree_of(self.members)]

    def scan(self, cursor: int, count: int, *, is_local: bool = False) -> tuple[list[int], int]:
        if not is_local:
            return self._scan_index(cursor, count)
        if cursor in self._cursors:
            end, has_restarted = divmod(cursor - self._cursors.start, 2)
        elif len(self) > INDEXED_MEMBERS and (not cursor or (cursor >= POSITIONS and not cursor & 1)):
            end, has_restarted = len(self), cursor > 0
        else:
            return self._scan_index(cursor, count)
        end = min(end, len(self))
        start = max(0, end - count)
        first = self._cursors.start or 2 * self.index.store.cache.draw_cursor(POSITIONS, MAX_CURSOR // 2 - POSITIONS)
        self._cursors = range(first, max(self._cursors.stop, first + 2 * end))
        return list(range(start, end)), start and first + 2 * start + has_restarted

    def _scan_index(self, cursor: int, count: int) -> tuple[list[int], int]:
        found: list[int] = []
        entries = self.index.items_from((cursor if cursor < POSITIONS else 0) << POSITION_BITS)
        for scanned, same in groupby(entries, lambda entry: entry >> POSITION_BITS):
            if len(found) >= count:
                return found, scanned
            positions = [entry & POSITION_MASK for entry in same]
            found += sorted(positions, key=self.members.__getitem__) if len(positions) > 1 else positions
        return found, 0

    def _on_shifted(self, start: int, removed: bytes | None = None) -> None:
        self._cursors = range(0)
        self._build_index(self.index.store)

    def _build_index(self, store: PageStore) -> None:
        self.index = SortedTree(store, SORTED_INTEGERS)
        self.index.extend(sorted(_entries(self.members, range(len(self.members)))))

    # The form.

    @classmethod
    def _of(cls, members: Any, *, compact: bool) -> Self:
        value = cls.__new__(cls)
        Members.__init__(value, None, compact)
        value.members, value._cursors = members, range(0)
        return value

    @classmethod
    def of_plain(cls, value: Any, store: PageStore) -> Self:
        paged = cls._of(value.members, compact=value.compact)
        paged._build_index(store)
        paged.members = column(store, STRINGS, value.members)
        return paged

    def copy(self) -> Self:
        clone = self._of(tree_of(self.members).share(), compact=self.compact)
        clone.index, clone._cursors = self.index.share(), self._cursors
        return clone

    def duplicate(self) -> Self:
        clone = super().duplicate()
        clone._cursors = range(0)
        return clone

    def trees(self) -> list[Tree[Any]]:
        return [tree_of(self.members), self.index]

    def state(self) -> list[Any]:
        return [self.compact]

    @classmethod
    def restore(cls, state: list[Any], open_tree: TreeOpener) -> Self:
        value = cls._of(open_tree(Tree, STRINGS), compact=state[0])
        value.index = open_tree(SortedTree, SORTED_INTEGERS)
        return value

    def check(self) -> None:
        Paged.check(self)
        assert len(self.members) == len(self.index)
        assert self.strings_total is None
