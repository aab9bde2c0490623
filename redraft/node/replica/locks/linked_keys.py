"""The connected components of a changing collection of key groups.

Removing a group may split its component. A small one is rebuilt at once. A large one stays whole until enough removals
have paid for that, so components may be too large for a while, but never too small.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from redraft.keyspace.waiters import DbKey

GROUPS_PER_REMOVAL = 8
"""A component is rebuilt once it has at most this many groups for each removal that may have split it."""


class Group(NamedTuple):
    """Keys that belong to one component."""

    keys: frozenset[DbKey]
    is_marked: bool


@dataclass(slots=True, eq=False)
class _Component:
    keys: set[DbKey] = field(default_factory=set)
    groups: set[Group] = field(default_factory=set)
    marked_groups: int = 0
    possible_splits: int = 0


class LinkedKeys:
    """A multiset of groups. Adding or removing one takes amortized time in proportion to its size."""

    def __init__(self) -> None:
        self._copies: Counter[Group] = Counter()
        self._degrees: Counter[DbKey] = Counter()
        self._components: dict[DbKey, _Component] = {}
        self.marked: set[DbKey] = set()
        """The keys of the components that have a marked group."""

    def components(self, keys: Iterable[DbKey]) -> list[set[DbKey]]:
        """The components that have any of these keys. The caller must not change them."""
        return [component.keys for component in {*map(self._components.get, keys)} if component is not None]

    def reach(self, keys: set[DbKey]) -> set[DbKey]:
        """These keys and their components. May return its argument."""
        linked = [component for component in self.components(keys) if len(component) > 1]
        return keys.union(*linked) if linked else keys

    def among(self, names: set[DbKey], keys: set[DbKey]) -> set[DbKey]:
        """The keys among `names` that are in `keys` or linked to them. The time does not depend on the size of their
        components."""
        fewer, more = (names, keys) if len(names) < len(keys) else (keys, names)
        common = [component for component in self.components(fewer) if not component.isdisjoint(more)]
        return (names & keys).union(*map(names.intersection, common))

    def add(self, group: Group) -> None:
        """Add a group, or another copy of it."""
        self._copies[group] += 1
        if self._copies[group] == 1:
            self._degrees.update(group.keys)
            self._join(group)

    def _join(self, group: Group) -> None:
        parts = [part for part in {*map(self._components.get, group.keys)} if part is not None]
        parts.append(_Component({*group.keys}, {group}, group.is_marked))
        if any(part.marked_groups for part in parts):
            self.marked.update(group.keys, *[part.keys for part in parts if not part.marked_groups])
        whole = max(parts, key=lambda part: len(part.groups))
        for part in parts:
            if part is not whole:
                whole.keys |= part.keys
                whole.groups |= part.groups
                whole.marked_groups += part.marked_groups
                whole.possible_splits += part.possible_splits
                self._components.update(dict.fromkeys(part.keys, whole))
        self._components.update(dict.fromkeys(group.keys, whole))

    def remove(self, group: Group) -> None:
        """Remove one copy of a group."""
        if count_down(self._copies, [group]):
            self._leave(group)

    def _leave(self, group: Group) -> None:
        component = self._components[min(group.keys)]
        unused = count_down(self._degrees, group.keys)
        component.groups.remove(group)
        component.marked_groups -= group.is_marked
        component.possible_splits += len(group.keys) - len(unused) > 1
        if group.is_marked and not component.marked_groups:
            self.marked -= component.keys
        component.keys -= unused
        self.marked -= unused
        for key in unused:
            del self._components[key]
        if len(component.groups) <= GROUPS_PER_REMOVAL * component.possible_splits:
            self.marked -= component.keys
            for key in component.keys:
                del self._components[key]
            for remaining in component.groups:
                self._join(remaining)


def count_down[T](counts: Counter[T], names: Iterable[T]) -> set[T]:
    """Subtract one for each name. Removes and returns those that reach zero."""
    gone = set()
    for name in names:
        left = counts.pop(name) - 1
        if left:
            counts[name] = left
        else:
            gone.add(name)
    return gone
