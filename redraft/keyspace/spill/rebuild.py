"""Derives the key index of a stopped node's image from its records, in bounded memory."""

from __future__ import annotations

from collections import Counter, deque

from redraft.keyspace.cold.lost_values import is_loss_record
from redraft.keyspace.image_keys import key_of, slot_of
from redraft.keyspace.record_writer import RecordWriter
from redraft.keyspace.scan_index import POSITIONS
from redraft.keyspace.sizes import PACKED_BYTES, value_bytes
from redraft.keyspace.spill.row_flush import RowBatch
from redraft.keyspace.spill.rows import MAX_MS, pinned_tags
from redraft.keyspace.stored_index import OldKey, Summaries, Summary
from redraft.values import codec
from redraft.values.btree.store import PageSource, scanning_store
from redraft.values.packed import Packed, from_record
from redraft.values.paged import header

BATCH_BYTES = 32 << 20
"""Roughly the memory of the rows that are written together."""
ROW_BYTES = 300
"""What the rows of a key take until they are written, apart from three copies of its name."""


class _Totals:
    """The summary of one database so far."""

    def __init__(self) -> None:
        self.by_slot: Counter[int] = Counter()
        self.key_bytes = self.value_bytes = 0
        self.deadlines = self.deadline_sum_ms = 0
        self.first_deadline_ms = MAX_MS

    def summary(self) -> Summary:
        return Summary(
            POSITIONS, self.by_slot.total(), self.key_bytes, self.value_bytes, self.deadlines, self.first_deadline_ms,
            self.deadline_sum_ms // max(1, self.deadlines), dict(self.by_slot),
        )  # fmt: skip


class IndexBuilder:
    """Collects the rows of an image's records, which must arrive in order."""

    def __init__(self, read_page: PageSource) -> None:
        self._pages = scanning_store(read_page)
        self._pinned_tags = pinned_tags()
        self._totals: dict[int, _Totals] = {}
        self._batches: dict[int, RowBatch] = {}
        self._batch_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether `write` is due."""
        return self._batch_bytes >= BATCH_BYTES

    def add(self, generation: int, image_key: bytes, record: bytes) -> None:
        """Add a live record. Raises CorruptDataError."""
        if generation not in self._batches:
            self._batches[generation] = RowBatch(generation)
            self._totals.setdefault(generation, _Totals())
        key, deadline_ms = key_of(image_key, has_slots=True), codec.deadline_of(record)
        size, follows_from_record = self._measure(record)
        state = OldKey(deadline_ms, None if follows_from_record else size, record[0] in self._pinned_tags)
        self._batches[generation].add_key(key, state)
        self._batch_bytes += ROW_BYTES + 3 * len(key)
        totals = self._totals[generation]
        totals.by_slot[slot_of(image_key)] += 1
        totals.key_bytes += len(key)
        totals.value_bytes += size
        if deadline_ms is not None:
            totals.deadlines += 1
            totals.deadline_sum_ms += deadline_ms
            totals.first_deadline_ms = min(totals.first_deadline_ms, deadline_ms)

    def _measure(self, record: bytes) -> tuple[int, bool]:
        """The size of a record's value in memory, and whether that follows from the record's length."""
        if is_loss_record(record):
            return 0, True
        value = header.decode(record, self._pages)[0] if header.is_header(record) else from_record(record)[0]
        if type(value) is Packed:
            return len(value) + PACKED_BYTES, True
        if isinstance(value, (bytes, bytearray)):
            return len(value), True
        return value_bytes(value), False

    def write(self, writer: RecordWriter) -> None:
        """Write the rows that were collected since the last call."""
        batches, self._batches, self._batch_bytes = self._batches, {}, 0
        for batch in batches.values():
            deque(batch.write(writer), maxlen=0)

    def summaries(self) -> Summaries:
        """The summaries of all records that were added."""
        return {generation: totals.summary() for generation, totals in self._totals.items()}
