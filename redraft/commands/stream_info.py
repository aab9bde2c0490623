"""XINFO: introspection of streams, consumer groups and consumers (Redis: t_stream.c).

Some clients read fields by position, and go-redis rejects those that it does not know. So without the formats of
Redis 8, newer fields follow those of Redis 7.0, and below version 8.8 the newest appear only once they are used.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.context import Context
from redraft.commands.stream_access import require_pending_room, with_loaded_consumers
from redraft.commands.stream_arguments import existing_stream
from redraft.commands.streams import format_entries, format_entry
from redraft.commands.table import command, container
from redraft.common.integers import INT64_MAX, INT64_MIN
from redraft.resp.reply import Map
from redraft.values.stream import Stream
from redraft.values.stream_groups import NEVER, Group
from redraft.values.stream_lag import lag
from redraft.values.stream_node import MAX_ID, format_id
from redraft.values.stream_producers import Producers
from redraft.values.stream_radix import radix_tree_nodes

FULL_COUNT = 10
_Fields = list[tuple[bytes, Any]]

container("XINFO", -2, group="stream", since="5.0.0", summary="Inspect streams", help_acl="stream")

_xinfo = partial(
    command, group="stream", acl="stream", flags="readonly", keys=(2, 2, 1), since="5.0.0", access="RO access"
)


def _reports_feature(context: Context, since: tuple[int, int], *, is_used: bool) -> bool:
    if is_used:
        return context.redis_version() >= (7, 2)
    return context.redis_version() >= (since if context.has_redis_8_formats() else (8, 8))


def _ordered(context: Context, before: _Fields, newer: _Fields, after: _Fields) -> Map:
    return Map(before + newer + after if context.has_redis_8_formats() else before + after + newer)


def _saturated(count: int | None) -> int | None:
    """Limit a counter to RESP's range. Clients can set it to the maximum, from where it keeps counting."""
    return count and max(INT64_MIN, min(count, INT64_MAX))


def _seen_ms(context: Context, group: Group, consumer: bytes) -> int:
    return group.last_attempt_ms(consumer) if context.extends_replies() else group.seen_ms[consumer]


def _idempotence_fields(context: Context, stream: Stream) -> list[tuple[bytes, int]]:
    if not _reports_feature(context, (8, 6), is_used=stream.producers is not None):
        return []
    producers = Producers() if stream.producers is None else stream.producers
    producer_count, record_count = producers.count_unexpired(context.clock_ms)
    return [
        (b"idmp-duration", producers.duration_s), (b"idmp-maxsize", producers.max_size),
        (b"pids-tracked", producer_count), (b"iids-tracked", record_count),
        (b"iids-added", producers.added), (b"iids-duplicates", producers.duplicates),
    ]  # fmt: skip


@_xinfo(
    "XINFO STREAM", -3, summary="Describe a stream; FULL includes its entries, groups and consumers",
    syntax="key full=[FULL {[COUNT count]}]",
    history="6.0.0 Added `FULL`; 7.0.0 Added `max-deleted-entry-id`, `entries-added`, `recorded-first-entry-id`, "
    "`entries-read` and `lag`", traits="opaque_reply",
)  # fmt: skip
def xinfo_stream(context: Context, argv: list[bytes]) -> Any:
    stream = existing_stream(context, argv[2])
    count = FULL_COUNT
    if len(argv) not in (3, 4, 6) or (len(argv) > 3 and argv[3].lower() != b"full"):
        raise errors.wrong_subcommand(argv)
    if len(argv) == 6:
        if argv[4].lower() != b"count":
            raise errors.wrong_subcommand(argv)
        count = parse.integer(argv[5])
        if count < 0:
            count = FULL_COUNT
    fields = [
        (b"length", stream.size),
        (b"radix-tree-keys", len(stream.nodes)),
        (b"radix-tree-nodes", radix_tree_nodes(stream) if context.has_redis_8_formats() else len(stream.nodes) + 1),
        (b"last-generated-id", format_id(stream.last_id)),
        (b"max-deleted-entry-id", format_id(stream.max_deleted_id)),
        (b"entries-added", _saturated(stream.entries_added)),
        (b"recorded-first-entry-id", format_id(stream.first_id)),
    ]
    newer = _idempotence_fields(context, stream)
    if len(argv) > 3:
        groups = [_group_in_full(context, stream, name, stream.groups[name], count) for name in sorted(stream.groups)]
        entries = format_entries(context, stream, stream.walk(0, MAX_ID), count)
        return _ordered(context, fields, newer, [(b"entries", entries), (b"groups", groups)])
    first = next(stream.walk(0, MAX_ID), None)
    last = next(stream.walk(0, MAX_ID, backwards=True), None)
    edges = [(b"first-entry", first and format_entry(first)), (b"last-entry", last and format_entry(last))]
    return _ordered(context, fields, newer, [(b"groups", len(stream.groups)), *edges])


