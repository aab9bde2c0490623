"""RDB encoding of streams: nodes, counters and consumer groups (Redis: rdb.c).

```
nodes       each: first ID as a 16-byte string, listpack as a string
length      number of entries
last ID     milliseconds and sequence, length-encoded
since 7.0   first ID, highest deleted ID, number of entries ever added
groups      each: name, last ID, since 7.0 the number of entries read
            pending entries, each: ID (16 bytes), delivery time (8), delivery count
            consumers, each: name, seen time (8), since 7.2 active time (8), pending IDs (16 each)
            since 8.8 the IDs of released entries (16 each)
since 8.6   duration and maximum size of idempotency records
            producers, each: name; records, each: idempotent ID, entry ID
            number of records added, number of duplicates
```

Each list is preceded by its count. Validation is stricter than in Redis: entries must be ordered, not exceed the last
ID, and match the length, and each pending entry must have exactly one consumer or be released.

XSETID can move the last ID below a deleted entry. `strict` rejects such streams, as old log entries require.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import NamedTuple

from redraft.common.integers import INT64_MAX
from redraft.rdb import stream_node
from redraft.rdb.contents import Content, StreamContent, StreamGroup, StreamNode, StreamProducers
from redraft.rdb.errors import PayloadError
from redraft.rdb.reader import Reader
from redraft.rdb.stream_pending import MemoryJoin, PendingJoin
from redraft.rdb.writer import length, string, timestamp

WITH_COUNTERS, WITH_ACTIVE_TIME, WITH_PRODUCERS, WITH_RELEASED = 2, 3, 4, 5
"""Stream format versions, named after what each added: entry counters (Redis 7.0), consumer active time (7.2),
idempotent producer state (8.6), and entries released by their consumers (8.8)."""
TRAILER = b"redraft-activity"
"""Introduces the consumers' times after a payload's value in the 7.0 format, where Redis ignores them."""
MAX_DURATION_S, MAX_RECORDS = 86_400, 10_000
ID_BYTES = 16
TIME_BYTES = 8

_MASK64 = (1 << 64) - 1
_UNKNOWN = _MASK64
"""Encodes an unknown entries-read count (-1)."""


# Reading.


def read(reader: Reader) -> Content:
    """Read a stream in the format of Redis 7.0. Raises PayloadError."""
    return read_version(reader, 2, strict=True)


def read_uncounted(reader: Reader) -> Content:
    """Read a stream in the format of Redis 5 and 6, which lacks entry counters. Raises PayloadError."""
    return read_version(reader, 1, strict=True)


def read_version(reader: Reader, version: int, *, strict: bool = False) -> StreamContent:
    """Read a stream in format version 1 to 5. Raises PayloadError."""
    nodes = list(read_nodes(reader, strict=strict))
    size = sum([len(node.entries) for node in nodes])
    first_id, highest = (nodes[0].entries[0][0], _highest_id(nodes[-1], strict)) if nodes else (0, 0)
    return replace(read_rest(reader, size, first_id, highest, version, MemoryJoin()), nodes=nodes)


def _highest_id(node: StreamNode, strict: bool) -> int:
    return node.last if strict else node.entries[-1][0]


def read_trailer(reader: Reader, content: StreamContent) -> None:
    """Add the consumers' times to a stream, if a trailer follows it. Raises PayloadError."""
    if not reader.rest().startswith(TRAILER):
        return
    reader.take(len(TRAILER))
    for group in content.groups:
        for consumer in group.seen_ms:
            times = reader.timestamp(), reader.timestamp()
            if times != group.times_of(consumer):
                group.activity[consumer] = times


