"""RDB encoding of streams: nodes, counters and consumer groups (Redis: rdb.c).

```
nodes       each: first ID as a 16-byte string, listpack as a string
length      number of entries
last ID     milliseconds and sequence, length-encoded
since 7.0   first ID, highest deleted ID, number of entries ever added
groups      each: name, last ID, since 7.0 the number of entries read
            pending entries, each: ID (16 bytes), delivery time (8), delivery count
            consumers, each: name, seen time (8), pending IDs (16 each)
```

Each list is preceded by its count. Validation is stricter than in Redis: entries must be ordered, not exceed the last
ID, and match the length, and each pending entry must have exactly one consumer.
"""

from __future__ import annotations

from collections.abc import Iterator

from redraft.common.integers import INT64_MAX
from redraft.rdb import stream_node
from redraft.rdb.contents import Content, StreamContent, StreamGroup, StreamNode, StreamPending
from redraft.rdb.errors import PayloadError
from redraft.rdb.reader import Reader
from redraft.rdb.writer import length, string

WITH_COUNTERS, WITH_ACTIVE_TIME, WITH_PRODUCERS, WITH_RELEASED = 2, 3, 4, 5
"""Stream format versions, named after what each added: entry counters (Redis 7.0), consumer active time (7.2),
idempotent producer state (8.6), and entries released by their consumers (8.8)."""
PLACEHOLDER_CONSUMER = b"nobody"
"""The placeholder owner of pending entries that their consumer has released."""
ID_BYTES = 16
TIME_BYTES = 8

_MASK64 = (1 << 64) - 1
_UNKNOWN = _MASK64
"""Encodes an unknown entries-read count (-1)."""


# Reading.


def read(reader: Reader) -> Content:
    """Read a stream in the format of Redis 7.0. Raises PayloadError."""
    return read_version(reader, 2)


def read_uncounted(reader: Reader) -> Content:
    """Read a stream in the format of Redis 5 and 6, which lacks entry counters. Raises PayloadError."""
    return read_version(reader, 1)


def read_version(reader: Reader, version: int) -> Content:
    """Read a stream in format version 1 to 5. Raises PayloadError."""
    nodes = list(read_nodes(reader))
    size = sum([len(node.entries) for node in nodes])
    first_id, highest = (nodes[0].entries[0][0], nodes[-1].last) if nodes else (0, 0)
    rest = read_rest(reader, size, first_id, highest, version)
    return StreamContent(nodes, rest.last_id, rest.max_deleted_id, rest.entries_added, rest.groups)


def read_rest(reader: Reader, size: int, first_id: int, highest: int, version: int) -> StreamContent:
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
        groups[name] = _read_group(reader, name, group_last_id, entries_read, version)
    if version >= WITH_PRODUCERS:
        _skip_producers(reader)
    return StreamContent([], last_id, max_deleted_id, entries_added, list(groups.values()))


def read_nodes(reader: Reader) -> Iterator[StreamNode]:
    """Yield the stream's nodes. Raises PayloadError."""
    last = -1
    for _ in range(reader.length()):
        key = reader.string()
        if len(key) != ID_BYTES:
            raise PayloadError("invalid stream node ID")
        node = stream_node.read(int.from_bytes(key, "big"), reader.string())
        if node.first <= last:
            raise PayloadError("stream nodes are out of order")
        if not node.entries:
            raise PayloadError("empty stream node")
        last = node.last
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


def _read_group(reader: Reader, name: bytes, last_id: int, entries_read: int | None, version: int) -> StreamGroup:
    delivered: dict[int, tuple[int, int]] = {}
    for _ in range(reader.length()):
        number = int.from_bytes(reader.take(ID_BYTES), "big")
        if number in delivered:
            raise PayloadError("duplicate pending entry")
        delivered[number] = _read_time(reader), _signed(reader.length())
    seen_ms: dict[bytes, int] = {}
    pending: dict[int, StreamPending] = {}
    for _ in range(reader.length()):
        consumer = reader.string()
        if consumer in seen_ms:
            raise PayloadError("duplicate consumer in a group")
        seen_ms[consumer] = _read_time(reader)
        if version >= WITH_ACTIVE_TIME:
            _read_time(reader)  # the active time, which Redis 7.0 does not report
        for _ in range(reader.length()):
            number = int.from_bytes(reader.take(ID_BYTES), "big")
            if number in pending or number not in delivered:
                raise PayloadError("consumer's entry is not pending in its group or has another owner")
            pending[number] = StreamPending(number, consumer, *delivered[number])
    for _ in range(reader.length() if version >= WITH_RELEASED else 0):
        number = int.from_bytes(reader.take(ID_BYTES), "big")
        if number in pending or number not in delivered:
            raise PayloadError("released stream entry is not pending or still has an owner")
        # Every pending entry needs an owner here. The placeholder lets XAUTOCLAIM find it.
        pending[number] = StreamPending(number, PLACEHOLDER_CONSUMER, 0, delivered[number][1])
        seen_ms.setdefault(PLACEHOLDER_CONSUMER, 0)
    if len(pending) != len(delivered):
        raise PayloadError("a pending entry has no consumer")
    return StreamGroup(name, last_id, entries_read, seen_ms, [pending[number] for number in sorted(pending)])


def _skip_producers(reader: Reader) -> None:
    """Skip the producer state that Redis uses to deduplicate entries."""
    reader.length(), reader.length()
    for _ in range(reader.length()):
        reader.string()
        for _ in range(reader.length()):
            reader.string()
            _read_id(reader)
    reader.length(), reader.length()


def _read_id(reader: Reader) -> int:
    return reader.length() << 64 | reader.length()


def _read_time(reader: Reader) -> int:
    return int.from_bytes(reader.take(TIME_BYTES), "little", signed=True)


def _signed(number: int) -> int:
    return number if number <= INT64_MAX else number - (1 << 64)


# Writing.


def write(content: StreamContent) -> bytes:
    """Encode a stream in the format of Redis 7.0, without the type byte."""
    nodes = content.nodes
    parts = [length(len(nodes))]
    for node in nodes:
        packed = stream_node.write(node)
        parts += length(ID_BYTES), _raw_id(node.first), length(len(packed)), packed
    parts += length(sum([len(node.entries) for node in nodes])), _id(content.last_id)
    parts += _id(nodes[0].entries[0][0] if nodes else 0), _id(content.max_deleted_id), length(content.entries_added)
    parts.append(length(len(content.groups)))
    for group in content.groups:
        _write_group(parts, group)
    return b"".join(parts)


def _write_group(parts: list[bytes], group: StreamGroup) -> None:
    entries_read = _UNKNOWN if group.entries_read is None else group.entries_read
    parts += string(group.name), _id(group.last_id), length(entries_read & _MASK64), length(len(group.pending))
    owned: dict[bytes, list[bytes]] = {consumer: [] for consumer in group.seen_ms}
    for pending in group.pending:
        raw = _raw_id(pending.number)
        owned[pending.consumer].append(raw)
        parts += raw, _time(pending.delivered_ms), length(pending.deliveries & _MASK64)
    parts.append(length(len(owned)))
    for consumer, ids in owned.items():
        parts += string(consumer), _time(group.seen_ms[consumer]), length(len(ids))
        parts += ids


def _id(number: int) -> bytes:
    return length(number >> 64) + length(number & _MASK64)


def _raw_id(number: int) -> bytes:
    return number.to_bytes(ID_BYTES, "big")


def _time(time_ms: int) -> bytes:
    return time_ms.to_bytes(TIME_BYTES, "little", signed=True)
