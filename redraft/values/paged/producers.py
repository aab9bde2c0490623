"""A stream's deduplication state in pages.

Each producer has a table of its records. One more table has the length of each, least recently active first.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby, takewhile
from typing import Any, Self

from redraft.values.paged.tables import Table, Tables
from redraft.values.pages.paged import TreeOpener
from redraft.values.pages.store import PageStore
from redraft.values.pages.tree import Tree
from redraft.values.stream_producers import EMPTY_BYTES, RECLAIMED_PRODUCERS, Producers, Records

_LENGTHS, _RECORDS = b"", b"r"
"""The name of the table of lengths, and what precedes a producer in the name of its table."""


class PagedProducers(Producers):
    """The paged form of `Producers`."""

    __slots__ = ("_lengths", "_tables")

    def __init__(self, header: tuple[int, int, int, int], tables: Tables, producer_count: int) -> None:
        super().__init__(*header)
        self._tables, self._lengths = tables, Table(tables, _LENGTHS, producer_count)

    def __len__(self) -> int:
        return len(self._tables.rows) - len(self._lengths)

    @property
    def producer_count(self) -> int:
        return len(self._lengths)

    def _table(self, producer: bytes, length: int) -> Table:
        return Table(self._tables, _RECORDS + producer, length)

    def __iter__(self) -> Iterator[tuple[bytes, Records]]:
        return ((producer, self._table(producer, length).copy()) for producer, length in self._lengths.pairs())

    def maybe_entry_id(self, producer: bytes, idempotent_id: bytes, now_ms: int) -> int | None:
        number = self._table(producer, self._lengths.get(producer, 0)).get(idempotent_id)
        return None if number is None or number < self._first_unexpired(now_ms) else number

    def count_unexpired(self, now_ms: int) -> list[int]:
        first = self._first_unexpired(now_ms)
        names = (name for name, number in self._tables.scan() if name != _LENGTHS and number >= first)
        return [len(list(same)) for _, same in groupby(names)]

    def record(self, producer: bytes, idempotent_id: bytes, number: int) -> None:
        records = self._table(producer, self._lengths.pop(producer, 0))
        records.pop(idempotent_id, None)
        records[idempotent_id] = number
        if len(records) > self.max_size:
            del records[next(iter(records))]
        self._lengths[producer] = len(records)
        self.added += 1

    def reclaim(self, now_ms: int) -> None:
        first = self._first_unexpired(now_ms)
        for _ in range(min(RECLAIMED_PRODUCERS, len(self._lengths))):
            producer, length = next(self._lengths.pairs())
            records = self._table(producer, length)
            for idempotent_id, _ in list(takewhile(lambda item: item[1] < first, records.pairs())):
                del records[idempotent_id]
            if records:
                if len(records) < length:
                    self._lengths[producer] = len(records)
                return
            del self._lengths[producer]

    def adopt(self, producer: bytes, records: Records) -> None:
        self._table(producer, 0).update(records)
        self._lengths[producer] = len(records)

    def copy(self) -> Self:
        return type(self)(self.header, self._tables.copy(), self.producer_count)

    def portion(self, start: int, end: int) -> Producers:
        plain, position = Producers(*self.header), 0
        for producer, length in self._lengths.pairs():
            if position >= end:
                break
            if position >= start:
                plain.adopt(producer, self._table(producer, length).copy())
            position += length
        return plain

    # The form.

    @classmethod
    def of_plain(cls, plain: Producers, store: PageStore) -> Self:
        lengths = {producer: len(records) for producer, records in plain}
        tables = [(_LENGTHS, lengths), *[(_RECORDS + producer, records) for producer, records in plain]]
        return cls(plain.header, Tables.of_plain(tables, store), len(lengths))

    def to_plain(self) -> Producers:
        return self.portion(0, len(self))

    def trees(self) -> list[Tree[Any]]:
        return self._tables.trees()

    def state(self) -> list[Any]:
        return [self.header, self._tables.last_serial, self.producer_count]

    @classmethod
    def restore(cls, state: list[Any], open_tree: TreeOpener) -> Self:
        return cls(state[0], Tables.restore(state[1], open_tree), state[2])

    def memory_bytes(self) -> int:
        return EMPTY_BYTES

    def check(self) -> None:
        self._tables.check(len(self) + self.producer_count)
        assert self.producer_count <= len(self) <= self.max_size * self.producer_count
