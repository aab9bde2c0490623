"""The steps of FT.AGGREGATE, which its coordinator runs on the rows of all shards.

Each step is a stage that pulls batches from the one before it, so only GROUPBY and SORTBY hold more than a batch. The
rows arrive in one order for any number of shards, so groups and ties are the same too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import product
from typing import Any, NamedTuple

from redraft.features.search.engine.expressions import Expression, Record, Scope
from redraft.features.search.engine.functions import Value, is_true, sort_key
from redraft.features.search.engine.messages import Row
from redraft.features.search.engine.ordering import SORTED_ITEMS, RowSource, order_key, sorted_in_steps, truncate
from redraft.features.search.engine.reducers import Accumulator
from redraft.features.search.engine.state import Distinct, State, record_bytes, value_bytes
from redraft.features.search.engine.work import STEP_WORK, Computation, Work, batches

DEFAULT_SORTED_ROWS = 10
BATCH_ROWS = 64
ACCUMULATOR_BYTES = 130


class Apply(NamedTuple):
    expression: Expression
    name: bytes


class Filter(NamedTuple):
    expression: Expression


@dataclass(slots=True)
class Arrange:
    """A SORTBY, a LIMIT, or both."""

    keys: list[tuple[bytes, bool]] = field(default_factory=list)
    """Each property, and whether it is in descending order."""
    offset: int = 0
    count: int | None = None

    def end(self) -> int:
        """The number of rows that it skips or keeps."""
        return self.offset + (DEFAULT_SORTED_ROWS if self.count is None else self.count)


class Reducer(NamedTuple):
    name: bytes
    function: bytes
    new: Callable[[State], Accumulator]
    properties: tuple[bytes, ...]


class Group(NamedTuple):
    keys: list[bytes]
    reducers: list[Reducer]


type AggregationStep = Apply | Filter | Arrange | Group


def properties_of(step: AggregationStep) -> list[bytes]:
    """The properties that a step reads."""
    if isinstance(step, Group):
        return [*step.keys, *[name for each in step.reducers for name in each.properties]]
    return [name for name, _ in step.keys] if isinstance(step, Arrange) else list(step.expression.properties)


class Stage:
    """Produces the rows after one step."""

    total = 0
    """The number of rows that it has produced or holds."""

    def take(self) -> Computation[list[Record]]:
        """The next rows, and finally none. Raises CommandError."""
        raise NotImplementedError


class Matched(Stage):
    """The first stage: the matches of the query."""

    def __init__(self, rows: RowSource, record_of: Callable[[Row], Record]) -> None:
        self._rows, self._record_of = rows, record_of
        self.last_rows: list[Row] = []
        self.has_ended = False

    def take(self) -> Computation[list[Record]]:
        self.last_rows = yield from self._rows()
        records = [*map(self._record_of, self.last_rows)]
        self.has_ended = not records
        yield len(records) + sum(map(len, records)) / 2
        return records


class Evaluated(Stage):
    """APPLY or FILTER."""

    def __init__(self, before: Stage, step: Apply | Filter, parameters: Mapping[bytes, bytes]) -> None:
        self._before, self._step, self._scope = before, step, Scope(parameters, Work())
        self._unread: list[Record] = []

    def take(self) -> Computation[list[Record]]:
        """Costly rows make a batch shorter, which also bounds the size of its new values."""
        step, scope, rows = self._step, self._scope, list[Record]()
        while not rows:
            if not (unread := self._unread or (yield from self._before.take())[::-1]):
                break
            self._unread = unread
            while unread and scope.work.done < STEP_WORK:
                scope.work.charge(step.expression.size)
                value = step.expression.evaluate(row := unread.pop(), scope)
                if isinstance(step, Apply):
                    row[step.name] = value
                if isinstance(step, Apply) or is_true(value):
                    rows.append(row)
            yield scope.work.take()
        self.total += len(rows)
        return rows


class Limited(Stage):
    """LIMIT."""

    def __init__(self, before: Stage, offset: int, count: int) -> None:
        self._before, self._skipped, self._left = before, offset, count

    def take(self) -> Computation[list[Record]]:
        while self._left and (batch := (yield from self._before.take())):
            rows, self._skipped = batch[self._skipped :][: self._left], max(0, self._skipped - len(batch))
            if rows:
                self._left -= len(rows)
                return rows
        return []


class _Collecting(Stage):
    """A stage that first reads its input. It frees each item as it passes it on."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._items: list[Any] | None = None
        self._position = 0

    def take(self) -> Computation[list[Record]]:
        if self._items is None:
            self._items = self._state.keep((yield from self._collect()))
            self.total = len(self._items)
        rows = []
        for at in range(self._position, min(self.total, self._position + BATCH_ROWS)):
            rows.append((yield from self._record(self._items[at])))
            self._items[at], self._position = None, at + 1
        return rows

    def _collect(self) -> Computation[list[Any]]:
        raise NotImplementedError

    def _record(self, item: Any) -> Computation[Record]:
        raise NotImplementedError