def read_rest(reader: Reader, size: int, first_id: int, highest: int, version: int, join: PendingJoin) -> StreamContent:
    """Read the counters and groups after the nodes, which held `size` entries with IDs from `first_id` to `highest`.
    Raises PayloadError."""
    if reader.length() != size:
        raise PayloadError("stream length does not match its entries")
    last_id = _read_id(reader)
    if last_id < highest:
        raise PayloadError("stream entry ID exceeds the last ID")
    max_deleted_id, entries_added = 0, size
    if version >= WITH_COUNTERS:
        _read_id(reader)  # the first ID, already known from the nodes
        max_deleted_id, entries_added = _read_id(reader), reader.length()
        if entries_added > INT64_MAX:
            raise PayloadError("negative entries-added count in a stream")
    groups: dict[bytes, StreamGroup] = {}
    for _ in range(reader.length()):
        name, group_last_id = reader.string(), _read_id(reader)
        entries_read: int | None
        if version >= WITH_COUNTERS:
            declared = reader.length()
            entries_read = declared if declared <= INT64_MAX else None
        else:
            entries_read = _estimated_read(group_last_id, first_id, last_id, size)
        if name in groups:
            raise PayloadError("duplicate consumer group")
        groups[name] = StreamGroup(name, group_last_id, entries_read, {}, [])
        _read_group(reader, groups[name], version, join)
    producers = _read_producers(reader, join) if version >= WITH_PRODUCERS else StreamProducers()
    return StreamContent([], last_id, max_deleted_id, entries_added, list(groups.values()), producers)


def read_nodes(reader: Reader, *, strict: bool = False) -> Iterator[StreamNode]:
    """Yield the stream's nodes. Raises PayloadError."""
    last = -1
    for _ in range(reader.length()):
        key = reader.string()
        if len(key) != ID_BYTES:
            raise PayloadError("invalid stream node ID")
        node = stream_node.read(int.from_bytes(key, "big"), reader.string(), strict=strict, is_legacy=reader.is_legacy)
        if node.first <= last:
            raise PayloadError("stream nodes are out of order")
        if not node.entries:
            raise PayloadError("empty stream node")
        last = _highest_id(node, strict)
        yield node


def _estimated_read(group_last_id: int, first_id: int, last_id: int, size: int) -> int | None:
    """Estimate a group's entries-read count, assuming no deletions. Returns None if unknown."""
    if not size:
        return 0
    if group_last_id == last_id:
        return size
    if group_last_id <= first_id:
        return int(group_last_id == first_id)
    return None


def _read_group(reader: Reader, group: StreamGroup, version: int, join: PendingJoin) -> None:
    unowned = reader.length()
    join.begin(group, ((reader.take(ID_BYTES), reader.timestamp(), _signed(reader.length())) for _ in range(unowned)))
    for _ in range(reader.length()):
        consumer, seen_ms = reader.string(), reader.timestamp()
        if not join.add_consumer(consumer, seen_ms, reader.timestamp() if version >= WITH_ACTIVE_TIME else seen_ms):
            raise PayloadError("duplicate consumer in a group")
        for _ in range(reader.length()):
            if not join.assign(reader.take(ID_BYTES), consumer):
                raise PayloadError("consumer's entry is not pending in its group or has another owner")
            unowned -= 1
    for _ in range(reader.length() if version >= WITH_RELEASED else 0):
        if not join.release(reader.take(ID_BYTES)):
            raise PayloadError("released stream entry is not pending or still has an owner")
        unowned -= 1
    if unowned:
        raise PayloadError("a pending entry has no consumer")
    join.end()


def _read_producers(reader: Reader, join: PendingJoin) -> StreamProducers:
    duration_s, max_size = reader.length(), reader.length()
    for _ in range(reader.length()):
        if join.has_producer(producer := reader.string()):
            raise PayloadError("duplicate producer in a stream")
        if ids := {reader.string(): _read_id(reader) for _ in range(reader.length())}:
            join.add_producer(producer, ids)
    added, duplicates = reader.length(), reader.length()
    if not (0 < duration_s <= MAX_DURATION_S and 0 < max_size <= MAX_RECORDS and max(added, duplicates) <= INT64_MAX):
        raise PayloadError("invalid idempotency settings in a stream")
    return StreamProducers(duration_s, max_size, added, duplicates, join.records)


def _read_id(reader: Reader) -> int:
    return reader.length() << 64 | reader.length()


def _signed(number: int) -> int:
    return number if number <= INT64_MAX else number - (1 << 64)


# Writing.


class ConsumerRows(NamedTuple):
    """A consumer, with the IDs of its pending entries in order."""

    name: bytes
    seen_ms: int
    times: tuple[int, int]
    """See `StreamGroup.times_of`."""
    pending_count: int
    pending: Iterable[int]


