"""What a move brings: keys with their records, so many at a time that each end works for a millisecond or a few.

A large value goes in portions, each of them a record of its own; a receipt goes whole. If it changes meanwhile, what is
left of it does not go: whoever watches the keys (`node.move_carrier`) brings it anew.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator

from redraft.commands.slot_moves import MORE_OF_IT, RECEIPTS
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.sizes import value_bytes
from redraft.values import codec
from redraft.values.value import AnyValue, Divisible

PART_KEYS = 250
PART_BYTES = 128 * 1024
"""The approximate size of one part. With four times as much, a client of both shards waits four times as long."""
QUIET_FACTOR = 4
"""Parts are this many times larger at a nearly idle node, since each entry costs each replica an fsync."""

Place = tuple[bytes, bytes]
"""The number of a database, and the name of a key in it."""


def parts(
    keyspace: Keyspace, places: Iterable[Place], changed: Collection[Place], now_ms: int, *, divides: bool,
    is_quiet: Callable[[], bool],
) -> Iterator[list[bytes]]:  # fmt: skip
    """Keys with their records, as they are when each part is asked for: a number, a name and a record for each.

    `changed` are the places that are to be brought anew. `divides`: the other shard knows portions.
    """
    part: list[bytes] = []
    size, factor = 0, 1
    for place in places:
        for number, key, record in _records(keyspace, place, changed, now_ms, divides):
            part += number, key, record
            size += len(key) + len(record)
            if size >= factor * PART_BYTES or len(part) >= 3 * factor * PART_KEYS or number != place[0]:
                yield part
                part, size, factor = [], 0, QUIET_FACTOR if is_quiet() else 1
    if part:
        yield part


def _records(
    keyspace: Keyspace, place: Place, changed: Collection[Place], now_ms: int, divides: bool
) -> Iterable[tuple[bytes, bytes, bytes]]:
    number, key = place
    database = keyspace.receipts if number == RECEIPTS else keyspace.database(int(number))
    value, deadline_ms = database.peek(key), database.deadlines.get(key)
    if value is None or (deadline_ms is not None and deadline_ms <= now_ms):
        return ((number, key, b""),)
    if (len(value) if type(value) is bytes else value_bytes(value)) <= PART_BYTES or not divides or number == RECEIPTS:
        return ((number, key, codec.encode(value, deadline_ms)),)
    return _records_of_portions(place, value, deadline_ms, changed)


def _records_of_portions(
    place: Place, value: AnyValue, deadline_ms: int | None, changed: Collection[Place]
) -> Iterator[tuple[bytes, bytes, bytes]]:
    number, key = place
    for start, portion in _portions(value):
        if start and place in changed:
            return
        yield number + MORE_OF_IT if start else number, key, codec.encode(portion, deadline_ms)


def _portions(value: AnyValue) -> Iterator[tuple[int, AnyValue]]:
    """A large value in portions, and where each begins."""
    if isinstance(value, bytes | bytearray):
        for start in range(0, len(value), PART_BYTES):
            yield start, bytearray(value[start : start + PART_BYTES])
        return
    if not isinstance(value, Divisible):
        yield 0, value
        return
    step = min(PART_KEYS, max(1, PART_BYTES * len(value) // value.memory_bytes()))
    for start in range(0, max(1, len(value)), step):  # a stream without entries is a value, too
        yield start, value.portion(start, start + step)
