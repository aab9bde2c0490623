"""The steps of FT.AGGREGATE, which its coordinator runs on the rows of all shards.

The rows arrive in one order for any number of shards, so sums, groups and ties are the same too.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple, TypeAlias
from zlib import crc32

from redraft.search.expressions import Expression, Record, Scope
from redraft.search.functions import Value, as_number, is_true, sort_key

DEFAULT_SORTED_ROWS = 10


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


class Reducer(NamedTuple):
    name: bytes
    reduce: Callable[[list[Record]], Value]
    properties: tuple[bytes, ...]


class Group(NamedTuple):
    keys: list[bytes]
    reducers: list[Reducer]


Step: TypeAlias = Apply | Filter | Arrange | Group


def properties_of(step: Step) -> list[bytes]:
    """The properties that a step reads."""
    if isinstance(step, Group):
        return [*step.keys, *[name for each in step.reducers for name in each.properties]]
    return [name for name, _ in step.keys] if isinstance(step, Arrange) else list(step.expression.properties)


def run_steps(steps: list[Step], rows: list[Record], scope: Scope) -> tuple[int, list[Record]]:
    """Returns the number of rows before the last limits, and the rows. Raises CommandError."""
    total = len(rows)
    for step in steps:
        if isinstance(step, Arrange):
            for name, descending in reversed(step.keys):
                scope.work.charge(sum([2 + _size(row.get(name)) for row in rows]))
                rows = sorted_by(rows, name, descending=descending)
            rows = rows[step.offset : step.offset + (DEFAULT_SORTED_ROWS if step.count is None else step.count)]
        elif isinstance(step, Group):
            total = len(rows := _grouped(step, rows, scope))
        else:
            scope.work.charge(len(rows) * step.expression.size / 2)
            evaluate = step.expression.evaluate
            if isinstance(step, Filter):
                total = len(rows := [row for row in rows if is_true(evaluate(row, scope))])
            else:
                for row in rows:
                    row[step.name] = evaluate(row, scope)
    return total, rows


def _size(value: Value) -> float:
    """The work of reading a value, beyond that for a number."""
    if isinstance(value, tuple):
        return len(value) + sum(map(_size, value))
    return len(value) / 250 if isinstance(value, bytes) else 0


def sorted_by(rows: list[Record], name: bytes, *, descending: bool) -> list[Record]:
    """A stable sort, in which rows without the property come last."""
    present = [row for row in rows if row.get(name) is not None]
    present.sort(key=lambda row: sort_key(row[name]), reverse=descending)
    return present + [row for row in rows if row.get(name) is None]


def _grouped(step: Group, rows: list[Record], scope: Scope) -> list[Record]:
    groups: dict[tuple[object, ...], tuple[tuple[Value, ...], list[Record]]] = {}
    reduced = [name for each in step.reducers for name in each.properties]
    for row in rows:
        choices = [each or (None,) if isinstance(each, tuple) else (each,) for each in map(row.get, step.keys)]
        size = sum(map(_size, map(row.get, reduced)))
        scope.work.charge(math.prod(map(len, choices)) * (2 + len(step.keys) + len(step.reducers) + size))
        for values in product(*choices):  # a row is in a group for each element of a list
            groups.setdefault(tuple(map(sort_key, values)), (values, []))[1].append(row)
    return [
        dict(zip(step.keys, values, strict=True)) | {each.name: each.reduce(members) for each in step.reducers}
        for values, members in groups.values()
    ]


# Reducers.


def _values(rows: list[Record], name: bytes) -> Iterator[Value]:
    for row in rows:
        if isinstance(value := row.get(name), tuple):
            yield from value
        elif value is not None:
            yield value


def _numbers(rows: list[Record], name: bytes) -> list[float]:
    return [number for number in map(as_number, _values(rows, name)) if number is not None]


def _distinct(rows: list[Record], name: bytes) -> tuple[Value, ...]:
    return tuple({sort_key(each): each for each in _values(rows, name)}.values())


def _sum(numbers: list[float]) -> float:
    """Python's `sum` rounds differently from version 3.12 on."""
    try:
        return math.fsum(numbers)
    except (OverflowError, ValueError):
        return float(sum(numbers))


def _average(numbers: list[float]) -> float:
    return _sum(numbers) / len(numbers) if numbers else math.nan


def _deviation(numbers: list[float]) -> float:
    mean = _average(numbers)
    return (
        math.sqrt(_sum([(each - mean) * (each - mean) for each in numbers]) / (len(numbers) - 1))
        if len(numbers) > 1
        else 0.0
    )


OF_ONE_PROPERTY: dict[bytes, Callable[[list[Record], bytes], Value]] = {
    b"count_distinct": lambda rows, name: float(len(_distinct(rows, name))),
    b"count_distinctish": lambda rows, name: float(len(_distinct(rows, name))),
    b"tolist": _distinct,
    b"sum": lambda rows, name: _sum(_numbers(rows, name)),
    b"min": lambda rows, name: min(_numbers(rows, name), default=math.inf),
    b"max": lambda rows, name: max(_numbers(rows, name), default=-math.inf),
    b"avg": lambda rows, name: _average(_numbers(rows, name)),
    b"stddev": lambda rows, name: _deviation(_numbers(rows, name)),
    b"first_value": lambda rows, name: rows[0].get(name),
}


def quantile(name: bytes, fraction: float, rows: list[Record]) -> Value:
    """The value at the nearest rank."""
    numbers = sorted(_numbers(rows, name), key=sort_key)
    return numbers[max(0, math.ceil(fraction * len(numbers)) - 1)] if numbers else math.nan


def sample(name: bytes, size: int, rows: list[Record]) -> Value:
    """Values that are chosen by a hash of their positions, so that a query can be repeated."""
    values = list(_values(rows, name))
    return tuple(
        values[at] for at in sorted(range(len(values)), key=lambda at: crc32(b"%d/%d" % (at, len(values))))[:size]
    )


def first_by(name: bytes, by: bytes, descending: bool, rows: list[Record]) -> Value:
    """A property of the row that comes first by another."""
    return sorted_by(rows, by, descending=descending)[0].get(name)
