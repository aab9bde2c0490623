"""The members of a paged set, hash or sorted set: a tree by position, and an index.

Members keep the positions that they have in the plain form, so SPOP picks the same ones, and a new member goes to the
last page. An index entry is 8 bytes: the member's scan position (`values.scan_order`) and then its position. The index
thus serves both lookups and scans, and a load in random order rewrites only its small pages.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from typing import TYPE_CHECKING, Any, Self, cast

from redraft.values.members import Members
from redraft.values.pages.kinds import SORTED_INTEGERS, STRINGS, Kind
from redraft.values.pages.paged import Paged, TreeOpener
from redraft.values.pages.sorted_tree import SortedTree
from redraft.values.pages.store import PageStore
from redraft.values.pages.tree import Tree
from redraft.values.scan_order import POSITIONS, scan_position

POSITION_BITS = 32
POSITION_MASK = (1 << POSITION_BITS) - 1


def column(store: PageStore, kind: Kind[Any], items: Iterable[Any]) -> Any:
    """A tree that takes the place of one of a plain value's lists."""
    tree = Tree(store, kind)
    tree.extend(items)
    return tree


def tree_of(items: list[Any]) -> Tree[Any]:
    """The tree behind such a list."""
    return cast("Tree[Any]", items)


def _entry(member: bytes, position: int) -> int:
    return scan_position(member) << POSITION_BITS | position


class PagedMembers(Paged, Members):
    """Subclasses declare the slot `index`, and add the trees that are parallel to `members`."""

    if not TYPE_CHECKING:
        __slots__ = ()

    index: SortedTree[int]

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

    def common(self, others: list[bytes]) -> list[bytes]:
        return [other for other in others if self.position(other) >= 0]

    def lacking(self, others: list[bytes]) -> list[bytes]:
        return [other for other in others if self.position(other) < 0]

    def append(self, member: bytes) -> None:
        self.index.add(_entry(member, self.index.root.count))
        self.members.append(member)

    def extend(self, members: list[bytes]) -> None:
        for position, member in enumerate(members, len(self)):
            self.index.add(_entry(member, position))
        self.members += members

    def discard(self, member: bytes) -> int:
        if (position := self.position(member)) < 0:
            return -1
        last, index = self.members.pop(), self.index
        index.remove(_entry(member, position))
        if position < (end := index.root.count):
            self.members[position] = last
            index.remove(_entry(last, end))
            index.add(_entry(last, position))
        return position

    def scan(self, cursor: int, count: int) -> tuple[list[int], int]:
        found: list[int] = []
        entries = self.index.items_from((cursor if cursor < POSITIONS else 0) << POSITION_BITS)
        for scanned, same in groupby(entries, lambda entry: entry >> POSITION_BITS):
            if len(found) >= count:
                return found, scanned
            positions = [entry & POSITION_MASK for entry in same]
            found += sorted(positions, key=self.members.__getitem__) if len(positions) > 1 else positions
        return found, 0

    def _on_shifted(self, start: int, removed: bytes | None = None) -> None:
        self._build_index(self.index.store)

    def _build_index(self, store: PageStore) -> None:
        self.index = SortedTree(store, SORTED_INTEGERS)
        self.index.extend(sorted(map(_entry, self.members, range(len(self.members)))))

    # The form.

    @classmethod
    def _of(cls, members: Any, *, compact: bool) -> Self:
        value = cls.__new__(cls)
        Members.__init__(value, None, compact)
        value.members = members
        return value

    @classmethod
    def of_plain(cls, value: Any, store: PageStore) -> Self:
        paged = cls._of(value.members, compact=value.compact)
        paged._build_index(store)
        paged.members = column(store, STRINGS, value.members)
        return paged

    def copy(self) -> Self:
        clone = self._of(tree_of(self.members).share(), compact=self.compact)
        clone.index = self.index.share()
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