class GroupRows(NamedTuple):
    """The lists of a group."""

    pending_count: int
    pending: Iterable[tuple[int, int, int]]
    """Each ID with its delivery time and count. Released entries come first."""
    consumer_count: int
    consumers: Iterable[ConsumerRows]
    released_count: int
    released: Iterable[int]


class Rows(NamedTuple):
    """The lists of a stream, which need not be in memory. Each is read once."""

    node_count: int
    nodes: Iterable[StreamNode]
    size: int
    first_id: int
    groups: Iterable[GroupRows]
    producer_count: int
    producers: Iterable[tuple[bytes, dict[bytes, int]]]


def rows_of(content: StreamContent) -> Rows:
    """The lists of a stream that is in memory."""
    nodes, records = content.nodes, content.producers.records
    size, first_id = sum([len(node.entries) for node in nodes]), nodes[0].entries[0][0] if nodes else 0
    return Rows(len(nodes), nodes, size, first_id, map(_group_rows, content.groups), len(records), records.items())


def _group_rows(group: StreamGroup) -> GroupRows:
    pending = [(number, 0, deliveries) for number, deliveries in group.released.items()]
    owned: dict[bytes, list[int]] = {consumer: [] for consumer in group.seen_ms}
    for each in group.pending:
        pending.append((each.number, each.delivered_ms, each.deliveries))
        owned[each.consumer].append(each.number)
    consumers = (
        ConsumerRows(name, group.seen_ms[name], group.times_of(name), len(ids), ids) for name, ids in owned.items()
    )
    return GroupRows(len(pending), pending, len(owned), consumers, len(group.released), group.released)


def pieces(content: StreamContent, rows: Rows, version: int, *, short_back_lengths: bool = False) -> Iterator[bytes]:
    """Encode a stream, without the type byte, in a format version from 2 on that can hold it. `rows` takes the place
    of its lists."""
    yield length(rows.node_count)
    for node in rows.nodes:
        packed = stream_node.write(node, short_back_lengths=short_back_lengths)
        yield b"".join([length(ID_BYTES), _raw_id(node.first), length(len(packed)), packed])
    yield length(rows.size) + _id(content.last_id) + _id(rows.first_id) + _id(content.max_deleted_id)
    yield length(content.entries_added) + length(len(content.groups))
    for group, group_rows in zip(content.groups, rows.groups, strict=True):
        yield from _group_pieces(group, group_rows, version)
    if version >= WITH_PRODUCERS:
        yield from _producer_pieces(content.producers, rows)


def write_trailer(content: StreamContent) -> bytes:
    """Encode the consumers' times for `read_trailer`."""
    times = [each for group in content.groups for consumer in group.seen_ms for each in group.times_of(consumer)]
    return TRAILER + b"".join(map(timestamp, times))


def _group_pieces(group: StreamGroup, rows: GroupRows, version: int) -> Iterator[bytes]:
    entries_read = _UNKNOWN if group.entries_read is None else group.entries_read
    yield string(group.name) + _id(group.last_id) + length(entries_read & _MASK64)
    yield length(rows.pending_count)
    for number, delivered_ms, deliveries in rows.pending:
        yield _raw_id(number) + timestamp(delivered_ms) + length(deliveries & _MASK64)
    yield length(rows.consumer_count)
    for consumer in rows.consumers:
        times = consumer.times if version >= WITH_ACTIVE_TIME else (consumer.seen_ms,)
        yield b"".join([string(consumer.name), *map(timestamp, times), length(consumer.pending_count)])
        yield from map(_raw_id, consumer.pending)
    if version >= WITH_RELEASED:
        yield length(rows.released_count)
        yield from map(_raw_id, rows.released)


def _producer_pieces(producers: StreamProducers, rows: Rows) -> Iterator[bytes]:
    yield length(producers.duration_s) + length(producers.max_size) + length(rows.producer_count)
    for producer, records in rows.producers:
        yield string(producer) + length(len(records))
        for idempotent_id, number in records.items():
            yield string(idempotent_id) + _id(number)
    yield length(producers.added) + length(producers.duplicates)


def _id(number: int) -> bytes:
    return length(number >> 64) + length(number & _MASK64)


def _raw_id(number: int) -> bytes:
    return number.to_bytes(ID_BYTES, "big")
