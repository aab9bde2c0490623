"""The memory that an aggregation holds at its coordinator."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Any

from redraft.errors import CommandError
from redraft.features.search.engine.functions import Value

SMALL_ITEMS, PARTITIONS = 1024, 127
RECORD_BYTES, VALUE_BYTES = 250, 60
TOO_MUCH_STATE = "OOM the rows or groups that the query holds exceed the reply limit: use fewer, or load fewer fields"


def value_bytes(value: Value) -> int:
    """Estimated memory usage."""
    if isinstance(value, tuple):
        return VALUE_BYTES + sum(map(value_bytes, value))
    return VALUE_BYTES + len(value) if isinstance(value, bytes) else VALUE_BYTES


def record_bytes(values: Iterable[Value]) -> int:
    """Estimated memory usage of a row or a group."""
    return RECORD_BYTES + sum(map(value_bytes, values))


class State:
    """Counts memory against a limit, and knows the containers that must be freed lazily."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes, self.size_bytes = limit_bytes, 0
        self.containers: list[Any] = []

    def grow(self, size: int) -> None:
        """Raises CommandError."""
        self.size_bytes += size
        if self.size_bytes > self.limit_bytes:
            raise CommandError(TOO_MUCH_STATE)

    def keep[C: list[Any] | dict[Any, Any]](self, container: C) -> C:
        """Register a container that may become large."""
        self.containers.append(container)
        return container


class Distinct:
    """Items with distinct keys, in the order of their addition. Unlike one dict, it never takes long to grow."""

    __slots__ = ("_parts", "_state", "items")

    def __init__(self, state: State) -> None:
        self._state = state
        self._parts: list[dict[Hashable, int]] = [{}]
        self.items: list[Any] = []

    def maybe_position(self, key: Hashable) -> int | None:
        """Where the item with a key is in `items`."""
        return self._parts[hash(key) % len(self._parts)].get(key)

    def add(self, key: Hashable, item: Any, size_bytes: int) -> None:
        """Add an item with a new key. Raises CommandError."""
        self._state.grow(size_bytes)
        self._parts[hash(key) % len(self._parts)][key] = len(self.items)
        self.items.append(item)
        if len(self.items) == SMALL_ITEMS:
            self._state.keep(self.items)
            whole, self._parts = self._parts[0], [self._state.keep(dict[Hashable, int]()) for _ in range(PARTITIONS)]
            for each, own in whole.items():
                self._parts[hash(each) % len(self._parts)][each] = own
