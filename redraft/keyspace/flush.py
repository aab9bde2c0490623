"""A flush: the keys that changed since the last one, written in order to the image, as of one log index.

Theory. When a flush of index N begins, each database hands over its dirty keys and starts anew. From
then on `waiting` holds the keys that are still to be written *as they were at N*. A command that is about to change
such a key calls `save` first, which puts the state as of N aside; a key that nobody changes is read from the live map
when its turn comes, which is still its state as of N. So there is no fork, no pause and no copy of anything that is not
changed meanwhile.

Strings that were set in runs (SET, MSET, INCR and its kin) need none of that: `strings` has them with their keys as of
N, whatever becomes of the keys, so that neither the flush nor who changes one has to look anything up. Measured with a
million keys set at random, a flush each 100,000: flush and change together take a fifth less.

The work is cut into units (a run of keys sorted, one record, one piece of a large collection), so that a tick does as
many as its time allows. Sorting a million keys at once would take half a second: so they are dealt out by slot, and the
keys of a slot are sorted when its turn comes. Where many keys crowd into one slot, and where the image has no slots
(`image_keys`), a sample of the keys, sorted, tells into which of many runs each key belongs.

Some slots are dirty as a whole: a move has brought them, or the image is made anew. The flush *walks* through their
keys by place (`key_places`), adds a run at a time to `waiting`, and writes the slots that it has passed. A key that
changes ahead of the walk is put aside, too, and joins the next run.

Most keys have strings, which are read and written by the handful; a handful with anything else in it, a key at a time.

Invariants: a key that is in `waiting` or in `strings` is not written yet, and what `waiting` says goes where it is in
both; a key in `saved` is in `waiting`, or joins the next run; `saved` and `strings` never hold a state later than N.

What this leaves out: files (the writer's), when to flush (the shard's), and making the result durable (`finish`).
"""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict, deque
from collections.abc import Generator, Iterable, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING, Protocol

from redraft.ids import SLOT_COUNT
from redraft.keyspace.database import HASH_SHIFT, SEGMENT_MASK
from redraft.keyspace.image_keys import prefix_of
from redraft.keyspace.scan_index import CRC_BITS, place_of
from redraft.slots import ranges_in, slots_of
from redraft.values import codec

if TYPE_CHECKING:
    from redraft.keyspace.database import Database
    from redraft.values.value import AnyValue

RUN_KEYS = 1024
"""Keys put in order at once, on average: about half a millisecond."""
CROWDED_KEYS = 4 * RUN_KEYS
"""More keys than this are not sorted at once."""
FEW_SLOTS = 1024
"""Fewer slots than this are sorted before their keys are written."""
RUN_UNITS = 256
"""What it costs to put a run in order, or to deal out as many keys, counted in records written."""
HANDFUL = 64
"""Strings written in one step, if none is long."""
LONG_BYTES = 1 << 16
"""A longer string is written in a step of its own."""
SAMPLES = 8
"""Keys of the sample for each run: the more, the closer runs are to the same length."""


class RecordWriter(Protocol):
    """Where a flush puts its records; keys come in strictly ascending order."""

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key of the image."""

    def put_all(self, keys: list[bytes], values: list[bytes]) -> None:
        """Set keys of the image."""
        for key, value in zip(keys, values, strict=True):
            self.put(key, value)

    def put_pieces(self, key: bytes, pieces: Iterable[bytes]) -> Iterator[None]:
        """Set a key of the image to what the pieces are together, a piece a step."""
        value = bytearray()
        for piece in pieces:
            value += piece
            yield
        self.put(key, bytes(value))

    def delete(self, key: bytes) -> None:
        """Remove a key of the image, whether it is there or not."""


Saved = bytes | tuple[codec.FrozenRecord | None, int | None]
"""A key's record, or what it will be made of: the frozen value, if there is one, and the deadline (Unix ms)."""


