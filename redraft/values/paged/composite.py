"""The paged form of a `Composite`, with a tree for each of its sequences."""

from __future__ import annotations

from copy import copy
from functools import cache
from typing import Any, Self, cast

import msgspec

from redraft.values.btree.kinds import SORTED_STRINGS, STRINGS
from redraft.values.btree.paged import Paged, TreeOpener, trees_bytes
from redraft.values.btree.sorted_tree import SortedTree
from redraft.values.btree.store import PageStore
from redraft.values.btree.tree import Tree
from redraft.values.composite import Composite, ItemList, Items

_TREES = {False: (Tree, STRINGS), True: (SortedTree, SORTED_STRINGS)}
"""The class and kind of a sequence's tree, by whether it is sorted."""


class PagedComposite(Paged, Composite[Any]):
    """What the classes from `paged_class` add to their plain type."""

    __slots__ = ()

    plain_member_bytes = 44

    __len__ = Composite.__len__

    def copy(self) -> Self:
        return Composite.copy(self)

    def memory_bytes(self) -> int:
        return self.header_bytes() + trees_bytes(self.trees())

    @classmethod
    def of_plain(cls, value: Composite[Any], store: PageStore) -> Self:
        trees = [tree_class(store, kind) for tree_class, kind in map(_TREES.__getitem__, cls.is_sorted)]
        paged = cls(copy(value.header), cast(list[Items], trees))
        paged.join(value)
        return paged

    def to_plain(self) -> Composite[Any]:
        return self.plain_class(copy(self.header), [ItemList(items) for items in self.sequences])

    def trees(self) -> list[Tree[Any]]:
        return cast(list[Tree[Any]], list(self.sequences))

    def state(self) -> bytes:
        """The encoded header."""
        return msgspec.msgpack.encode(self.header)

    def set_state(self, state: bytes) -> None:
        """Replace the header by the `state` of another value."""
        self.header = msgspec.msgpack.decode(state, type=self.header_class)

    @classmethod
    def restore(cls, state: bytes, open_tree: TreeOpener) -> Self:
        trees = [open_tree(*_TREES[is_sorted]) for is_sorted in cls.is_sorted]
        return cls(msgspec.msgpack.decode(state, type=cls.header_class), cast(list[Items], trees))


@cache
def paged_class(plain_class: type[Composite[Any]]) -> type[PagedComposite]:
    """The paged form of a composite type, which is a subclass of it."""
    return type(f"Paged{plain_class.__name__}", (PagedComposite, plain_class), {"__slots__": ()})
