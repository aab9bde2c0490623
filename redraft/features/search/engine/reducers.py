"""The reducers of GROUPBY. One is created for each group, and keeps only what its result needs."""

from __future__ import annotations

import math
from array import array
from collections.abc import Sequence
from zlib import crc32

from redraft.features.search.engine.expressions import Record
from redraft.features.search.engine.functions import Value, as_number, sort_key
from redraft.features.search.engine.ordering import SORTED_ITEMS, order_key, sorted_in_steps, truncate
from redraft.features.search.engine.state import SMALL_ITEMS, Distinct, State, value_bytes
from redraft.features.search.engine.work import Computation, batches

MAX_TERMS = 64


class Accumulator:
    """The state of one reducer for one group."""

    __slots__ = ("_name", "_state")

    def __init__(self, name: bytes, state: State) -> None:
        self._name, self._state = name, state

    def add(self, row: Record) -> None:
        """Include a row. Raises CommandError."""
        raise NotImplementedError

    def combine(self, partial: list[float]) -> None:
        """Include the rows that a shard has reduced (`partial_groups`)."""
        raise NotImplementedError

    def result(self) -> Computation[Value]:
        """The reduced value."""
        raise NotImplementedError

    def _values(self, row: Record) -> Sequence[Value]:
        return value if isinstance(value := row.get(self._name), tuple) else () if value is None else (value,)

    def _numbers(self, row: Record) -> list[float]:
        if type(value := row.get(self._name)) is float:
            return [value]
        return [number for number in map(as_number, self._values(row)) if number is not None]


class Count(Accumulator):
    __slots__ = ("_count",)

    def __init__(self, name: bytes, state: State) -> None:
        self._count = 0.0

    def add(self, row: Record) -> None:
        self._count += 1

    def combine(self, partial: list[float]) -> None:
        self._count += partial[0]

    def result(self) -> Computation[Value]:
        yield 1
        return self._count


def _sum(numbers: list[float]) -> float:
    """Python's `sum` rounds differently from version 3.12 on."""
    try:
        return math.fsum(numbers)
    except OverflowError, ValueError:
        return float(sum(numbers))


def _condensed(numbers: list[float]) -> list[float]:
    """A few numbers with exactly the same sum."""
    terms: list[float] = []
    while term := _sum([*numbers, *[-each for each in terms]]):
        if not math.isfinite(term) or len(terms) == MAX_TERMS:
            return terms[:1] or [term]
        terms.append(term)
    return terms


class Sum(Accumulator):
    """It rounds only once, so the order of the rows does not matter."""

    __slots__ = ("_count", "_terms")

    def __init__(self, name: bytes, state: State) -> None:
        super().__init__(name, state)
        self._count, self._terms = 0.0, array("d")

    def add(self, row: Record) -> None:
        numbers = self._numbers(row)
        self.combine([len(numbers), *numbers])

    def combine(self, partial: list[float]) -> None:
        self._count += partial[0]
        self._terms.extend(partial[1:])
        if len(self._terms) > MAX_TERMS:
            self._terms = array("d", _condensed([*self._terms]))

    def result(self) -> Computation[Value]:
        yield 2
        return _sum([*self._terms]) if self._count else math.nan


class Average(Sum):
    __slots__ = ()

    def result(self) -> Computation[Value]:
        yield 2
        return _sum([*self._terms]) / self._count if self._count else math.nan


class Minimum(Accumulator):
    __slots__ = ("_found",)
    _default = math.inf

    def __init__(self, name: bytes, state: State) -> None:
        super().__init__(name, state)
        self._found: float | None = None

    def add(self, row: Record) -> None:
        self.combine(self._numbers(row))

    def combine(self, partial: list[float]) -> None:
        choose = min if self._default > 0 else max
        self._found = choose(partial if self._found is None else [self._found, *partial], default=None)

    def result(self) -> Computation[Value]:
        yield 1
        return self._default if self._found is None else self._found


class Maximum(Minimum):
    __slots__ = ()
    _default = -math.inf


class _AllNumbers(Accumulator):
    __slots__ = ("_found",)

    def __init__(self, name: bytes, state: State) -> None:
        super().__init__(name, state)
        self._found = array("d")

    def add(self, row: Record) -> None:
        self._found.extend(numbers := self._numbers(row))
        self._state.grow(8 * len(numbers))