class DatabaseFlush:
    """What a flush still has to write of one database."""

    __slots__ = (
        "_changed_ahead",
        "_database",
        "_has_slots",
        "_slots",
        "_walked_to",
        "keys",
        "prefix",
        "saved",
        "strings",
        "waiting",
    )

    def __init__(self, database: Database, *, has_slots: bool) -> None:
        """`has_slots`: the image's keys do (see `image_keys`)."""
        self._database = database
        self._has_slots = has_slots
        self.prefix = prefix_of(database.generation, has_slots=has_slots)
        self.waiting = database.dirty
        self.strings = database.dirty_strings
        self.saved: dict[bytes, Saved] = {}
        self._slots = database.dirty_slots
        """The slots of the walk, as bits; 0 when it is over."""
        self._walked_to = 0
        """The place where the walk goes on."""
        self._changed_ahead: list[bytes] = []
        self.keys = len(self)
        """Keys to write, as far as they are known."""
        database.dirty_slots = 0
        database.dirty = set()
        database.dirty_strings = {}
        database.flushing = self

    def __len__(self) -> int:
        """Keys still to be written, those twice that are in both; without those that the walk has not come to."""
        return len(self.waiting) + len(self.strings)

    def save(self, key: bytes) -> None:
        """Put the key's present state aside if the flush still needs it; called just before it changes."""
        if key in self.waiting:
            if key not in self.saved:
                self.saved[key] = self._as_of_now(key)
        elif self._slots and key not in self.saved and self._is_ahead(place_of(key)):
            self.saved[key] = self._as_of_now(key)
            self._changed_ahead.append(key)

    def _is_ahead(self, place: int) -> bool:
        return place >= self._walked_to and bool(self._slots >> (place >> CRC_BITS) & 1)

    def save_all(self, keys: Iterable[bytes]) -> None:
        """As `save` for each key; called just before they change. The order reaches nothing."""
        if self._slots:
            for key in keys:
                self.save(key)
            return
        if not self.waiting:
            return
        saved = self.saved
        for key in self.waiting.intersection(keys):
            if key not in saved:
                saved[key] = self._as_of_now(key)

    def _as_of_now(self, key: bytes) -> Saved:
        value = self._database.peek(key)
        deadline_ms = self._database.deadlines.get(key)
        if type(value) is bytes and len(value) <= LONG_BYTES:
            return codec.encode(value, deadline_ms)
        return None if value is None else codec.freeze(value), deadline_ms

    def work(self, writer: RecordWriter) -> Iterator[int]:
        """Do a little at each step, and say how many units it was; a unit is about a record written."""
        by_slot = yield from self._deal()
        keys: list[bytes] = []
        places: list[bytes] = []
        for slot in self._whole_slots(by_slot):
            if slot is None:
                yield RUN_UNITS
                continue
            head = self.prefix + slot.to_bytes(2, "big") if self._has_slots else self.prefix
            dealt = by_slot.pop(slot, [])
            for run in [dealt] if len(dealt) <= CROWDED_KEYS else (yield from self._divide(dealt)):
                run.sort()
                keys += run
                places += [head + key for key in run]
                run.clear()
                if len(keys) >= RUN_KEYS:
                    yield RUN_UNITS
                    yield from self._write_all(keys, places, writer)
                    keys, places = [], []
        yield from self._write_all(keys, places, writer)
        self._database.flushing = None

    def _whole_slots(self, by_slot: dict[int, list[bytes]]) -> Iterator[int | None]:
        """The slots to write, in order, each when all its keys are dealt out; None after a run of the walk."""
        first = 0
        for end in chain(self._walk(by_slot), [SLOT_COUNT]):
            # To sort many slots would take 3 ms.
            yield from sorted(filter(end.__gt__, by_slot)) if len(by_slot) < FEW_SLOTS else range(first, end)
            first = end
            if end < SLOT_COUNT:
                yield None

    def _walk(self, by_slot: dict[int, list[bytes]]) -> Iterator[int]:
        """Deal out the keys of the dirty slots, a run at each step; yield the first slot that may get more."""
        while self._slots and self._database.places.prepare(RUN_KEYS):
            yield 0
        for first, last in ranges_in(self._slots):
            self._walked_to, end = first << CRC_BITS, last + 1 << CRC_BITS
            while self._walked_to < end:
                found, self._walked_to = self._next_run(end)
                run = dict.fromkeys(found + self._changed_ahead)
                self._changed_ahead = []
                self._deal_out([key for key in run if key not in self.waiting and key not in self.strings], by_slot)
                self.keys -= len(self.waiting)
                self.waiting.update(run)
                self.keys += len(self.waiting)
                yield min(last, self._walked_to >> CRC_BITS) if self._has_slots else 0
        self._slots = 0

    def _next_run(self, end: int) -> tuple[list[bytes], int]:
        """The next keys of the walk before a place, and the place behind them."""
        found: list[bytes] = []
        for places, keys in self._database.keys_between(self._walked_to, end):
            found += keys
            if len(found) >= RUN_KEYS:
                return found, places[-1] + 1
        return found, end

    def _write_all(self, all_keys: list[bytes], places: list[bytes], writer: RecordWriter) -> Iterator[int]:
        """Write keys to their places in the image."""
        for first in range(0, len(all_keys), HANDFUL):
            keys = all_keys[first : first + HANDFUL]
            records = self._take_records(keys) if self.waiting else self._take_strings(keys)
            if records is None:
                for key, place in zip(keys, places[first : first + HANDFUL], strict=True):
                    yield from self._write(key, place, writer)
                continue
            writer.put_all(places[first : first + HANDFUL], records)
            yield len(keys)

    def _take_strings(self, keys: list[bytes]) -> list[bytes] | None:
        """The records of keys of `strings`, which are written with that, if none is long."""
        values = list(map(self.strings.pop, keys))
        if len(max(values, key=len)) <= LONG_BYTES:
            return [b"\0" + value for value in values]
        self.strings.update(zip(keys, values, strict=True))
        return None

    def _take_records(self, keys: list[bytes]) -> list[bytes] | None:
        """The records of any keys, which are written with that, if all have strings that are not long."""
        waiting, saved, strings = self.waiting, self.saved, self.strings
        segments, deadlines = self._database.segments, self._database.deadlines
        records: list[bytes] = []
        for key in keys:
            if key not in waiting:
                value: AnyValue | None = strings[key]
            elif key in saved:
                record = saved[key]
                if type(record) is not bytes:
                    return None
                records.append(record)
                continue
            else:
                value = segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)
            if type(value) is not bytes or len(value) > LONG_BYTES:
                return None
            has_deadline = key in deadlines and key in waiting
            records.append(codec.encode(value, deadlines[key]) if has_deadline else b"\0" + value)
        self._written(keys)
        return records

    def _written(self, keys: list[bytes]) -> None:
        """The flush is done with these keys."""
        waiting, saved, strings = self.waiting, self.saved, self.strings
        for key in keys:
            # One by one: a set copies itself, all at once, after many of it went by difference_update.
            waiting.discard(key)
            saved.pop(key, None)
            strings.pop(key, None)

    def _write(self, key: bytes, place: bytes, writer: RecordWriter) -> Iterator[int]:
        """Write a key, whatever it has."""
        if key not in self.waiting:
            record: Saved = codec.freeze(self.strings[key]), None
        else:
            record = self.saved[key] if key in self.saved else self._as_of_now(key)
        self._written([key])
        if isinstance(record, bytes):
            writer.put(place, record)
        elif record[0] is None:
            writer.delete(place)
        else:
            for _ in writer.put_pieces(place, codec.frozen_pieces(record[0], record[1])):
                yield 1
        yield 1

    def _deal(self) -> Generator[int, None, dict[int, list[bytes]]]:
        """The keys to write by slot; all of them as if they were of slot 0 where the image has none."""
        waiting = self.waiting
        by_slot: dict[int, list[bytes]] = defaultdict(list)
        for keys, known in ((iter(waiting), None), (iter(self.strings), waiting)):
            while part := list(islice(keys, RUN_KEYS)):
                if known:
                    part = [key for key in part if key not in known]
                self._deal_out(part, by_slot)
                yield RUN_UNITS
        return by_slot

    def _deal_out(self, keys: list[bytes], by_slot: dict[int, list[bytes]]) -> None:
        if self._has_slots:
            # As a loop that appends each key to the list of its slot, in two thirds of the time.
            deque(map(list.append, map(by_slot.__getitem__, slots_of(keys)), keys), maxlen=0)
        else:
            by_slot[0] += keys

    def _divide(self, keys: list[bytes]) -> Generator[int, None, list[list[bytes]]]:
        """Many keys in runs of about `RUN_KEYS`, by a sample of them."""
        pivots = sorted(keys[:: RUN_KEYS // SAMPLES])[SAMPLES::SAMPLES]
        runs: list[list[bytes]] = [[] for _ in range(len(pivots) + 1)]
        while keys:
            for key in keys[-RUN_KEYS:]:
                runs[bisect(pivots, key)].append(key)
            del keys[-RUN_KEYS:]
            yield RUN_UNITS
        return runs

    def check(self) -> None:
        """Assert the invariants."""
        assert set(self.saved) <= self.waiting.union(self._changed_ahead)


class Flush:
    """A flush of a whole keyspace as of the moment it was made.

    Databases are written in the order of what their keys begin with in the image.
    """

    __slots__ = ("_work", "parts")

    def __init__(self, databases: list[Database], writer: RecordWriter, *, has_slots: bool) -> None:
        dirty = [each for each in databases if each.dirty or each.dirty_strings or each.dirty_slots]
        parts = [DatabaseFlush(database, has_slots=has_slots) for database in dirty]
        self.parts = sorted(parts, key=lambda part: part.prefix)
        self._work = chain.from_iterable(part.work(writer) for part in self.parts)

    def step(self, units: int) -> bool:
        """Do about `units` units of work (a record, or a piece of a large one); whether all is written."""
        for cost in self._work:
            units -= cost
            if units <= 0:
                return False
        return True

    @property
    def keys(self) -> int:
        """Keys to write, in all; it grows while dirty slots are walked through."""
        return sum(part.keys for part in self.parts)

    def remaining(self) -> int:
        """How many of `keys` are still to be written."""
        return sum(map(len, self.parts))
