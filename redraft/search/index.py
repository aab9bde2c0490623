"""The contents of one index in one replica.

A write only marks its key `stale`, and `catch_up` reindexes such keys. A new index first marks all keys with its
prefixes. Expired keys and those of hidden slots are indexed like any other, and left out by `visible`.

Invariant: a key that is neither stale nor ahead of the scan is indexed with its current value.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable
from itertools import compress, count, islice, takewhile
from typing import Any

from pyroaring import BitMap

from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.indexes import Definition
from redraft.keyspace.keyspace import Keyspace
from redraft.search.columns import Column, GeoColumn, NumberColumn, TagColumn, TextColumn
from redraft.search.documents import InvalidDocumentError, maybe_source
from redraft.search.schema import DEFAULT_STOPWORDS, GEO, NUMERIC, TAG, TEXT, Field, schema_of
from redraft.search.work import Work
from redraft.slots import key_slot

DOCUMENT_BYTES, FAILURE_BYTES = 130, 250
SCANNED_KEYS = 128
SORTED_KEYS = 512
"""The keys that a step of the scan moves into the database's sorted index, until that is cheap to read."""


class Index:
    """Implements `keyspace.indexes.Contents`."""

    def __init__(self, definition: Definition, database: Database) -> None:
        self.database, self.prefixes = database, definition.prefixes
        self.schema = schema = schema_of(definition)
        self.stopwords = frozenset(DEFAULT_STOPWORDS.split() if schema.stopwords is None else schema.stopwords)
        self.columns = {field.name: self._new_column(field) for field in schema.fields}
        self.text_columns = [each for each in self.columns.values() if isinstance(each, TextColumn)]
        self.stale: set[bytes] = set()
        self._outdated: set[bytes] = set()
        """The stale keys whose old values are still indexed."""
        self.numbers: dict[bytes, int] = {}
        self.keys: list[bytes] = []
        """By document number; empty for an unused one."""
        self.failures: dict[bytes, str] = {}
        """The keys that are left out, each with the reason."""
        self.is_built = False
        """Whether it has ever caught up."""
        self.lacks_memory = False
        """Whether building it is suspended."""
        self.is_awaited = False
        """Whether the last search found it too far behind."""
        self.answers: dict[object, bytes] = {}
        """Recent results, until the contents change. A search at another node repeats its steps."""
        self._unscanned = definition.distinct_prefixes()
        self._scanned_to: bytes | None = None
        self._unused: list[int] = []
        self._documents = BitMap()
        self._slots = array("H")
        self._hidden_slots: frozenset[int] = frozenset()
        self._hidden = BitMap()
        self._with_expired_fields: set[bytes] = set()
        """The keys that are indexed without the fields that had expired for the last search."""

    def _new_column(self, field: Field) -> Column:
        if field.kind == TEXT:
            return TextColumn(field, self.schema.language, self.stopwords)
        if field.vector is None:
            return {TAG: TagColumn, NUMERIC: NumberColumn, GEO: GeoColumn}[field.kind](field)
        from redraft.search.vectors import VectorColumn

        return VectorColumn(field)

    def memory_bytes(self) -> int:
        """Estimated memory usage, without outdated documents: an evicted key must count as freed at once."""
        current = len(self.numbers) - len(self._outdated)
        return current * self._document_bytes() + FAILURE_BYTES * len(self.failures)

    def share_bytes(self, key: bytes) -> int:
        """The part of `memory_bytes` that deleting a key frees."""
        if key in self.failures:
            return FAILURE_BYTES
        return self._document_bytes() if key in self.numbers and key not in self._outdated else 0

    def _document_bytes(self) -> int:
        return DOCUMENT_BYTES + sum([each.memory_bytes() for each in self.columns.values()]) // (len(self.numbers) or 1)

    def parts(self) -> list[object]:
        """The large containers, for lazy freeing."""
        return [self.numbers, self.keys, self.stale, *[part for each in self.columns.values() for part in each.parts()]]

    # Following the keys.

    def mark(self, key: bytes) -> None:
        """Make a key stale."""
        self.stale.add(key)
        if key in self.numbers:
            self._outdated.add(key)

    @property
    def is_behind(self) -> bool:
        return bool(self.stale) or not self.is_built

    def catch_up(self, max_keys: int, work: Work | None = None) -> bool:
        """Index up to about `max_keys` keys, and return whether none is left. Raises ColdReadError, or CommandError if
        `work` runs out."""
        while max_keys > 0 and (self.stale or self._unscanned):
            if not self.stale:
                max_keys -= self._scan()
                continue
            key, max_keys = self.stale.pop(), max_keys - 1
            self._reindex(key, 0, work)
        if self.stale or self._unscanned:
            return False
        if not self._documents and self.keys:
            self._shrink()
        self.stale.clear()  # a set does not shrink otherwise
        self._outdated.clear()
        self.is_built, self.lacks_memory = True, False
        return True

    def _shrink(self) -> None:
        self.columns = {field.name: self._new_column(field) for field in self.schema.fields}
        self.text_columns = [each for each in self.columns.values() if isinstance(each, TextColumn)]
        self.numbers, self.keys, self._unused, self._slots = {}, [], [], array("H")

    def _scan(self) -> int:
        """Mark the next keys stale. Returns the work, in indexed keys."""
        order, prefix = self.database.order, self._unscanned[-1]
        if len(order.runs) > 2:
            order.index_pending(SORTED_KEYS)
            return 8
        following = order.keys_from(
            prefix if self._scanned_to is None else self._scanned_to, after=self._scanned_to is not None
        )
        keys = list(takewhile(lambda key: key.startswith(prefix), islice(following, SCANNED_KEYS)))
        self.stale.update(keys)
        self._scanned_to = keys[-1] if len(keys) == SCANNED_KEYS else None
        if self._scanned_to is None:
            self._unscanned.pop()
        return 1

    def _reindex(self, key: bytes, now_ms: int, work: Work | None = None) -> None:
        self.answers.clear()
        self.failures.pop(key, None)
        self._outdated.discard(key)
        source = values = None
        try:
            if (source := maybe_source(self.database, key, self.schema, now_ms)) is not None:
                values = source.field_values(self.schema)
        except InvalidDocumentError as error:
            self.failures[key] = str(error)
        except ColdReadError as error:
            if not error.is_lost:
                self.mark(key)
                raise
            self.failures[key] = "its value was lost to disk corruption"
        if work is not None:
            self.stale.add(key)  # in case the work runs out
            text_bytes = sum([len(each) for own in values or () for each in own if type(each) is bytes])
            work.charge(20 * len(self.columns) + text_bytes / 4 + (source.take_work() if source else 0))
            self.stale.remove(key)
        if values is not None:
            self._set(self.numbers[key] if key in self.numbers else self._add(key), values)
        elif (number := self.numbers.pop(key, None)) is not None:
            self._set(number, [[]] * len(self.columns))
            self.keys[number] = b""
            self._documents.remove(number)
            self._hidden.discard(number)
            self._unused.append(number)

    def _add(self, key: bytes) -> int:
        if not self._unused:
            self._unused.append(len(self.keys))
            self.keys.append(b"")
            self._slots.append(0)
        number = self.numbers[key] = self._unused.pop()
        self.keys[number], self._slots[number] = key, key_slot(key)
        self._documents.add(number)
        if self._slots[number] in self._hidden_slots:
            self._hidden.add(number)
        return number

    def _set(self, number: int, values: list[list[Any]]) -> None:
        for column, own in zip(self.columns.values(), values, strict=True):
            column.set(number, own)

    # Searching.

    def visible(self, hidden_slots: frozenset[int], now_ms: int, work: Work) -> tuple[BitMap, BitMap]:
        """The documents that a search sees, and the others. Neither may be changed. Raises ColdReadError."""
        database = self.database
        if hidden_slots is not self._hidden_slots and hidden_slots != self._hidden_slots:
            in_slots = compress(count(), map(hidden_slots.__contains__, self._slots)) if hidden_slots else ()
            self._hidden_slots, self._hidden = hidden_slots, BitMap(in_slots) & self._documents
            self.answers.clear()
        if self._with_expired_fields or database.field_deadlines.has_expired(now_ms):
            self._hide_expired_fields(now_ms, work)
        excluded = self._hidden
        if database.has_expired(now_ms):
            due = (database.expiry_index.due(now_ms), database.field_deadlines.ends.index.due(now_ms))
            keys = [key for each in due for key in self._own(each, work)]
            excluded = excluded | BitMap([self.numbers[key] for key in keys if key in self.numbers])
        return self._documents - excluded if excluded else self._documents, excluded

    def _own(self, keys: Iterable[bytes], work: Work) -> list[bytes]:
        work.charge(len(listed := list(keys)) / 4)
        return [key for key in listed if key.startswith(self.prefixes)]

    def _hide_expired_fields(self, now_ms: int, work: Work) -> None:
        """An earlier search may have had a later time, so its keys are indexed again too."""
        due = () if self.schema.is_json else self._own(self.database.field_deadlines.firsts.index.due(now_ms), work)
        work.charge(20 * len(self.columns) * len(due))
        self._with_expired_fields.update(due)
        for key in self._with_expired_fields:
            self._reindex(key, now_ms)
        self._with_expired_fields = {*due}


def index_of(keyspace: Keyspace, definition: Definition) -> Index:
    """The contents of an index on database 0, which are empty at the first call."""
    index = keyspace.indexes.contents.get((definition, keyspace.databases[0]))
    if not isinstance(index, Index):
        keyspace.add_index_contents(definition, index := Index(definition, keyspace.databases[0]))
    return index
