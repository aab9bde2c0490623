"""The part of a flush that updates the key index (`rows`).

It observes the records that the flush writes, so the rows agree with them without any copy-on-write of their own.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import batched, chain

from redraft.keyspace.lazy_free import LazyFreeQueue
from redraft.keyspace.partition import RUN_KEYS, RUN_UNITS, divide
from redraft.keyspace.record_writer import RecordWriter
from redraft.keyspace.spill.rows import Order, deadline_entry, pinned_tags, position_entries, row_prefix
from redraft.keyspace.stored_index import OldKey, StoredIndex
from redraft.values.codec import DEADLINE_BYTES, HAS_DEADLINE, deadline_of

KEY_START = 6
"""Where the key begins in the image key of a record."""
BATCH_ROWS = 128
_FLIPPED = [bytes((byte ^ 0x80,)) for byte in range(256)]


class RowBatch:
    """Changes to the rows of one database, in any order. No row may be changed twice."""

    def __init__(self, generation: int) -> None:
        self._generation = generation
        self.added: dict[Order, list[bytes]] = {order: [] for order in Order}
        """The entries to write. Those for `Order.POSITION` are bare keys until then."""
        self.deleted: dict[Order, set[bytes]] = {order: set() for order in Order}
        self.sizes: dict[bytes, int] = {}
        """By key, the sizes to store in the added position rows."""

    def add_key(self, key: bytes, state: OldKey) -> None:
        """Add all rows of a key."""
        self.added[Order.NAME].append(key)
        self.added[Order.POSITION].append(key)
        if state.deadline_ms is not None:
            self.added[Order.DEADLINE].append(deadline_entry(state.deadline_ms, key))
        if state.size_bytes is not None:
            self.sizes[key] = state.size_bytes
        if state.is_pinned:
            self.added[Order.PINNED].append(key)

    def write(self, writer: RecordWriter) -> Iterator[int]:
        """Write the rows in order, yielding costs as `DatabaseFlush.work` does."""
        for order in Order:
            entries, deleted = self.added.pop(order), self.deleted.pop(order)
            values: dict[bytes, bytes | None] = {}
            if order is Order.POSITION:
                entries = yield from self._to_positions([*entries, *deleted], deleted, values)
            else:
                entries += deleted
                values = dict.fromkeys(deleted)
            prefix = row_prefix(self._generation, order)
            runs = yield from divide(entries)
            runs.reverse()
            while runs:
                run = sorted(runs.pop())
                yield len(run) * RUN_UNITS // RUN_KEYS
                for first in range(0, len(run), BATCH_ROWS):
                    yield _write_rows(writer, prefix, run[first : first + BATCH_ROWS], values)

    def _to_positions(
        self, keys: list[bytes], deleted: set[bytes], values: dict[bytes, bytes | None]
    ) -> Generator[int, None, list[bytes]]:
        """Return the position entries of keys, and put those whose rows are not empty in `values`."""
        entries: list[bytes] = []
        for first in range(0, len(keys), RUN_KEYS):
            some = keys[first : first + RUN_KEYS]
            some_entries = position_entries(some)
            for key, entry in zip(some, some_entries, strict=True) if deleted or self.sizes else ():
                if key in deleted:
                    values[entry] = None
                elif key in self.sizes:
                    values[entry] = b"%d" % self.sizes[key]
            entries += some_entries
            yield RUN_UNITS
        return entries


def _write_rows(writer: RecordWriter, prefix: bytes, entries: list[bytes], values: dict[bytes, bytes | None]) -> int:
    """Write sorted rows, which are empty unless `values` has them; None deletes a row. Returns the cost."""
    if not values or values.keys().isdisjoint(entries):
        writer.put_all([prefix + entry for entry in entries], [b""] * len(entries))
        return len(entries) // 2
    for entry in entries:
        if (value := values.get(entry, b"")) is None:
            writer.delete(prefix + entry)
        else:
            writer.put(prefix + entry, value)
    return len(entries)


class RowFlush(RecordWriter):
    """Passes one database's records on to a writer, and collects the changes to its rows."""

    def __init__(
        self, generation: int, index: StoredIndex, writer: RecordWriter, size_of: Callable[[bytes], int]
    ) -> None:
        """`size_of` measures a key's value. `index` must have frozen the changes for this flush."""
        self._index = index
        self._writer = writer
        self._size_of = size_of
        self._rows = RowBatch(generation)
        self._pinned_tags = pinned_tags()
        frozen = self._frozen = index.frozen
        self._toggled = (
            frozen[0].toggled if len(frozen) == 1 else set[bytes]().union(*[changes.toggled for changes in frozen])
        )
        self._outdated = [changes.outdated for changes in frozen if changes.outdated]
        self._old_keys: dict[bytes, OldKey] = {}
        """The keys that still need their first rows. A written key takes them from its record instead."""
        for changes in frozen:
            self._old_keys |= changes.old_keys
        self._unpinned: list[bytes] = []
        """The keys that may spill once the flush is durable."""

    def put(self, key: bytes, value: bytes) -> None:
        self._writer.put(key, value)
        self._on_written([key], [value])

    def put_all(self, keys: list[bytes], values: list[bytes]) -> None:
        self._writer.put_all(keys, values)
        self._on_written(keys, values)

    def put_pieces(self, key: bytes, pieces: Iterable[bytes]) -> Iterator[None]:
        pieces = iter(pieces)
        head = next(pieces)
        name = key[KEY_START:]
        if name not in self._toggled and name not in self._old_keys:
            self._rows.added[Order.POSITION].append(name)
        self._rows.sizes[name] = self._size_of(name)
        self._on_written([key], [head])
        return self._writer.put_pieces(key, chain([head], pieces))

    def delete(self, key: bytes) -> None:
        self._writer.delete(key)
        name = key[KEY_START:]
        self._old_keys.pop(name, None)
        self._rows.deleted[Order.NAME].add(name)
        self._rows.deleted[Order.POSITION].add(name)
        self._delete_deadlines(name, None)
        if name in self._index.pinned:
            self._unpin(name)

    def _on_written(self, image_keys: list[bytes], records: list[bytes]) -> None:
        """Collect the rows for records, of which the type tag and the deadline suffice."""
        keys = [image_key[KEY_START:] for image_key in image_keys]
        added, toggled, old_keys = self._rows.added, self._toggled, self._old_keys
        new = [key for key in keys if old_keys.pop(key, None) or key in toggled] if old_keys or toggled else []
        added[Order.NAME] += new
        added[Order.POSITION] += new
        added[Order.DEADLINE] += [
            _FLIPPED[record[1]] + record[2 : 1 + DEADLINE_BYTES] + key
            for key, record in zip(keys, records, strict=True)
            if record[0] & HAS_DEADLINE
        ]
        if not all(outdated.keys().isdisjoint(keys) for outdated in self._outdated):
            for key, record in zip(keys, records, strict=True):
                self._delete_deadlines(key, deadline_of(record))
        pinned, tags = self._index.pinned, self._pinned_tags
        if not (tags.isdisjoint([record[0] for record in records]) and pinned.isdisjoint(keys)):
            for key, record in zip(keys, records, strict=True):
                if record[0] in tags:
                    added[Order.PINNED].append(key)
                    pinned.add(key)
                elif key in pinned:
                    self._unpin(key)

    def _delete_deadlines(self, key: bytes, current_ms: int | None) -> None:
        for outdated in self._outdated:
            if (old_ms := outdated.get(key)) is not None and old_ms != current_ms:
                self._rows.deleted[Order.DEADLINE].add(deadline_entry(old_ms, key))

    def _unpin(self, key: bytes) -> None:
        self._rows.deleted[Order.PINNED].add(key)
        self._unpinned.append(key)

    def write_rows(self) -> Iterator[int]:
        """Write the rows, after the last record of any database. Yields costs as `DatabaseFlush.work` does."""
        for some in batched(self._old_keys.items(), RUN_KEYS // 2, strict=False):
            for key, state in some:
                self._rows.add_key(key, state)
            yield RUN_UNITS
        self._old_keys = {}
        yield from self._rows.write(self._writer)

    def retire(self, lazy_free: LazyFreeQueue) -> None:
        """End a flush that is durable."""
        self._index.pinned.difference_update(self._unpinned)
        lazy_free.retire_keys([changes.toggled for changes in self._frozen])
