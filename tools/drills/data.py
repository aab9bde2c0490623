"""The data sets of `tools/drill cold`. Each is generated from numbers, so it can be checked without a copy."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from random import Random
from typing import Any, NamedTuple

Execute = Callable[[list[list[Any]]], list[Any]]
"""Runs a pipeline and returns its replies."""

MEAN_VALUE_BYTES = 4096
LARGE_EVERY = 2003
"""One value in this many is large enough to migrate in portions."""
REWRITTEN_EVERY = 11
BATCH_KEYS = 100
DEADLINE_MS = 4_000_000_000_000
ELEMENT_BYTES, BATCH_ELEMENTS = 2000, 250
STREAM, LIST, HASH = b"{a}stream", b"{b}list", b"{b}hash"
"""A split separates the stream from the others."""


class Item(NamedTuple):
    """A generated key: how to write it, how to read it, and the expected reply."""

    writes: list[list[bytes]]
    read: list[bytes]
    expected: Any


def generate(number: int, rewrites: int) -> Item:
    """The key with this number, after `rewrites` rounds of rewriting."""
    random, key = Random(2 * number + (number % REWRITTEN_EVERY < rewrites)), b"key:%d" % number
    count = 3000 if number % LARGE_EVERY == 0 else random.randrange(2, 63)
    items = sorted(random.randbytes(MEAN_VALUE_BYTES // 32) for _ in range(count))
    pairs = [word for index, item in enumerate(items) for word in (b"%d" % index, item)]
    match number % 6:
        case 0:
            return Item([[b"SET", key, b"".join(items)]], [b"GET", key], b"".join(items))
        case 1:
            return Item([[b"HSET", key, *pairs]], [b"HGETALL", key], pairs)
        case 2:
            return Item([[b"RPUSH", key, *items]], [b"LRANGE", key, b"0", b"-1"], items)
        case 3:
            return Item([[b"SADD", key, *items]], [b"SMEMBERS", key], items)
        case 4:
            return Item([[b"ZADD", key, *pairs]], [b"ZRANGE", key, b"0", b"-1"], items)
        case _:
            entries = {b"1-%d" % at: [b"f", b"".join(items[at : at + 32])] for at in range(0, count, 32)}
            writes = [[b"XADD", key, name, *fields] for name, fields in entries.items()]
            return Item(writes, [b"XRANGE", key, b"-", b"+"], list(map(list, entries.items())))


def deadline_of(number: int) -> int:
    """A key's PEXPIRETIME."""
    return -1 if number % 5 else DEADLINE_MS + number


class ManyValues:
    """Values of all types and some kilobytes, with ten times more data than value cache."""

    def __init__(self, data_bytes: int) -> None:
        self.keys, self.budget_bytes = data_bytes // MEAN_VALUE_BYTES, data_bytes // 10
        self._rewrites = 0

    def fill(self, execute: Execute) -> None:
        self._write(execute, range(self.keys))

    def rewrite(self, execute: Execute) -> None:
        self._rewrites += 1
        self._write(execute, range(self._rewrites - 1, self.keys, REWRITTEN_EVERY))

    def _write(self, execute: Execute, numbers: range) -> None:
        for some in batches(numbers, BATCH_KEYS):
            commands = []
            for number in some:
                item = generate(number, self._rewrites)
                commands += [[b"DEL", item.read[1]], *item.writes]
                if deadline_of(number) > 0:
                    commands.append([b"PEXPIREAT", item.read[1], b"%d" % deadline_of(number)])
            execute(commands)

    def check(self, execute: Execute, *, is_last: bool) -> None:
        """Read every key."""
        for numbers in batches(range(self.keys), BATCH_KEYS):
            items = [generate(number, self._rewrites) for number in numbers]
            values = execute([item.read for item in items])
            deadlines = execute([[b"PEXPIRETIME", item.read[1]] for item in items])
            for number, item, value, deadline_ms in zip(numbers, items, values, deadlines, strict=True):
                found = sorted(value) if item.read[0] == b"SMEMBERS" else value
                require((found, deadline_ms) == (item.expected, deadline_of(number)), f"key:{number}")


