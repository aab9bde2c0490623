"""One numbered database: ordered live keys, their deadlines, and which of them changed since the last flush.

Theory. Values are held in dicts and keys in order beside them (`keyspace.key_order`): order is what makes a prefix
scan walk only its prefix. There are 64 dicts, the segments, because a dict that grows is copied at once: 50 to 100 ms
for one of 700,000 keys, in which no client would be served. Deadlines are kept apart from values, since most keys
have none. A key whose deadline is at or before the time of the running command (`now_ms`, the entry's time, never a
clock) does not exist for that command; a write removes it, a read passes it by.

A change. A write that a client could notice is *told* to those who watch keys, and counted (`changes`). What
Redis does not tell of (the state of a stream's groups) and what turns out to be no change (a bit that was set already)
is written *untold*: `mutable(…, told=False)` and `put_untold`, with `tell` behind it where there was a change after
all.

Copy on write. While a flush of log index N is under way, `flushing` holds the keys that it has not written yet. Whoever
is about to change a key calls one of the methods below *before* the change; they put the key's state as of N aside.
That is why a value may be changed in place only between `mutable()` (which freezes) and the end of the handler.

Invariants (`check`): `order` has exactly the keys of the segments; `deadlines` only has live keys; `due` mirrors
`deadlines`; every changed key is in `dirty`, or with its string in `dirty_strings`, or is there and in `dirty_slots`.

What this leaves out: which database a client selected, key patterns, types' commands.

The file is long because each change of a key changes its value, its deadline, its place in both orders, what memory it
takes and what the next flush writes, all at once.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from functools import partial
from operator import contains, getitem, setitem
from random import Random
from typing import Protocol

from sortedcontainers import SortedList

from redraft.ids import SLOT_COUNT
from redraft.keyspace.footprint import Footprint, is_oversized, is_sparse
from redraft.keyspace.key_order import RUN_KEYS, KeyOrder, sorted_in_slices
from redraft.keyspace.lazy_free import Graveyard
from redraft.keyspace.scan_index import CRC_BITS, KeyPlaces
from redraft.keyspace.sizes import content_bytes
from redraft.keyspace.slot_counts import SlotCounts
from redraft.slots import key_slot, slots_of
from redraft.values.value import AnyValue

SEGMENTS = 64
SEGMENT_MASK = SEGMENTS - 1
HASH_SHIFT = 57
"""A segment is named by high bits of a key's hash, since a dict places its keys by the low ones."""


def segment_of(key: bytes) -> int:
    """The number of the segment that a key belongs to. The hot methods below have it written out."""
    return hash(key) >> HASH_SHIFT & SEGMENT_MASK


COPIED_KEYS = 16_384
"""About so many keys are copied at once to save memory: no client is served meanwhile."""


def _held(segments: Sequence[Mapping[bytes, object]], keys: Iterable[bytes]) -> list[bytes]:
    return [key for key in keys if key in segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]]


def _size(segments: Sequence[Sized]) -> int:
    return sum(map(len, segments))


_UNUSED: dict[bytes, AnyValue] = {}
"""Stands for each segment of a database that has never had a key."""


class Keeper(Protocol):
    """Whatever needs the state of keys as it was: the flush under way (`keyspace.flush`), or a trial
    (`keyspace.undo_log`)."""

    def save(self, key: bytes) -> None:
        """A key is about to change."""

    def save_all(self, keys: Sequence[bytes]) -> None:
        """Keys are about to change."""


