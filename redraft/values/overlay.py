"""A changeable view of a dict that stays unchanged, so that speculation needs no copy of it."""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from itertools import chain, filterfalse
from typing import Any


class Overlay[Key, Item](MutableMapping[Key, Item]):
    """Keeps the order that the dict would have after the same changes.

    >>> times = overlay(base := {"a": 1, "b": 2})
    >>> times["a"] = times.pop("a")
    >>> times["b"] = 3
    >>> times.copy(), base
    ({'b': 3, 'a': 1}, {'a': 1, 'b': 2})
    """

    __slots__ = ("_added", "_base", "_removed", "_replaced")

    def __init__(self, base: dict[Key, Item]) -> None:
        self._base = base
        self._removed: set[Key] = set()
        self._replaced: dict[Key, Item] = {}
        self._added: dict[Key, Item] = {}
        """The keys that follow those of the base, including any that were removed from it."""

    def __len__(self) -> int:
        return len(self._base) - len(self._removed) + len(self._added)

    def __iter__(self) -> Iterator[Key]:
        return chain(filterfalse(self._removed.__contains__, self._base), self._added)

    def __reversed__(self) -> Iterator[Key]:
        return reversed([*self])

    def _is_in_place(self, key: Key) -> bool:
        return key not in self._added and key not in self._removed and key in self._base  # which may read a page

    def __getitem__(self, key: Key) -> Item:
        return self._replaced.get(key, self._base[key]) if self._is_in_place(key) else self._added[key]

    def __setitem__(self, key: Key, item: Item) -> None:
        (self._replaced if self._is_in_place(key) else self._added)[key] = item

    def __delitem__(self, key: Key) -> None:
        if self._is_in_place(key):
            self._removed.add(key)
        else:
            del self._added[key]

    def is_assigned(self, key: Key) -> bool:
        """Whether a key exists with an item that was set here. This does not read the base."""
        return key in self._added or (key in self._replaced and key not in self._removed)

    def move_to_end(self, key: Key) -> None:
        """As in an `OrderedDict`."""
        self[key] = self.pop(key)

    def copy(self) -> dict[Key, Item]:
        """A dict of the base's type."""
        merged = self._base.copy()
        merged.update(self._replaced)
        for key in self._removed:
            del merged[key]
        merged.update(self._added)
        return merged

    def __sizeof__(self) -> int:
        return self._base.__sizeof__() + self._added.__sizeof__()


def overlay[Key, Item](base: dict[Key, Item]) -> Any:
    """An `Overlay`, to take the place of the dict."""
    return Overlay(base)
