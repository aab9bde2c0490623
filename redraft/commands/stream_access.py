"""Write access to existing streams, groups and consumers, shared by the stream commands."""

from __future__ import annotations

from redraft.commands.context import Context
from redraft.levels import REDIS_8
from redraft.values.paged.consumers import CrowdedGroup
from redraft.values.paged.pending import PagedGroup
from redraft.values.pending import PENDING_ENTRY_BYTES, Pending
from redraft.values.stream import Stream
from redraft.values.stream_groups import Group

DESCRIBED_CONSUMER_BYTES = 500
"""About the memory of a consumer in a reply of XINFO, without its name."""
POLL_RESOLUTION_MS = 50
"""A consumer's attempts that find nothing are recorded at most this often, so that polling rarely changes the key."""


def mutable_stream(context: Context, key: bytes, *groups: bytes, notify: bool = False, wakes: bool = False) -> Stream:
    """Get an existing stream for modification. `notify` signals its watchers, and `wakes` retries its blocked readers.

    Every change retries them below feature level 22. If one of them spans shards, those of the changed `groups` are
    always retried: unread entries are reserved for its placeholder (`commands.reservations`), so new readers would be
    stuck behind it.
    """
    waiters = context.keyspace.waiters
    if waiters.by_key and not wakes and context.level >= REDIS_8:
        waiters.changed_groups = frozenset(groups)
    try:
        stream = context.mutable(key, Stream, notify=notify)
    finally:
        waiters.changed_groups = None
    assert stream is not None
    context.db.footprint.pages.stream_level = context.level
    return stream


def mutable_group(
    context: Context, key: bytes, name: bytes, *, changes: int = 1, wakes: bool = False
) -> tuple[Stream, Group]:
    """Get an existing stream and group for modification. As in Redis, watchers are not signaled. `changes` is added to
    the database's change counter."""
    stream = mutable_stream(context, key, name, wakes=wakes)
    context.db.changes += changes
    return stream, stream.groups.changing(name)


def touch_consumer(
    context: Context, key: bytes, name: bytes, group: Group, consumer: bytes, *, is_active: bool = True
) -> None:
    """Record that a consumer was seen, and emit the event if it is new. It `is_active` if it is assigned an entry."""
    is_new = group.touch_consumer(consumer, context.clock_ms, is_active=is_active or context.level < REDIS_8)
    if is_new and context.effects is not None:
        context.add_effect(b"XGROUP", b"CREATECONSUMER", key, name, consumer)
    if is_new and context.call is not None:
        context.call.emit("t xgroup-createconsumer", key)


def record_poll(context: Context, key: bytes, name: bytes, group: Group, consumer: bytes) -> None:
    """Record a consumer's attempt to read or claim, in case it finds nothing. This creates the consumer."""
    if context.level < REDIS_8:
        return
    if consumer not in group.seen_ms:
        _, group = mutable_group(context, key, name)
        touch_consumer(context, key, name, group, consumer, is_active=False)
    elif context.clock_ms - group.last_attempt_ms(consumer) >= POLL_RESOLUTION_MS:
        _, group = mutable_group(context, key, name, changes=0)
        group.polled_ms[group.stored_name(consumer)] = context.clock_ms


def next_order(context: Context, group: Group) -> int:
    """The `Pending.order` of a new delivery. It cannot be stored below feature level 22."""
    return group.next_order() if context.level >= REDIS_8 else 0


def next_delivery_count(context: Context, pending: Pending) -> int:
    """An entry's delivery count after one more delivery."""
    return pending.next_delivery_count(saturates=context.level >= REDIS_8)


def require_pending_room(context: Context, group: Group, count: int) -> None:
    """Like `Context.require_room`, for a read of up to `count` of a group's pending entries."""
    if isinstance(group, PagedGroup):
        context.require_bytes(PENDING_ENTRY_BYTES * min(count, len(group)))


def with_loaded_consumers(context: Context, group: Group) -> Group:
    """`Group.with_loaded_consumers`, for a reply that describes them all. Raises CommandError if that cannot fit."""
    if isinstance(group, CrowdedGroup):
        context.require_bytes(DESCRIBED_CONSUMER_BYTES * len(group.seen_ms) + group.rows_bytes)
    return group.with_loaded_consumers()