class Deviation(_AllNumbers):
    __slots__ = ()

    def result(self) -> Computation[Value]:
        terms, squares, count = list[float](), list[float](), len(self._found)
        for batch in batches(self._found, SORTED_ITEMS):
            terms = _condensed([*terms, *batch])
            yield 5 + len(batch) / 4
        mean = _sum(terms) / (count or 1)
        for batch in batches(self._found, SORTED_ITEMS):
            squares = _condensed([*squares, *[(each - mean) * (each - mean) for each in batch]])
            yield 5 + len(batch) / 3
        return math.sqrt(_sum(squares) / (count - 1)) if count > 1 else 0.0


class Quantile(_AllNumbers):
    """The value at the nearest rank. NaN is last."""

    __slots__ = ("_fraction",)

    def __init__(self, fraction: float, name: bytes, state: State) -> None:
        super().__init__(name, state)
        self._fraction = fraction

    def result(self) -> Computation[Value]:
        rank, numbers = max(0, math.ceil(self._fraction * len(self._found)) - 1), array("d")
        for batch in batches(self._found, SORTED_ITEMS):
            numbers.extend([each for each in batch if each == each])
            yield len(batch) / 10
        ordered = yield from sorted_in_steps(numbers)
        found: float = ordered[rank] if rank < len(ordered) else math.nan
        yield from truncate(ordered)
        return found


class ToList(Accumulator):
    __slots__ = ("_found",)

    def __init__(self, name: bytes, state: State) -> None:
        super().__init__(name, state)
        self._found = Distinct(state)

    def add(self, row: Record) -> None:
        for value in self._values(row):
            if (position := self._found.maybe_position(key := sort_key(value))) is None:
                self._found.add(key, value, 130 + value_bytes(value))
            else:
                self._found.items[position] = value  # equal values may differ in their text

    def result(self) -> Computation[Value]:
        yield 1 + len(self._found.items) / 100
        return tuple(self._found.items)


class CountDistinct(ToList):
    __slots__ = ()

    def result(self) -> Computation[Value]:
        yield 1
        return float(len(self._found.items))


class Sample(Accumulator):
    """Values that are chosen by a hash of their positions, so that a query can be repeated."""

    __slots__ = ("_found", "_size")

    def __init__(self, size: int, name: bytes, state: State) -> None:
        super().__init__(name, state)
        self._size, self._found = size, list[Value]()

    def add(self, row: Record) -> None:
        for value in self._values(row):
            self._state.grow(value_bytes(value))
            self._found.append(value)
            if len(self._found) == SMALL_ITEMS:
                self._state.keep(self._found)

    def result(self) -> Computation[Value]:
        count, chosen = len(self._found), list[tuple[int, int]]()
        for batch in batches(range(count), 256):
            chosen = sorted([*chosen, *[(crc32(b"%d/%d" % (at, count)), at) for at in batch]])[: self._size]
            yield len(batch)
        return tuple(self._found[at] for _, at in chosen)


class FirstValue(Accumulator):
    """A property of the row that comes first, optionally by another."""

    __slots__ = ("_by", "_descending", "_key", "_value")

    def __init__(self, name: bytes, state: State, by: bytes | None = None, descending: bool = False) -> None:
        super().__init__(name, state)
        self._by, self._descending = by, descending
        self._key: tuple[int, object] | None = None
        self._value: Value = None

    def add(self, row: Record) -> None:
        key = order_key(None if self._by is None else row.get(self._by), self._descending)
        if self._key is None or key < self._key:
            self._state.grow(value_bytes(row.get(self._name)) - value_bytes(self._value))
            self._key, self._value = key, row.get(self._name)

    def result(self) -> Computation[Value]:
        yield 1
        return self._value


OF_ONE_PROPERTY: dict[bytes, type[Accumulator]] = {
    b"count_distinct": CountDistinct,
    b"count_distinctish": CountDistinct,
    b"tolist": ToList,
    b"sum": Sum,
    b"min": Minimum,
    b"max": Maximum,
    b"avg": Average,
    b"stddev": Deviation,
    b"first_value": FirstValue,
}
COMBINABLE = (b"count", b"sum", b"avg", b"min", b"max")
"""The reducers that have `combine`."""