class LargeValues:
    """A stream with half of the data and a consumer group, a list and a hash, with 40 times more data than cache."""

    keys = 3

    def __init__(self, data_bytes: int) -> None:
        self.budget_bytes = data_bytes // 40
        self._size = data_bytes // 4 // ELEMENT_BYTES
        """The length of the list and the hash."""
        self._step = self._size // 100
        """The elements that each rewrite adds to the stream and the list, and removes from the list."""
        self._rewrites = self._pending = 0

    @property
    def _entries(self) -> range:
        return range(1, 1 + 2 * self._size + self._rewrites * self._step)

    def _field_value(self, number: int) -> bytes:
        return element(HASH, number + self._size * (number % 500 < self._rewrites))

    def fill(self, execute: Execute) -> None:
        execute([["XGROUP", "CREATE", STREAM, "group", 0, "MKSTREAM"]])
        self._add(execute, self._entries, range(self._size), range(self._size))
        self._consume(execute, self._size // 10)

    def rewrite(self, execute: Execute) -> None:
        self._rewrites += 1
        end = self._size + self._rewrites * self._step
        fields = range(self._rewrites - 1, self._size, 500)
        self._add(execute, self._entries[-self._step :], range(end - self._step, end), fields)
        execute([["LTRIM", LIST, self._step, -1]])
        self._consume(execute, self._step)

    def _add(self, execute: Execute, entries: range, elements: range, fields: range) -> None:
        for some in batches(entries, BATCH_ELEMENTS):
            execute([["XADD", STREAM, number, "f", element(STREAM, number)] for number in some])
        for some in batches(elements, BATCH_ELEMENTS):
            execute([["RPUSH", LIST, *[element(LIST, number) for number in some]]])
        for some in batches(fields, BATCH_ELEMENTS):
            execute([["HSET", HASH, *[word for number in some for word in (number, self._field_value(number))]]])

    def _consume(self, execute: Execute, count: int) -> None:
        """Deliver entries, and acknowledge every other one."""
        for some in batches(range(count), BATCH_ELEMENTS):
            read = ["XREADGROUP", "GROUP", "group", f"c{some[0] % 7}", "COUNT", len(some), "STREAMS", STREAM, ">"]
            ids = [entry[0] for entry in execute([read])[0][0][1]]
            self._pending += len(ids) - execute([["XACK", STREAM, "group", *ids[::2]]])[0]

    def check(self, execute: Execute, *, is_last: bool) -> None:
        """Read the sizes and 2% of the elements; at the last stage, all of them."""
        *sizes, pending = execute([["XLEN", STREAM], ["LLEN", LIST], ["HLEN", HASH], ["XPENDING", STREAM, "group"]])
        require([*sizes, pending[0]] == [len(self._entries), self._size, self._size, self._pending], "a size")
        every, popped = 1 if is_last else 50, self._rewrites * self._step
        for some in batches(self._entries, BATCH_ELEMENTS, every):
            expected = [[b"%d-0" % number, [b"f", element(STREAM, number)]] for number in some]
            require(execute([["XRANGE", STREAM, some[0], some[-1]]]) == [expected], f"entry {some[0]}")
        for some in batches(range(self._size), BATCH_ELEMENTS, every):
            elements, values = execute([["LRANGE", LIST, some[0], some[-1]], ["HMGET", HASH, *some]])
            require(elements == [element(LIST, popped + number) for number in some], f"element {some[0]}")
            require(values == list(map(self._field_value, some)), f"field {some[0]}")


def element(key: bytes, number: int) -> bytes:
    """An incompressible element of a large value."""
    return Random(8 * number + key[3] % 8).randbytes(ELEMENT_BYTES)


def batches(numbers: range, size: int, every: int = 1) -> Iterable[range]:
    """Cut a range into parts, and take one in `every`."""
    return (numbers[first : first + size] for first in range(0, len(numbers), size * every))


def require(is_right: bool, what: str) -> None:
    if not is_right:
        sys.exit(f"{what} is wrong")