class Sorted(_Collecting):
    """The first rows of a stable sort, in which rows without a property come last."""

    def __init__(
        self, before: Stage, keys: list[tuple[bytes, bool]], count: int, state: State, *, is_presorted: bool
    ) -> None:
        """If the input `is_presorted` by the first key, only its beginning is read."""
        super().__init__(state)
        self._before, self._keys, self._count, self._is_presorted = before, keys, count, is_presorted

    def _collect(self) -> Computation[list[Any]]:
        items, number, last = self._state.keep(list[Any]()), 0, None
        while batch := (yield from self._before.take()):
            for row in batch:
                key = [part for name, descending in self._keys for part in order_key(row.get(name), descending)]
                number += 1
                if last is None or key < last:
                    self._state.grow(size := 100 + record_bytes(row.values()))
                    items.append((*key, number, size, row))
                    yield len(self._keys) * (2 + size / 250)
            yield len(batch) * len(self._keys)
            if len(items) >= 2 * self._count + BATCH_ROWS:
                yield from self._trim(items)
                last = [*items[-1][:-3]]
            if self._is_presorted and last is not None and key[:2] > last[:2]:
                break
        yield from self._trim(items)
        return items

    def _trim(self, items: list[Any]) -> Computation[None]:
        ordered = yield from sorted_in_steps(items)
        yield from truncate(items)
        for batch in batches(ordered, SORTED_ITEMS):
            items += batch[: (room := self._count - len(items))]
            self._state.grow(-sum([each[-2] for each in batch[room:]]))
            yield len(batch) / 10
        yield from truncate(ordered)

    def _record(self, item: Any) -> Computation[Record]:
        self._state.grow(-item[-2])
        yield 1
        return item[-1]  # type: ignore[no-any-return]


class Grouped(_Collecting):
    """GROUPBY. Groups are in the order of their first rows."""

    def __init__(self, before: Stage, step: Group, state: State, unordered: Matched | None) -> None:
        """`unordered` is the input if the shards were given a `Grouping`. The order of its rows is then their keys'."""
        super().__init__(state)
        self._before, self._step, self._unordered = before, step, unordered
        self._reduced = [name for each in step.reducers for name in each.properties]

    def _collect(self) -> Computation[list[Any]]:
        groups, step, work = Distinct(self._state), self._step, 0.0
        while batch := (yield from self._before.take()):
            for at, row in enumerate(batch):
                origin = None if self._unordered is None else self._unordered.last_rows[at]
                if origin is not None and origin.partials is not None:
                    self._add(groups, tuple(map(row.get, step.keys)), row, origin)
                    yield 2 + len(step.keys) + len(step.reducers)
                    continue
                choices = [each or (None,) if isinstance(each, tuple) else (each,) for each in map(row.get, step.keys)]
                cost = 2 + len(choices) + len(step.reducers) + sum(map(value_bytes, map(row.get, self._reduced))) / 100
                for values in product(*choices):  # a row is in a group for each element of a list
                    self._add(groups, values, row, origin)
                    if (work := work + cost) >= STEP_WORK:
                        yield work
                        work = 0
        yield work
        return groups.items if self._unordered is None else (yield from sorted_in_steps(groups.items))

    def _add(self, groups: Distinct, values: tuple[Value, ...], row: Record, origin: Row | None) -> None:
        """A group is a list of its first key, its values and its accumulators."""
        if (position := groups.maybe_position(key := sum(map(sort_key, values), ()))) is None:
            group: list[Any] = [origin and origin.key, values, *[each.new(self._state) for each in self._step.reducers]]
            groups.add(key, group, record_bytes(values) + ACCUMULATOR_BYTES * len(self._step.reducers))
        else:
            group = groups.items[position]
        if origin is not None and origin.key < group[0]:
            group[:2] = origin.key, values
        if origin is None or origin.partials is None:
            for accumulator in group[2:]:
                accumulator.add(row)
        else:
            for accumulator, partial in zip(group[2:], origin.partials, strict=True):
                accumulator.combine(partial)

    def _record(self, item: Any) -> Computation[Record]:
        record = dict(zip(self._step.keys, item[1], strict=True))
        for reducer, accumulator in zip(self._step.reducers, item[2:], strict=True):
            record[reducer.name] = yield from accumulator.result()
        item.clear()
        yield 2
        return record


class Pipeline:
    """The stages for some steps."""

    def __init__(
        self,
        matched: Matched,
        steps: list[AggregationStep],
        parameters: Mapping[bytes, bytes],
        state: State,
        *,
        is_begun: bool,
    ) -> None:
        """If it `is_begun`, the shards group for the first step, or sort by its first key."""
        stage: Stage = matched
        self.matched = matched
        self.counted: Stage | None = None
        """The last GROUPBY or FILTER, whose rows are the total in the reply."""
        for position, step in enumerate(steps):
            is_prepared = is_begun and not position
            if isinstance(step, Arrange):
                if len(step.keys) > is_prepared:
                    stage = Sorted(stage, step.keys, step.end(), state, is_presorted=is_prepared)
                stage = Limited(stage, step.offset, step.end() - step.offset)
            elif isinstance(step, Group):
                stage = Grouped(stage, step, state, matched if is_prepared else None)
            else:
                stage = Evaluated(stage, step, parameters)
            self.counted = stage if isinstance(step, (Group, Filter)) else self.counted
        self.take = stage.take

    def count(self) -> Computation[int]:
        """The number of `counted` rows. After a FILTER, this discards those that were not taken yet."""
        assert self.counted is not None
        while not (isinstance(self.counted, Grouped) and self.counted.total) and (yield from self.counted.take()):
            pass
        return self.counted.total
