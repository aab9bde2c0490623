"""What all paged values have in common. The classes are in `values.paged`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Protocol, Self

from redraft.values.btree.kinds import Kind
from redraft.values.btree.store import PageStore
from redraft.values.btree.tree import Tree
from redraft.values.value import AnyValue

HEADER_BYTES = 256
"""The memory of a header for each of its trees."""


def trees_bytes(trees: list[Tree[Any]]) -> int:
    """The memory usage of trees with all pages packed."""
    return sum([HEADER_BYTES + tree.size_bytes for tree in trees])


class TreeOpener(Protocol):
    """Opens the stored trees of a header, in the order of `Paged.trees`."""

    def __call__[T: Tree[Any]](self, cls: Callable[..., T], kind: Kind[Any]) -> T: ...


class Paged:
    """A value in trees. Its `copy` is a snapshot that shares all pages, and copies only the header."""

    __slots__ = ()

    plain_member_bytes: ClassVar[int]
    """The memory that a member takes in the plain form, beyond what it takes in pages."""

    @classmethod
    def of_plain(cls, value: Any, store: PageStore) -> Self:
        """Convert a plain value, which stays unchanged."""
        raise NotImplementedError

    def to_plain(self) -> AnyValue:
        """Convert back."""
        raise NotImplementedError

    def trees(self) -> list[Tree[Any]]:
        """The trees, in a fixed order."""
        raise NotImplementedError

    def trees_in_use(self) -> list[Tree[Any]]:
        """The `trees`, and those of their rows (`btree.rows`) that the value has opened."""
        return self.trees()

    def state(self) -> Any:
        """All else, in types that msgpack can encode."""
        raise NotImplementedError

    @classmethod
    def restore(cls, state: Any, open_tree: TreeOpener) -> Self:
        """Rebuild a value from its stored header, without reading a page."""
        raise NotImplementedError

    def __len__(self) -> int:
        raise NotImplementedError

    def copy(self) -> Self:
        """A snapshot. Only one of the two may be stored under a key; see `duplicate`."""
        raise NotImplementedError

    def duplicate(self) -> Self:
        """A copy with pages of its own, all of which are resident until they are flushed."""
        clone = self.copy()
        for tree in clone.trees():
            tree.detach()
        return clone

    def reclaim(self, discarded: Paged) -> None:
        """Spare a snapshot the copying of pages, because the value that it was taken of will never be used."""
        for tree, other in zip(self.trees(), discarded.trees(), strict=False):
            tree.reclaim(other)

    def needs_repaging(self) -> bool:
        """Whether `repage` has work."""
        return False

    def repage(self) -> None:
        """Convert those parts that have a form of their own, each entirely or not at all."""

    def memory_bytes(self) -> int:
        """The memory usage with all pages packed."""
        return trees_bytes(self.trees())

    def plain_bytes(self, members: int | None = None) -> int:
        """About the memory usage of the plain form, or of a reply with some members of average size."""
        size, count = self.memory_bytes() + self._decoding_bytes(), len(self)
        return size if members is None or members >= count else size * max(0, members) // max(1, count)

    def _decoding_bytes(self) -> int:
        """What the plain form takes beyond the pages. If this is far too low, a value is converted back and forth."""
        return self.plain_member_bytes * len(self)

    def release(self, count: int) -> int:
        """Never called, since snapshots may share the pages (`btree.release`)."""
        raise AssertionError("a paged value is freed through its pages")

    def check(self) -> None:
        """Assert the invariants that need no cold page."""
        for tree in self.trees_in_use():
            tree.check()