def _group_in_full(context: Context, stream: Stream, name: bytes, group: Group, count: int) -> Map:
    max_count = count or None
    require_pending_room(context, group, 2 * count * max(1, len(group.seen_ms)) or len(group))
    pending = []
    for number in islice(group.pending, max_count):
        state = group.pending[number]
        pending.append([format_id(number), state.consumer or b"", state.delivered_ms, state.deliveries])
    consumers = []
    group = with_loaded_consumers(context, group)
    for consumer in group.consumers():
        owned = group.owned_by(consumer)
        own = [[format_id(number), *group.pending[number][1:3]] for number in islice(owned, max_count)]
        seen = [(b"name", consumer), (b"seen-time", _seen_ms(context, group, consumer))]
        active = [(b"active-time", group.last_active_ms(consumer))] if context.extends_replies() else []
        consumers.append(_ordered(context, seen, active, [(b"pel-count", len(owned)), (b"pending", own)]))
    nacked = len(group.owned_by(None))
    newer = [(b"nacked-count", nacked)] if _reports_feature(context, (8, 8), is_used=nacked > 0) else []
    fields = [
        (b"name", name), (b"last-delivered-id", format_id(group.last_id)),
        (b"entries-read", _saturated(group.entries_read)), (b"lag", _saturated(lag(stream, group))),
        (b"pel-count", len(group)),
    ]  # fmt: skip
    return _ordered(context, fields, newer, [(b"pending", pending), (b"consumers", consumers)])


@_xinfo(
    "XINFO GROUPS", 3, summary="Describe a stream's consumer groups", syntax="key",
    history="7.0.0 Added `entries-read` and `lag`", traits="opaque_reply",
)  # fmt: skip
def xinfo_groups(context: Context, argv: list[bytes]) -> Any:
    stream = existing_stream(context, argv[2])
    return [
        Map(
            [
                (b"name", name), (b"consumers", len(group.seen_ms)), (b"pending", len(group)),
                (b"last-delivered-id", format_id(group.last_id)), (b"entries-read", _saturated(group.entries_read)),
                (b"lag", _saturated(lag(stream, group))),
            ]
        )
        for name, group in sorted(stream.groups.items())
    ]  # fmt: skip


@_xinfo(
    "XINFO CONSUMERS", 4, summary="Describe the consumers of a group", tips=("nondeterministic_output",),
    syntax="key groupname", traits="opaque_reply",
)  # fmt: skip
def xinfo_consumers(context: Context, argv: list[bytes]) -> Any:
    group = existing_stream(context, argv[2]).groups.get(argv[3])
    if group is None:
        raise errors.no_group(argv[3], argv[2])
    group = with_loaded_consumers(context, group)
    return [_consumer(context, group, name) for name in group.consumers()]


def _consumer(context: Context, group: Group, name: bytes) -> Map:
    idle_ms = max(0, context.clock_ms - _seen_ms(context, group, name))
    fields = Map([(b"name", name), (b"pending", len(group.owned_by(name))), (b"idle", idle_ms)])
    if context.extends_replies():
        active_ms = group.last_active_ms(name)
        fields.append((b"inactive", NEVER if active_ms == NEVER else max(0, context.clock_ms - active_ms)))
    return fields
