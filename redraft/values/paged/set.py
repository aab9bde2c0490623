"""A set in pages."""

from __future__ import annotations

from redraft.values import slices
from redraft.values.paged.members import PagedMembers, tree_of
from redraft.values.set import Set


class PagedSet(PagedMembers, Set):
    """The paged form of a `Set`."""

    __slots__ = ("index",)

    plain_member_bytes = 112

    def freeze(self) -> slices.StreamedRows:
        return slices.StreamedRows(len(self), tree_of(self.members).share())

    def to_plain(self) -> Set:
        return self.portion(0, len(self))
