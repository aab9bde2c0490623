"""Answers a coordinator's requests (`messages`) from one replica, which may be in the middle of a speculation."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import islice, takewhile
from typing import Any

from pyroaring import BitMap

from redraft.errors import CommandError, UncatchableError
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.indexes import Definition
from redraft.keyspace.keyspace import Keyspace
from redraft.resp.budget import TOO_LARGE, ReplyBudget
from redraft.search import messages
from redraft.search.binding import VECTOR_ATTRIBUTES, Binding, require_attributes
from redraft.search.columns import NumberColumn, TagColumn
from redraft.search.documents import ABSENT, Cell, Source, maybe_source
from redraft.search.index import Index, index_of
from redraft.search.messages import Answer, Count, Describe, Fetch, Load, Progress, Rank, Row, Search, Statistics
from redraft.search.numbers import maybe_number
from redraft.search.ordering import first_positions
from redraft.search.query_syntax import distance_name, parse_query
from redraft.search.schema import NUMERIC, VECTOR
from redraft.search.scoring import scores_of
from redraft.search.work import Work
from redraft.slots import key_slot

INLINE_KEYS = 256
"""A search indexes this many keys itself, and those that this tick has written. For more it waits."""
MAX_KEPT_ANSWERS, MAX_KEPT_BYTES = 32, 64 << 10
COUNTED_KEYS = 10_000
NO_MEMORY = "OOM the index cannot be built, because this node is out of memory"
NOT_COMMITTED = "ERR an index on this many keys cannot be searched in the transaction that creates it"


def answer(
    keyspace: Keyspace, definition: Definition, request: messages.Request, data: bytes, now_ms: int,
    replies: ReplyBudget,
) -> bytes:  # fmt: skip
    """The encoded answer to a request, whose encoding is `data`. Raises ColdReadError."""
    index = index_of(keyspace, definition)
    try:
        if not _catch_up(keyspace, definition, index):
            if isinstance(request, Describe) and not index.is_built:
                return messages.encode(Answer(definition, progress=_progress_of_build(index)))
            if index.lacks_memory:
                raise CommandError(NO_MEMORY)
            return messages.encode(Answer(definition, is_behind=True))
        index.is_awaited = False
        execution = _Execution(keyspace, index, now_ms, Work(request.max_work), replies)
        if (encoded := index.answers.get((data, now_ms))) is None:
            encoded = messages.encode(execution.answer(definition, request))
            if len(data) + len(encoded) < MAX_KEPT_BYTES:
                if len(index.answers) >= MAX_KEPT_ANSWERS:
                    del index.answers[next(iter(index.answers))]
                index.answers[data, now_ms] = encoded
    except UncatchableError:
        raise
    except CommandError as error:
        return messages.encode(Answer(definition, error.text))
    return encoded


def _catch_up(keyspace: Keyspace, definition: Definition, index: Index) -> bool:
    """Bring an index up to date, unless that is better left to the background. Raises CommandError."""
    if not index.is_behind:
        return True
    undo_log = keyspace.undo_log
    if undo_log is not None and not undo_log.keeps_index(definition, index.database):
        try:
            return index.catch_up(1 << 62, Work())
        except UncatchableError:
            raise
        except CommandError:
            raise CommandError(NOT_COMMITTED) from None
    max_keys = INLINE_KEYS + keyspace.indexes.marks
    if len(index.stale) > max_keys or index.lacks_memory or not index.catch_up(max_keys):
        index.is_awaited = True
        return False
    return True


def _progress_of_build(index: Index) -> Progress:
    """The keys are not counted by prefix if that would take long."""
    database, keys = index.database, 0
    for prefix in index.prefixes:
        keys += len([*takewhile(lambda key: key.startswith(prefix), islice(database.keys_from(prefix), COUNTED_KEYS))])  # noqa: B023
        if keys >= COUNTED_KEYS:
            keys = database.size
            break
    return Progress(
        len(index.numbers), max(1, keys - len(index.numbers)), 0, index.memory_bytes(), len(index.failures), None
    )


def _may_differ_from_operand(text: Cell, column: object, load: Load) -> bool:
    """Whether a text from a JSON document may stand for another value. This spares most strings a second lookup."""
    if not isinstance(text, bytes):
        return False
    return load.as_arrays or type(column) is NumberColumn or maybe_number(text) is not None


class _Execution:
    """One request, on an index that is up to date."""

    def __init__(self, keyspace: Keyspace, index: Index, now_ms: int, work: Work, replies: ReplyBudget) -> None:
        self._index, self._now_ms, self._work, self._replies = index, now_ms, work, replies
        self._hidden_slots = keyspace.hidden()
        self._visible, self._excluded = index.visible(self._hidden_slots, now_ms, work)
        self._loaded_bytes = 0

    def answer(self, definition: Definition, request: messages.Request) -> Answer:
        match request:
            case Count():
                return Answer(definition, statistics=self._count(request.search))
            case Rank():
                total, rows = self._rank(request)
                return Answer(definition, total=total, rows=rows)
            case Fetch():
                return Answer(definition, rows=[self._load(Row(key), request.load) for key in request.keys])
        return Answer(definition, progress=self._progress())

    def _progress(self) -> Progress:
        index, hidden = self._index, self._hidden_slots
        failed = [
            key for key in index.database.existing([*index.failures], self._now_ms) if key_slot(key) not in hidden
        ]
        first = (min(failed), index.failures[min(failed)]) if failed else None
        terms = sum([len(each.postings.documents) for each in index.text_columns])
        return Progress(len(self._visible), 0, terms, index.memory_bytes(), len(failed), first)

    def _bind(self, search: Search) -> tuple[Binding, Any]:
        binding = Binding(self._index, search, self._work)
        return binding, binding.bind(parse_query(search.text, search.dialect).filter)

    def _count(self, search: Search) -> Statistics:
        binding, excluded, columns = self._bind(search)[0], self._excluded, self._index.text_columns
        self._work.charge(len(excluded) * len(columns) / 20)
        lengths = [each.total_length - sum(map(each.lengths.__getitem__, excluded)) for each in columns]
        frequencies = [each.documents.difference_cardinality(excluded) for each in binding.terms]
        return Statistics(len(self._visible), lengths, frequencies)

    # Ranking.

    def _rank(self, request: Rank) -> tuple[int, list[Row]]:
        index, search, work = self._index, request.search, self._work
        (binding, matcher), nearest = self._bind(search), parse_query(search.text, search.dialect).nearest
        within = self._visible
        if search.keys is not None:
            within = within & BitMap([index.numbers[key] for key in search.keys if key in index.numbers])
        matches = matcher.select(within, work)
        for each in binding.distances.values():  # which matches it has seen depends on this shard's estimates
            if unseen := matches - BitMap(each.distances):
                each.select(unseen, work)
        distances = {name: each.distances for name, each in binding.distances.items()}
        total = len(matches)
        if nearest is not None:
            require_attributes(nearest.attributes, VECTOR_ATTRIBUTES)
            column = binding.column(nearest.field, VECTOR)
            found = column.nearest(binding.vector(column, nearest.vector), request.rows, matches, work)
            distances[distance_name(nearest.field, nearest.attributes, search.parameters)] = found
            matches = BitMap(self._first([*found], [*found.values()], request.rows, descending=False))
        self._require_fields(request, distances)
        if not request.rows:
            return total, []
        work.charge(len(matches) * 0.4)
        numbers = list(matches)
        sort_values = None if request.sort_by is None else self._sort_values(request.sort_by, numbers, distances)
        if sort_values is not None:
            values = dict(zip(numbers, sort_values, strict=True)) if len(numbers) <= request.rows else None
            numbers = self._first(numbers, sort_values, request.rows, descending=request.descending)
            sort_values = (
                list(map(values.get, numbers)) if values else self._sort_values(request.sort_by, numbers, distances)
            )
            matches = BitMap(numbers)
        scores = {}
        if request.statistics is not None:
            scores = scores_of(index, request.scorer, request.statistics, matcher.scored(matches, 1.0, work), work)
        if sort_values is None:
            by_score = [scores.get(each, 0.0) for each in numbers] if scores else [None] * len(numbers)
            numbers = self._first(numbers, by_score, request.rows, descending=True)
        work.charge(len(numbers) * (3 + sum([0.5 + len(name) / 50 for name in distances])))
        default = 0.0 if request.statistics is not None else index.schema.score
        rows = [Row(index.keys[each], scores.get(each, default)) for each in numbers]
        for row, number, value in zip(rows, numbers, sort_values or [None] * len(rows), strict=True):
            row.sort_value = value
            row.distances = {name: found[number] for name, found in distances.items() if number in found}
            if request.load is not None:
                self._load(row, request.load)
        return total, rows

    def _first(self, numbers: list[int], values: Sequence[Any], count: int, *, descending: bool) -> list[int]:
        keys = list(map(self._index.keys.__getitem__, numbers))
        return [numbers[at] for at in first_positions(values, keys, count, descending=descending)]

    def _require_fields(self, request: Rank, distances: Collection[bytes]) -> None:
        columns = self._index.columns
        sorted_by = () if request.sort_by is None else (request.sort_by,)
        for name in [*sorted_by, *(request.load.required if request.load else ())]:
            if name not in distances and (name not in columns or columns[name].field.kind == VECTOR):
                problem = "is a vector: use a KNN distance instead" if name in columns else "not loaded nor in schema"
                raise CommandError(f"Property `{name[:64].decode('latin-1')}` {problem}")
        for name in distances:
            if name in columns:
                raise CommandError(f"Property `{name[:64].decode('latin-1')}` already exists in schema")

    def _sort_values(self, name: Any, numbers: list[int], distances: dict[bytes, dict[int, float]]) -> list[Cell]:
        if name in distances:
            return list(map(distances[name].get, numbers))
        column = self._index.columns[name]
        if (values := column.maybe_sort_values(numbers)) is not None:
            return values
        self._work.charge(5 * len(numbers))
        texts = [self._get(self._source(self._index.keys[each]), column.field.identifier) for each in numbers]
        return [None if each is ABSENT else each for each in texts]

    # Loading.

    def _source(self, key: bytes) -> Source:
        stored = self._index.database.stored(key)
        self._work.charge(40 + stored.counted_bytes / 200 if isinstance(stored, Cold) else 8)
        if (source := maybe_source(self._index.database, key, self._index.schema, self._now_ms)) is None:
            raise CommandError("ERR a key of the results has changed")  # only for a predicted request
        self._work.charge(source.take_work())
        return source

    def _get(self, source: Source, identifier: bytes, *, as_array: bool = False) -> Cell:
        value = source.get(identifier, as_array=as_array)
        self._work.charge(source.take_work())
        return value

    def _load(self, row: Row, load: Load) -> Row:
        """Fill in a row's fields and operands."""
        key, fields, source = row.key, row.fields, None
        operands = {*load.operands} if self._index.schema.is_json else ()
        self._work.charge(len(load.fields))
        for identifier, name in load.fields:
            column = self._index.columns.get(identifier)
            if (value := self._maybe_stored(column, key, load)) is None:
                source, path = source or self._source(key), column.field.identifier if column else identifier
                value = self._get(source, path, as_array=load.as_arrays)
                if name in operands and _may_differ_from_operand(value, column, load):
                    row.operands = row.operands or {}
                    row.operands[name] = self._counted(name, source.operand(path))
                    self._work.charge(source.take_work())
            if value is not ABSENT:
                fields[name] = self._counted(name, value)
        for name, text in (source or self._source(key)).everything(as_array=load.as_arrays) if load.is_whole else ():
            column = self._index.columns.get(name) if load.as_numbers else None
            number = maybe_number(text) if column is not None and column.field.kind == NUMERIC else None
            fields.setdefault(name, self._counted(name, text if number is None else number))
        return row

    def _maybe_stored(self, column: Any, key: bytes, load: Load) -> Any:
        """A field's value, if the index has it exactly."""
        if column is None or key not in self._index.numbers or (self._index.schema.is_json and load.as_arrays):
            return None
        stored = column.stored[self._index.numbers[key]]
        if type(column) is NumberColumn and load.as_numbers and type(stored) is float:
            return stored
        return stored if type(column) is TagColumn and not self._index.schema.is_json else None

    def _counted(self, name: bytes, value: Cell) -> Cell:
        size = len(name) + (len(value) if isinstance(value, bytes) else 8) + 16
        self._loaded_bytes += size
        self._work.charge(0.3 + size / 2000)
        if self._replies.exceeds_limit(self._loaded_bytes):
            raise CommandError(TOO_LARGE)
        return value
