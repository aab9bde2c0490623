"""The edits that turn a copy of a paged value into a later state of it. A slot migration logs them, in msgpack.

They name members, ids and positions, never pages, so they have the same result on every replica. The value is valid
after each of them, or for a composite value at least its sequences are. `values.paged.comparison` produces them.
"""

from __future__ import annotations

from typing import Any

import msgspec

from redraft.values.expiring_hash import ExpiringHash, shifted_deadline
from redraft.values.paged.composite import PagedComposite
from redraft.values.paged.list import PagedList
from redraft.values.paged.pending import state_of
from redraft.values.paged.stream import PagedStream
from redraft.values.paged.stream_nodes import decode_node
from redraft.values.stream import Stream
from redraft.values.stream_node import ID_BYTES
from redraft.values.thresholds import Thresholds


class _Edit(msgspec.Struct, array_like=True):
    pass


class Write(_Edit, tag=1):
    """Overwrite or extend a string."""

    offset: int
    data: bytes


class Insert(_Edit, tag=2):
    """Insert a list's elements before a position."""

    position: int
    elements: list[bytes]


class Delete(_Edit, tag=3):
    """Delete a list's elements, or a stream's nodes."""

    start: int
    stop: int


class SetField(_Edit, tag=4):
    """Set a hash's field, with a deadline unless that is 0."""

    field: bytes
    value: bytes
    deadline_ms: int


class AddMember(_Edit, tag=5):
    """Add to a set, or with a score to a sorted set."""

    member: bytes
    score: float | None = None


class RemoveMember(_Edit, tag=6):
    """Remove from a hash, set or sorted set."""

    member: bytes


class SetHeader(_Edit, tag=7):
    """Set a stream's counters, settings and list of groups (`PagedStream.replace_header`)."""

    payload: bytes


class AddNode(_Edit, tag=8):
    """Add a node to a stream (`stream_nodes`)."""

    node: bytes


class AddPending(_Edit, tag=9):
    """Add a pending entry to a group (`values.paged.pending`)."""

    group: bytes
    record: bytes


class RemovePending(_Edit, tag=10):
    """Remove a pending entry from a group."""

    group: bytes
    id: bytes


class SetTime(_Edit, tag=11):
    """Set a consumer's row in one of `Group.times`, and optionally move it to the end."""

    group: bytes
    table: int
    consumer: bytes
    time_ms: int
    is_last: bool


class RemoveTime(_Edit, tag=12):
    """Remove such a row."""

    group: bytes
    table: int
    consumer: bytes


class SetProducer(_Edit, tag=13):
    """Set all idempotent ids of a producer, each with its entry's id, and optionally move it to the end."""

    producer: bytes
    records: list[tuple[bytes, bytes]]
    is_last: bool


class RemoveProducer(_Edit, tag=14):
    """Remove a producer from a stream."""

    producer: bytes


class SetCounters(_Edit, tag=15):
    """Like `SetHeader`, but the groups stay. This and the next two need feature level 32."""

    payload: bytes


class SetGroup(_Edit, tag=16):
    """Create a group, or set its counters."""

    group: bytes
    last_id: bytes
    entries_read: int | None
    last_order: int


class RemoveGroup(_Edit, tag=17):
    """Remove a group from a stream."""

    group: bytes


class SetState(_Edit, tag=18):
    """Replace the header of a composite value. This and the next three need feature level 36."""

    state: bytes


class DeleteItems(_Edit, tag=19):
    """Delete items from a sequence of a composite value."""

    sequence: int
    start: int
    stop: int


class InsertItems(_Edit, tag=20):
    """Insert items before a position of such a sequence."""

    sequence: int
    position: int
    items: list[bytes]


class WriteItem(_Edit, tag=21):
    """Overwrite parts of such an item. Each part is an offset and data."""

    sequence: int
    position: int
    parts: list[tuple[int, bytes]]


type _CompositeEdit = SetState | DeleteItems | InsertItems | WriteItem
type _GroupEdit = SetGroup | RemoveGroup | AddPending | RemovePending | SetTime | RemoveTime
type _StreamEdit = SetHeader | SetCounters | AddNode | SetProducer | RemoveProducer | _GroupEdit
type Edit = Write | Insert | Delete | SetField | AddMember | RemoveMember | _StreamEdit | _CompositeEdit


def apply(value: Any, edit: Edit, limits: Thresholds, offset_ms: int) -> None:
    """Change a paged value of the type that the edit was made for. `offset_ms` is added to a field's deadline."""
    match edit:
        case Write(offset, data):
            value[offset:] = data
        case Insert(position, elements):
            value.insert_all(position, elements)
        case Delete(start, stop):
            (PagedList.delete if isinstance(value, PagedList) else PagedStream.delete_nodes)(value, start, stop)
        case SetField(field, data, deadline_ms):
            value.set(field, data, limits)
            if deadline_ms and isinstance(value, ExpiringHash):
                value.set_deadline(field, shifted_deadline(deadline_ms, offset_ms))
        case AddMember(member, None):
            value.add(member, limits)
        case AddMember(member, score):
            value.put(member, score, limits)
        case RemoveMember(member):
            value.remove(member)
        case _ if isinstance(value, PagedComposite):
            _apply_to_composite(value, edit)
        case _:
            _apply_to_stream(value, edit)


def _apply_to_composite(value: PagedComposite, edit: Edit) -> None:
    match edit:
        case SetState(state):
            value.set_state(state)
        case DeleteItems(sequence, start, stop):
            value.sequences[sequence].delete(start, stop)
        case InsertItems(sequence, _, items) if value.is_sorted[sequence]:
            for item in items:
                value.sequences[sequence].add(item)
        case InsertItems(sequence, position, items):
            value.sequences[sequence].insert_all(position, items)
        case WriteItem(sequence, position, parts):
            changed = bytearray(value.sequences[sequence][position])
            for offset, data in parts:
                changed[offset : offset + len(data)] = data
            value.sequences[sequence][position] = bytes(changed)


def _apply_to_stream(value: Any, edit: Edit) -> None:
    match edit:
        case SetHeader(payload):
            value.replace_header(Stream.decode(payload))
        case AddNode(node):
            value.insert_node(decode_node(node))
        case SetCounters(payload):
            value.replace_counters(Stream.decode(payload))
        case SetProducer(producer, records, is_last):
            if is_last:
                value.producers.discard(producer)
            value.producers.adopt(producer, {name: int.from_bytes(number) for name, number in records})
        case RemoveProducer(producer):
            value.producers.discard(producer)
        case _:
            _apply_to_group(value, edit)


def _apply_to_group(value: Any, edit: Edit) -> None:
    match edit:
        case SetGroup(group, last_id, entries_read, last_order):
            value.set_group(group, int.from_bytes(last_id), entries_read, last_order)
        case RemoveGroup(group):
            del value.groups[group]
        case AddPending(group, record):
            value.groups.changing(group).assign(int.from_bytes(record[:ID_BYTES]), state_of(record))
        case RemovePending(group, number):
            value.groups.changing(group).forget(int.from_bytes(number))
        case SetTime(group, table, consumer, time_ms, is_last):
            value.groups.changing(group).set_time(table, consumer, time_ms, is_last=is_last)
        case RemoveTime(group, table, consumer):
            value.groups.changing(group).remove_time(table, consumer)
