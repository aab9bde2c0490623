"""The expiry deadlines of one database, in Unix milliseconds.

Deadlines are stored apart from values, since most keys have none, and are partitioned too (`keyspace.segments`).
They refer to the key objects that the values are stored under, and keys that get one deadline in succession share it.

Invariant (`check`): `index` has exactly the keys in memory that have a deadline.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, overload

from redraft.keyspace.expiry_index import NEVER_MS, ExpiryIndex, Position
from redraft.keyspace.segments import (
    DEADLINE_SEGMENTS,
    HASH_SHIFT,
    SEGMENT_MASK,
    UNUSED,
    fill,
    segment_of,
    stored_key,
)


class LoadedDeadlines:
    """Deadlines that were read from an image and are not indexed yet, without an object for each."""

    __slots__ = ("keys", "times")

    def __init__(self, keys: Iterable[bytes] = (), times: Iterable[int] = ()) -> None:
        self.keys, self.times = list(keys), array("q", times)

    def add(self, key: bytes, deadline_ms: int) -> None:
        """Append a key's deadline."""
        self.keys.append(key)
        self.times.append(deadline_ms)


class Deadlines(Mapping[bytes, int]):
    """Deadlines by key. Only the database changes them. Hot paths test `size`, which is faster than `len`.

    Both count the deadlines of spilled keys (`keyspace.spill`), which nothing else here includes.
    """

    __slots__ = ("_values", "index", "outdated", "segments", "size", "spilled")

    def __init__(self, values: Sequence[Container[bytes]]) -> None:
        """`values` are the database's segments."""
        self._values = values
        self.segments: list[dict[bytes, int]] = [UNUSED] * DEADLINE_SEGMENTS
        self.size = 0
        self.spilled = 0
        self.outdated: dict[bytes, int] | None = None
        """While the image has a key index, receives the first deadline that each key loses (`IndexChanges`)."""
        self.index = ExpiryIndex(self.segments)

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self.segments)

    def __contains__(self, key: object) -> bool:
        return self.size > 0 and key in self.segments[hash(key) % DEADLINE_SEGMENTS]

    def __getitem__(self, key: bytes) -> int:
        return self.segments[hash(key) % DEADLINE_SEGMENTS][key]

    @overload
    def get(self, key: bytes, /) -> int | None: ...
    @overload
    def get[Default](self, key: bytes, /, default: Default) -> int | Default: ...
    def get(self, key: bytes, /, default: Any = None) -> Any:
        """A key's deadline, or `default`."""
        return self.segments[hash(key) % DEADLINE_SEGMENTS].get(key, default) if self.size else default

    def get_all(self, keys: Sequence[bytes]) -> list[int | None]:
        """Batch version of `get`."""
        if not self.size:
            return [None] * len(keys)
        segments = self.segments
        # In a C loop the CPU overlaps the cache misses of the lookups.
        return list(map(dict.get, [segments[hash(key) % DEADLINE_SEGMENTS] for key in keys], keys))

    def among(self, keys: Iterable[bytes]) -> list[bytes]:
        """Those of `keys` that have a deadline."""
        segments = self.segments
        return [key for key in keys if key in segments[hash(key) % DEADLINE_SEGMENTS]] if self.size else []

    def in_order(self, start: Position, by_ms: int = NEVER_MS - 1) -> Iterator[Position]:
        """Iterate over (deadline, key) from `start`, up to a time. Any change invalidates the iterator."""
        segments = self.segments
        return ((segments[hash(key) % DEADLINE_SEGMENTS][key], key) for key in self.index.due(by_ms, start))

    def set(self, key: bytes, deadline_ms: int, is_stored_key: bool) -> None:
        """Set an existing key's deadline. `is_stored_key` saves a lookup if the value is stored under this object."""
        segment, index = self.segments[hash(key) % DEADLINE_SEGMENTS], self.index
        old_ms = segment.get(key)
        if old_ms is None:
            self.size += 1
            if segment is UNUSED:
                segment = self.segments[hash(key) % DEADLINE_SEGMENTS] = {}
        elif old_ms == deadline_ms:
            return
        else:
            if self.outdated is not None:
                self.outdated.setdefault(key, old_ms)
            if (shared_ms := index.maybe_postpone(old_ms, deadline_ms)) is not None:
                segment[key] = shared_ms
                return
            segment[key] = NEVER_MS  # deleting and inserting the entry would make the dict grow
            index.remove(key, old_ms)
        if not is_stored_key:
            key = stored_key(self._values[hash(key) >> HASH_SHIFT & SEGMENT_MASK], key)
        segment[key] = index.add(key, deadline_ms)

    def discard(self, key: bytes, keep_in_index: bool = False) -> None:
        """Clear a key's deadline, if it has one. With `keep_in_index` the caller updates `index`."""
        old_ms = self.segments[hash(key) % DEADLINE_SEGMENTS].pop(key, None)
        if old_ms is not None:
            self.size -= 1
            if self.outdated is not None:
                self.outdated.setdefault(key, old_ms)
            if not keep_in_index:
                self.index.remove(key, old_ms)

    def spill(self, keys: list[bytes]) -> list[Position]:
        """Remove the deadlines of keys that leave memory, and return them."""
        segments, remove = self.segments, self.index.remove
        removed: list[Position] = []
        for key in keys if self.size > self.spilled else ():
            if (deadline_ms := segments[hash(key) % DEADLINE_SEGMENTS].pop(key, None)) is not None:
                remove(key, deadline_ms)
                removed.append((deadline_ms, key))
        self.spilled += len(removed)
        return removed

    def admit(self, key: bytes, deadline_ms: int) -> None:
        """Restore the deadline of a key that returns to memory under this object."""
        self.size -= 1
        self.spilled -= 1
        self.set(key, deadline_ms, True)

    def load(self, loaded: LoadedDeadlines, on_step: Callable[[], None] = lambda: None) -> None:
        """Move `loaded` into a database without deadlines. `on_step` is called about every thousand keys."""
        if not loaded.keys:
            return
        segments, self.size = self.segments, len(loaded.keys)
        segments[:] = [{} for _ in segments]
        for keys, times in self.index.load(loaded.keys, loaded.times):
            del loaded.keys[:], loaded.times[:]  # the index has them all by now
            fill(lambda some: [segments[number % DEADLINE_SEGMENTS] for number in map(hash, some)], keys, times)
            on_step()

    def parts(self) -> list[object]:
        """The containers, for lazy freeing."""
        return [*self.segments, *self.index.lists()] if self.size else []

    def check(self) -> None:
        """Assert the invariants; O(n log n)."""
        assert self.spilled >= 0
        assert self.size - self.spilled == sum(map(len, self.segments))
        if self.size or self.index:
            assert all(key in self._values[segment_of(key)] and key in self for key in self)
            self.index.check()