class Database:
    """The keys of one database.

    A database is known to the image by its `generation`, a number that is never used twice: FLUSHDB drops the whole
    object and makes one of a new generation, SWAPDB exchanges two, both without touching a key.
    """

    __slots__ = (
        "_slot_counts",
        "changes",
        "deadlines",
        "dirty",
        "dirty_slots",
        "dirty_strings",
        "due",
        "expired",
        "flushing",
        "footprint",
        "generation",
        "graveyard",
        "on_change",
        "order",
        "places",
        "segments",
        "size",
    )

    def __init__(self, generation: int, graveyard: Graveyard | None = None) -> None:
        self.generation = generation
        self.graveyard = Graveyard() if graveyard is None else graveyard
        """Takes large values that no key has any more, to free them in slices."""
        self.segments: list[dict[bytes, AnyValue]] = [_UNUSED] * SEGMENTS
        """The value of each key, in the segment that `segment_of` names. Only the methods below change them. Until the
        first key comes, all segments are one shared empty dict: a database may never get a key."""
        self.size = 0
        """How many keys there are."""
        self._slot_counts: SlotCounts | None = None
        self.places = KeyPlaces(partial(_held, self.segments), partial(_size, self.segments))
        self.order = KeyOrder(on_run=self.places.add_all)
        self.deadlines: dict[bytes, int] = {}
        self.due: SortedList[tuple[int, bytes]] = SortedList()
        self.dirty: set[bytes] = set()
        """Changed keys: the next flush writes whatever they hold by then."""
        self.dirty_strings: dict[bytes, bytes] = {}
        """Keys that were set to a string without a deadline, and the string: that is what the next flush writes,
        unless the key is in `dirty` as well."""
        self.dirty_slots = 0
        """Slots of which the next flush writes all keys, as bits (`slots.bits_of`)."""
        self.changes = 0
        """Changes since the last flush began."""
        self.footprint = Footprint()
        """What the keys take in memory."""
        self.expired = 0
        """Keys removed because their deadline had come."""
        self.flushing: Keeper | None = None
        self.on_change: Callable[[Database, bytes, bool], None] | None = None
        """Called with each key just before it is written, and with whether that is told; while anybody watches keys or
        waits for them."""

    def __len__(self) -> int:
        return self.size

    # Reading.

    def get(self, key: bytes, now_ms: int) -> AnyValue | None:
        """The key's value, or None when it does not exist at `now_ms`. Not to be changed in place."""
        if self.deadlines and key in self.deadlines and self.deadlines[key] <= now_ms:
            return None
        return self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)

    def get_all(self, keys: list[bytes], now_ms: int) -> list[AnyValue | None]:
        """What `get` returns for each of several keys, in a third of the time."""
        if self.deadlines:
            return [self.get(key, now_ms) for key in keys]
        segments = self.segments
        return [segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key) for key in keys]

    def peek(self, key: bytes) -> AnyValue | None:
        """The key's value whatever its deadline, or None. Not to be changed in place."""
        return self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)

    def peek_all(self, keys: list[bytes]) -> list[AnyValue]:
        """The values of keys that are there, whatever their deadlines. Not to be changed in place."""
        return list(map(getitem, self._segments_of(keys), keys))

    def _segments_of(self, keys: Iterable[bytes]) -> list[dict[bytes, AnyValue]]:
        """The segment of each key. With these, a loop in C looks keys up, and the processor overlaps their cache
        misses."""
        segments = self.segments
        return [segments[number >> HASH_SHIFT & SEGMENT_MASK] for number in list(map(hash, keys))]

    def exists(self, key: bytes, now_ms: int) -> bool:
        """Whether the key exists at `now_ms`."""
        if key not in self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]:
            return False
        deadline = self.deadlines.get(key)
        return deadline is None or deadline > now_ms

    def deadline(self, key: bytes) -> int | None:
        """The key's deadline in Unix ms, or None."""
        return self.deadlines.get(key)

    def keys_from(self, start: bytes, *, after: bool = False) -> Iterator[bytes]:
        """Keys in order from `start` on (`after`: without `start` itself), due ones included."""
        return self.order.keys_from(start, after=after)

    def keys_by_place(self, place: int, count: int) -> tuple[list[bytes], int]:
        """About `count` keys from a place on, and the place where to go on (see `keyspace.scan_index`), due ones
        included."""
        self.order.close_run()
        return self.places.keys_from(place, count)

    def keys_in_slot(self, slot: int) -> list[bytes]:
        """The keys of a slot, due ones included. O(their number)."""
        return [key for _, keys in self.keys_between(slot << CRC_BITS, slot + 1 << CRC_BITS) for key in keys]

    def keys_between(self, first: int, end: int) -> Iterator[tuple[list[int], list[bytes]]]:
        """The places and keys from one place up to another (see `KeyPlaces.keys_between`), due ones included."""
        self.order.close_run()
        return self.places.keys_between(first, end)

    def count_slots(self, keys: int) -> bool:
        """Count about so many keys ahead of `count_by_slot`; return whether others are left."""
        if self._slot_counts is None:
            self._slot_counts = SlotCounts(self.segments, segment_of)
        return self._slot_counts.count(keys)

    def count_by_slot(self) -> Mapping[int, int]:
        """How many keys each slot has that has any, due ones included; it changes with them. O(n) the first time,
        unless `count_slots` has done that work."""
        if not self.size:
            return {}
        self.count_slots(self.size + 1)
        assert self._slot_counts is not None
        return self._slot_counts.by_slot

    def random_key(self, random: Random) -> bytes | None:
        """A key drawn uniformly, due ones included; None when there is none."""
        return self.order.random(random) if self.size else None

    # Changing. Every method first puts aside what a running flush still needs.

    def _begin(self) -> None:
        """Allocate the segments for the first key, unless they exist already."""
        if self.segments[0] is _UNUSED:
            self.segments[:] = [{} for _ in range(SEGMENTS)]

    def put(self, key: bytes, value: AnyValue, keeps_deadline: bool = True) -> None:
        """Set a key's value. Its deadline stays as it is (APPEND), or goes (SET)."""
        if self.flushing is not None:
            self.flushing.save(key)
        if self.on_change is not None:
            self.on_change(self, key, True)
        self.changes += 1
        self.dirty.add(key)
        if not self.size:
            self._begin()
        footprint = self.footprint
        segment = self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
        old = segment.get(key)
        segment[key] = value
        if old is None:
            self.order.add(key)
            self.size += 1
            footprint.held_bytes += len(key)
            if self._slot_counts is not None:
                self._slot_counts.add(key, 1)
        elif type(old) is bytes:
            footprint.held_bytes -= len(old)
        else:
            self._let_go(key, old, value)
        if type(value) is bytes:
            footprint.held_bytes += len(value)
        else:
            footprint.uncounted.add(key)
        if not keeps_deadline and self.deadlines and key in self.deadlines:
            self.due.remove((self.deadlines.pop(key), key))

    def put_untold(self, key: bytes, value: AnyValue) -> None:
        """As `put`, for a string that clients see no change in, or will be told of by `tell`."""
        on_change, self.on_change = self.on_change, None
        if on_change is not None:
            on_change(self, key, False)
        self.put(key, value)
        self.on_change = on_change
        self.changes -= 1

    def tell(self, key: bytes) -> None:
        """Count an earlier untold write as a change, and notify the clients that watch the key."""
        self.changes += 1
        self.touch(key)

    def touch(self, key: bytes) -> None:
        """Tell those who watch a key that it was written, though its value is as before, and nothing counts it."""
        if self.on_change is not None:
            self.on_change(self, key, True)

    def replace_all(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """As `put` for each key and its string, in order, and their deadlines go; twice as fast per key."""
        if self.flushing is not None:
            self.flushing.save_all(keys)
        if self.on_change is not None:
            for key in keys:
                self.on_change(self, key, True)
        self.changes += len(keys)
        self.dirty_strings.update(zip(keys, values, strict=True))
        if not self.size:
            self._begin()
        segments = self.segments
        new: list[bytes] = []
        replaced: list[bytes] = []
        for key, value in zip(keys, values, strict=True):
            segment = segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
            old = segment.get(key)
            segment[key] = value
            if old is None:
                new.append(key)
            elif type(old) is bytes:
                replaced.append(old)
            else:
                self._let_go(key, old, value)
        self.footprint.held_bytes += sum(map(len, values)) - sum(map(len, replaced))
        if new:
            self.footprint.held_bytes += sum(map(len, new))
            self.size += len(new)
            if self._slot_counts is not None:
                self._slot_counts.add_all(new, 1)
            self.order.add_all(new)
        if self.deadlines:
            for key in self.deadlines.keys() & set(keys):
                self.due.remove((self.deadlines.pop(key), key))

    def bring_strings(self, keys: list[bytes], values: list[bytes]) -> None:
        """As `replace_all` and `dirty_by_slot`, and faster where all keys are new. Each key comes once."""
        self._begin()
        segments = self._segments_of(keys)
        if self.flushing is not None or self.on_change is not None or any(map(contains, segments, keys)):
            self.replace_all(keys, values)
            self.dirty_by_slot(keys)
            return
        deque(map(setitem, segments, keys, values), maxlen=0)
        self.changes += len(keys)
        self.size += len(keys)
        self.footprint.held_bytes += sum(map(len, keys)) + sum(map(len, values))
        self.order.add_all(keys)
        counts = Counter(slots_of(keys))
        self._dirty_between(min(counts), max(counts))
        if self._slot_counts is not None:
            self._slot_counts.add_counted(keys, counts)

    def dirty_by_slot(self, keys: list[bytes]) -> None:
        """Have the next flush find some keys, which are there, by their slots. A move brings millions of keys of few
        slots, and a set of them all would hold the node up each time that it grows."""
        slots = list(slots_of(keys))
        self._dirty_between(min(slots), max(slots))
        for key in keys:
            self.dirty.discard(key)
            self.dirty_strings.pop(key, None)

    def _dirty_between(self, first_slot: int, last_slot: int) -> None:
        self.dirty_slots |= (2 << last_slot) - (1 << first_slot)

    def delete(self, key: bytes, *, is_reaped: bool = False) -> bool:
        """Remove a key whatever its deadline; whether it was there. With `is_reaped` it stays in `due`."""
        value = self.take(key, is_reaped=is_reaped)
        if value is None:
            return False
        if type(value) is not bytes:
            self.graveyard.retire(value)
        return True

    def take(self, key: bytes, *, is_reaped: bool = False) -> AnyValue | None:
        """Remove a key whatever its deadline; its value, which lives on elsewhere, or None when it was not there."""
        segment = self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
        if key not in segment:
            return None
        if self.flushing is not None or self.on_change is not None:
            self._before_change(key)
        self.changes += 1
        self.dirty.add(key)
        value = segment.pop(key)
        self.size -= 1
        self.footprint.held_bytes -= len(key)
        if type(value) is bytes:
            self.footprint.held_bytes -= len(value)
        else:
            self.footprint.forget(key, value)
        self.order.discard(key)
        self.places.discard(self.size)
        if self._slot_counts is not None:
            self._slot_counts.add(key, -1)
        if self.deadlines and key in self.deadlines:
            deadline_ms = self.deadlines.pop(key)
            if not is_reaped:
                self.due.remove((deadline_ms, key))
        return value

    def delete_first(self, first: int, end: int, limit: int) -> int:
        """Delete the first `limit` keys from one place up to another, by place and name; how many there were."""
        found: list[tuple[int, bytes]] = []
        for places, keys in self.keys_between(first, end):
            count = bisect_right(places, places[min(len(places), limit - len(found)) - 1])
            found += zip(places[:count], keys[:count], strict=True)
            if len(found) >= limit:
                break
        keys = [key for _, key in sorted(found)[:limit]]
        if self.flushing is not None or self.on_change is not None:
            others = keys
        else:
            others = self.take_strings(keys)
            self.dirty.update(keys)
            self.changes += len(keys) - len(others)
        for key in others:
            self.delete(key)
        return len(keys)

    def take_strings(self, keys: Iterable[bytes]) -> list[bytes]:
        """As `take` for each key that has a string and no deadline, in a third of the time; return the other keys.
        Neither observers nor the next flush hear of it, as when a trial is undone that has added the keys."""
        segments, deadlines, discard = self.segments, self.deadlines, self.order.discard
        others: list[bytes] = []
        taken: list[bytes] = []
        size = 0
        for key in keys:
            segment = segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
            value = segment.get(key)
            if type(value) is not bytes or key in deadlines:
                others.append(key)
                continue
            del segment[key]
            discard(key)
            taken.append(key)
            size += len(key) + len(value)
        self.size -= len(taken)
        self.places.discard(self.size, len(taken))
        if self._slot_counts is not None:
            self._slot_counts.add_all(taken, -1)
        self.footprint.held_bytes -= size
        return others

    def set_deadline(self, key: bytes, deadline_ms: int | None) -> None:
        """Give a live key a deadline (Unix ms), or none."""
        if self.flushing is not None or self.on_change is not None:
            self._before_change(key)
        self.changes += 1
        self.dirty.add(key)
        old = self.deadlines.pop(key, None)
        if old is not None:
            self.due.remove((old, key))
        if deadline_ms is not None:
            self.deadlines[key] = deadline_ms
            self.due.add((deadline_ms, key))

    def mutable(self, key: bytes, now_ms: int, *, told: bool = True) -> AnyValue | None:
        """The key's value to be changed in place by this command, or None when it does not exist (a due key is
        removed first). A flush under way gets a frozen copy. `told`: this is a change for certain."""
        if self.deadlines and key in self.deadlines and self.deadlines[key] <= now_ms:
            self.drop_if_due(key, now_ms)
            return None
        value = self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)
        if value is None:
            return None
        if self.flushing is not None or self.on_change is not None:
            self._before_change(key, told=told)
        self.changes += told
        self.dirty.add(key)
        if type(value) is not bytes and key not in self.footprint.uncounted:
            self.footprint.on_change(key, value)
        return value

    def _let_go(self, key: bytes, old: AnyValue, new: AnyValue) -> None:
        """Account for the replacement of a value that is not `bytes`, and free it unless it is also the new value."""
        self.footprint.forget(key, old)
        if old is not new:
            self.graveyard.retire(old)

    def drop_if_due(self, key: bytes, now_ms: int) -> bool:
        """Remove the key if its deadline has come; whether it did. Writes call it for the keys that they touch."""
        if self.deadlines and key in self.deadlines and self.deadlines[key] <= now_ms:
            self.expired += 1
            self.changes -= 1  # to clients it was gone
            return self.delete(key)
        return False

    def is_due(self, now_ms: int) -> bool:
        """Whether there is a key whose deadline has come."""
        return bool(self.deadlines) and self.due[0][0] <= now_ms

    def count_due(self, now_ms: int) -> int:
        """How many keys there are whose deadline has come. O(log n)."""
        return self.due.bisect_left((now_ms + 1, b"")) if self.is_due(now_ms) else 0

    def falls_due(self, after_ms: int, by_ms: int) -> bool:
        """Whether there is a key whose deadline comes after one time and by another."""
        if not self.is_due(by_ms):
            return False
        place = self.due.bisect_left((after_ms + 1, b""))
        return place < len(self.due) and self.due[place][0] <= by_ms

    def reap(self, now_ms: int, limit: int) -> int:
        """Remove up to `limit` keys that are due, earliest deadline first; how many it removed."""
        reaped = min(limit, self.due.bisect_left((now_ms + 1, b"")))
        for _, key in self.due[:reaped]:
            self.delete(key, is_reaped=True)
        del self.due[:reaped]  # at once, which takes half of what it would take one by one
        self.expired += reaped
        self.changes -= reaped
        return reaped

    # Memory.

    def memory_bytes(self) -> int:
        """Bytes that the keys take, estimated (see `keyspace.footprint`)."""
        return self.footprint.all_bytes(self)

    def places_bytes(self) -> int:
        """The part of `memory_bytes` that the indexes of keys take, without the keys and values themselves."""
        return self.footprint.places_bytes(self)

    def slot_counts_bytes(self) -> int:
        """What the counts by slot take. It is no part of `memory_bytes`, by which keys are evicted and writes refused:
        only a replica that was asked has them."""
        return 0 if self._slot_counts is None else self._slot_counts.memory_bytes()

    def usage_bytes(self, key: bytes) -> int:
        """Bytes that a key takes, with its value and its share of the indexes; 0 if there is no such key."""
        value = self.peek(key)
        return 0 if value is None else content_bytes(key, value) + self.places_bytes() // self.size

    def shrink(self) -> None:
        """Give back some of what containers have kept for keys that are gone: Python's never shrink by themselves."""
        self.footprint.shrink()
        copied = 0
        if is_sparse(self.segments[-1]):  # it is copied last, and has as many keys as any other
            for number, segment in enumerate(self.segments):
                if copied < COPIED_KEYS and is_sparse(segment):
                    self.segments[number] = dict(segment)
                    copied += len(segment)
        if len(self.deadlines) < COPIED_KEYS and is_sparse(self.deadlines):
            self.deadlines = dict(self.deadlines)

    def compact(self) -> None:
        """A stricter `shrink`, for keys that have migrated: their dict entries would otherwise count against
        `maxmemory` in both shards. Each copy at least halves a dict, so the cost is amortized over the deletions."""
        copied = 0
        for number, segment in enumerate(self.segments):
            if copied < COPIED_KEYS and is_oversized(segment):
                self.segments[number] = dict(segment)
                copied += len(segment)
        if copied:
            self.footprint.shrink()
        if is_oversized(self.deadlines):
            self.deadlines = dict(self.deadlines)

    def load(self, items: Iterable[tuple[bytes, AnyValue, int | None]], *, by_slot: bool = False) -> None:
        """Add keys to an empty database, each with its value and its deadline (Unix ms). They come in ascending order,
        or `by_slot`, and are not dirty."""
        assert not self.size
        self._begin()
        self._slot_counts = None
        segments = self.segments
        keys: list[bytes] = []
        of_strings = 0
        for key, value, deadline_ms in items:
            segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK][key] = value
            keys.append(key)
            if type(value) is bytes:
                of_strings += len(value)
            else:
                self.footprint.uncounted.add(key)
            if deadline_ms is not None:
                self.deadlines[key] = deadline_ms
        self.size = len(keys)
        self.footprint.held_bytes = of_strings + sum(map(len, keys))
        if by_slot:
            self.places.load(keys)
            keys = sorted_in_slices(keys)
        else:
            for first in range(0, len(keys), RUN_KEYS):
                self.places.add_all(keys[first : first + RUN_KEYS])
            self.places.settle(len(keys))
        self.order = KeyOrder(keys, on_run=self.places.add_all)
        self.due.update((deadline_ms, key) for key, deadline_ms in self.deadlines.items())

    def dirty_all(self) -> None:
        """Have the next flush write every key: there is an image to be made anew. O(1)."""
        self.dirty, self.dirty_strings = set(), {}
        self.dirty_slots = (1 << SLOT_COUNT) - 1 if self.size else 0

    def abandon(self) -> None:
        """Free all that is here in slices: nobody needs this database any more. Code that still refers to it, as the
        last write does, finds it empty and keeps none of its memory: emptied dicts never shrink."""
        parts = (self.order, self.places, self.deadlines, self.due, self.dirty, self.dirty_strings)
        self.graveyard.take_in(self.segments, *parts, *self.footprint.parts())
        self.segments, self.size, self.footprint = [_UNUSED] * SEGMENTS, 0, Footprint()
        self.places = KeyPlaces(partial(_held, self.segments), partial(_size, self.segments))
        self.order = KeyOrder(on_run=self.places.add_all)
        self.deadlines, self.due = {}, SortedList()
        self.dirty, self.dirty_strings, self.dirty_slots, self._slot_counts = set(), {}, 0, None

    def _before_change(self, key: bytes, *, told: bool = True) -> None:
        if self.flushing is not None:
            self.flushing.save(key)
        if self.on_change is not None:
            self.on_change(self, key, told)

    def check(self) -> None:
        """Assert the invariants; O(n log n)."""
        assert not _UNUSED
        if not self.size:
            assert not any((self.footprint.held_bytes, *self.footprint.parts(), self.deadlines, self.due, self.order))
            assert self.segments[0] is _UNUSED or not any(self.segments)
            return
        used = [(number, segment) for number, segment in enumerate(self.segments) if segment]
        held = [(key, value) for _, segment in used for key, value in segment.items()]
        self.footprint.check(held)
        assert all(type(self.peek(key)) is not bytes for key in self.footprint.uncounted)
        live = {key for key, _ in held}
        assert all(segment_of(key) == number for number, segment in used for key in segment)
        assert self.size == len(live)
        assert set(self.deadlines) <= live
        assert set(self.due) == {(deadline, key) for key, deadline in self.deadlines.items()}
        assert len(self.order) == len(live)
        assert list(self.order.keys_from(b"")) == sorted(live)
        self.order.check()
        self.places.check(live)
        if (counts := self._slot_counts) is not None:
            counted = [key for key in live if segment_of(key) < counts.counted_segments]
            assert {**counts.by_slot} == {**Counter(map(key_slot, counted))}
        for _, value in held:
            if not isinstance(value, (bytes, bytearray)):
                value.check()
