"""A set in pages."""

from __future__ import annotations

from redraft.values import slices
from redraft.values.paged.members import BULK_MEMBERS, PagedMembers, tree_of
from redraft.values.set import Set
from redraft.values.thresholds import Thresholds


class PagedSet(PagedMembers, Set):
    """The paged form of a `Set`."""

    __slots__ = ("_cursors", "index")

    plain_member_bytes = 112

    def add_all(self, members: list[bytes], limits: Thresholds) -> None:
        if self.compact or len(members) < BULK_MEMBERS:
            super().add_all(members, limits)
        else:
            self.extend(self.lacking(list(dict.fromkeys(members))))

    def pop_all(self, positions: list[int]) -> list[bytes]:
        if len(positions) < BULK_MEMBERS:
            return super().pop_all(positions)
        sources: dict[int, int] = {}
        removed, count = [], len(self)
        for position in positions:
            removed.append(sources.get(position, position))
            count -= 1
            sources[position] = sources.get(count, count)
        members = self.pick(self.members, removed)
        self._remove_at(removed, members)
        return members

    def freeze(self) -> slices.StreamedRows:
        return slices.StreamedRows(len(self), tree_of(self.members).share())

    def to_plain(self) -> Set:
        return self.portion(0, len(self))
