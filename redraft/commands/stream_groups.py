"""Consumer group commands (Redis: t_stream.c). A group's state is a `values.stream_groups.Group`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

from redraft.commands import errors, stream_effects
from redraft.commands.command import Basis, Growth, PageGrowth
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect, Renamed
from redraft.commands.events import for_written_keys
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.commands.key_finders import StreamsFinder
from redraft.commands.page_growth import REDIRECTS, changed_bytes, pages_per_argument
from redraft.commands.reservations import must_queue
from redraft.commands.stream_access import (
    mutable_group,
    mutable_stream,
    next_delivery_count,
    next_order,
    record_poll,
    touch_consumer,
)
from redraft.commands.stream_arguments import (
    NEW,
    ReadRequest,
    any_id,
    parse_read,
    strict_id,
)
from redraft.commands.stream_idempotence import apply_defaults
from redraft.commands.stream_limits import LIMITS_SYNTAX, ReadBudget
from redraft.commands.streams import format_entry
from redraft.commands.table import command, container
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.waiters import Waiter
from redraft.levels import REDIS_8
from redraft.resp.budget import TOO_LARGE_AFTER_WRITE, ReplyBuilder
from redraft.resp.reply import NIL_ARRAY, OK, PairMap
from redraft.values import stream_lag
from redraft.values.btree.paged import Paged
from redraft.values.paged.pending import PagedGroup
from redraft.values.paged.stream import PagedStream
from redraft.values.pending import PENDING_ENTRY_BYTES, Pending
from redraft.values.stream import Entry, Stream
from redraft.values.stream_groups import Group
from redraft.values.stream_node import MAX_ID, format_id

_NO_KEY = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option"
    " to create an empty stream automatically."
)
_PER_ENTRY = "O(log(N)) for each entry, where N is the number of pending entries of the group."

_stream = partial(command, group="stream", acl="stream")
_single_key = partial(_stream, keys=(1, 1, 1), since="5.0.0")
_xgroup = partial(_stream, keys=(2, 2, 1), since="5.0.0")


# XGROUP.

container("XGROUP", -2, group="stream", since="5.0.0", summary="Manage consumer groups", help_acl="stream")


_ENTRIES_READ = Option(
    b"entriesread", bounded(-1, "ERR value for ENTRIESREAD must be positive or -1", invalid=errors.NOT_AN_INTEGER)
)
_CREATE = Grammar(_ENTRIES_READ, Option(b"mkstream"), unknown=errors.wrong_subcommand)
_SETID = Grammar(_ENTRIES_READ, unknown=errors.wrong_subcommand)


def _group_options(argv: list[bytes]) -> tuple[bool, int | None]:
    """Parse the MKSTREAM and ENTRIESREAD options of XGROUP CREATE and SETID."""
    options = (_CREATE if argv[1].lower() == b"create" else _SETID).parse(argv, 5)
    entries_read = options.get(b"entriesread")
    return b"mkstream" in options, None if entries_read == -1 else entries_read


def _capped(context: Context, stream: Stream, entries_read: int | None) -> int | None:
    """Limit ENTRIESREAD so that the lag is not negative."""
    return min(entries_read, stream.entries_added) if entries_read and context.level >= REDIS_8 else entries_read


def _with_key(context: Context, argv: list[bytes]) -> Stream:
    stream = context.collection(argv[2], Stream)
    if stream is None:
        raise CommandError(_NO_KEY)
    return stream


def _with_group(context: Context, argv: list[bytes]) -> Stream:
    stream = _with_key(context, argv)
    if argv[3] not in stream.groups:
        raise errors.no_group(argv[3], argv[2])
    return stream


@_xgroup(
    "XGROUP CREATE", -5, "write denyoom", access="RW insert", summary="Create a consumer group",
    syntax="key groupname id=(id|new_id=$) [MKSTREAM] [ENTRIESREAD entries_read]", history="7.0.0 Added `ENTRIESREAD`",
    events=for_written_keys("t xgroup-create"), effect=Effect.BY_HANDLER, page_growth=REDIRECTS,
)  # fmt: skip
def xgroup_create(context: Context, argv: list[bytes]) -> Any:
    make, entries_read = _group_options(argv)
    stream = context.collection(argv[2], Stream)
    if stream is None and not make:
        raise CommandError(_NO_KEY)
    if argv[4] == b"$":
        last_id = 0 if stream is None else stream.last_id
    else:
        last_id = strict_id(argv[4])
    if stream is not None and argv[3] in stream.groups:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    is_new = stream is None
    if stream is None:
        stream = context.modify_or_create(argv[2], None, Stream)
        apply_defaults(context, stream)
    else:
        stream = mutable_stream(context, argv[2])
        context.db.changes += 1
    stream.groups[argv[3]] = Group(last_id, _capped(context, stream, entries_read))
    if context.effects is not None:
        stream_effects.record_group(context, argv[2], argv[3], stream.groups[argv[3]], is_new=True)
        if is_new:
            stream_effects.record_settings(context, argv[2])
    return OK


@_xgroup(
    "XGROUP SETID", -5, "write", access="RW update", summary="Set the id that a group has read up to",
    syntax="key groupname id=(id|new_id=$) [ENTRIESREAD entries_read]", history="7.0.0 Added `ENTRIESREAD`",
    events=for_written_keys("t xgroup-setid"), effect=Effect.BY_HANDLER, page_growth=REDIRECTS,
)  # fmt: skip
def xgroup_setid(context: Context, argv: list[bytes]) -> Any:
    _, entries_read = _group_options(argv)
    stream = _with_group(context, argv)
    last_id = stream.last_id if argv[4] == b"$" else any_id(argv[4])
    _, group = mutable_group(context, argv[2], argv[3])
    group.last_id, group.entries_read = last_id, _capped(context, stream, entries_read)
    if context.effects is not None:
        stream_effects.record_group(context, argv[2], argv[3], group)
    return OK


@_xgroup(
    "XGROUP DESTROY", 4, "write", access="RW delete", summary="Delete a consumer group",
    complexity="O(N) where N is the number of its pending entries.", syntax="key groupname",
    events=for_written_keys("t xgroup-destroy"), effect=Renamed(b"XGROUP"),
)  # fmt: skip
def xgroup_destroy(context: Context, argv: list[bytes]) -> Any:
    if argv[3] not in _with_key(context, argv).groups:
        return 0
    stream, _ = mutable_group(context, argv[2], argv[3], wakes=True)
    del stream.groups[argv[3]]
    return 1


@_xgroup(
    "XGROUP CREATECONSUMER", 5, "write denyoom", since="6.2.0", access="RW insert",
    summary="Create a consumer of a group", syntax="key groupname consumername", effect=Effect.BY_HANDLER,
)  # fmt: skip
def xgroup_createconsumer(context: Context, argv: list[bytes]) -> Any:
    if argv[4] in _with_group(context, argv).groups[argv[3]].seen_ms:
        return 0
    _, group = mutable_group(context, argv[2], argv[3])
    touch_consumer(context, argv[2], argv[3], group, argv[4], is_active=False)
    return 1


def _estimate_delconsumer_pages(context: Context, argv: list[bytes]) -> int:
    stream = context.get(argv[2])
    if not isinstance(stream, PagedStream) or not isinstance(group := stream.groups.get(argv[3]), PagedGroup):
        return 0
    owned = len(group.owned_by(argv[4]))  # only a page that keeps some entries stays in memory
    pending_bytes = sum([tree.size_bytes for tree in group.trees()])
    return min(pending_bytes, changed_bytes(context, stream, 2 * min(owned, len(group) - owned)))


@_xgroup(
    "XGROUP DELCONSUMER", 5, "write", access="RW delete", summary="Delete a consumer of a group",
    syntax="key groupname consumername", events=for_written_keys("t xgroup-delconsumer"),
    effect=Renamed(b"XGROUP"), page_growth=PageGrowth(_estimate_delconsumer_pages),
)  # fmt: skip
def xgroup_delconsumer(context: Context, argv: list[bytes]) -> Any:
    if argv[4] not in _with_group(context, argv).groups[argv[3]].seen_ms:
        return 0
    _, group = mutable_group(context, argv[2], argv[3])
    return group.remove_consumer(argv[4])


# Reading.


def _estimate_xreadgroup(context: Context, argv: list[bytes]) -> int:
    """Each delivered entry gets a record in the group's pending list."""
    try:
        request = parse_read(context, argv, in_group=True)
    except CommandError:  # an earlier write of the same pipeline may create the group
        return PENDING_ENTRY_BYTES * sum(each.size for each in map(context.get, argv) if isinstance(each, Stream))
    size = 0
    for key, after in zip(request.keys, request.after, strict=True):
        if (stream := context.collection(key, Stream)) is None:
            continue
        group, count, new = stream.groups[request.group or b""], request.max_count or len(stream), 0
        if after == NEW and stream.top_id > group.last_id:
            new = max(0, min(count, stream.size, stream.entries_added - (group.entries_read or 0)))
        size += 0 if request.no_acknowledgement else PENDING_ENTRY_BYTES * new
        if isinstance(stream, Paged):  # the reply's entries are not in memory yet
            again = (
                len(group.owned_by(request.consumer)) if after != NEW else (request.claim_ms is not None) * len(group)
            )
            loaded_bytes = stream.plain_bytes(min(count, new + again))
            if request.limits is not None:
                loaded_bytes = min(loaded_bytes, request.limits.max_memory_bytes + stream.plain_bytes(1))
            size += loaded_bytes
    return size


_XREADGROUP_PAGES = PageGrowth(lambda _context, _argv: 0)
"""`_estimate_xreadgroup` covers the reply. Declaring this marks the call as one that an earlier write can redirect."""


@_stream(
    "XREADGROUP", -7, "write blocking movablekeys", since="5.0.0", find_keys=StreamsFinder(4), access="RO access",
    complexity="O(M*log(N)) where M is the number of entries returned and N that of pending entries.",
    summary="Read a group's undelivered entries, optionally blocking, or reread a consumer's pending entries",
    syntax=f"GROUP {{group consumer}} [COUNT count] {LIMITS_SYNTAX} [BLOCK milliseconds] "
    "[CLAIM min-idle-time:integer]^8.4.0 [NOACK] streams=STREAMS {key... id...}",
    traits="blocks_by_option pops",
    effect=Effect.BY_HANDLER, growth=Growth(Basis.TARGET, _estimate_xreadgroup), page_growth=_XREADGROUP_PAGES,
)  # fmt: skip
def xreadgroup(context: Context, argv: list[bytes]) -> Any:
    request = parse_read(context, argv, in_group=True)
    if len(request.keys) == 1 or not (saved := _groups_at_risk(context, request)):
        return _read_group(context, argv, request)
    recorded = 0 if context.effects is None else len(context.effects.calls)
    try:
        return _read_group(context, argv, request)
    except ColdReadError:
        assert request.group is not None
        for key, group in saved.items():
            with suppress(ColdReadError):  # this is the unreadable stream
                mutable_stream(context, key).groups[request.group] = group
        if context.call is not None:
            context.call.events.clear()
        if context.effects is not None:
            context.effects.truncate(recorded)
        raise


def _groups_at_risk(context: Context, request: ReadRequest) -> dict[bytes, Group]:
    """Copies of the groups that a read may change before it meets an unreadable page of a later stream. The time of
    an attempt that finds nothing is not worth a copy."""
    assert request.group is not None
    saved: dict[bytes, Group] = {}
    if not (context.db.footprint.paged or context.db.footprint.uncounted):
        return saved
    may_fail = False
    for key, after in zip(reversed(request.keys), reversed(request.after), strict=True):
        stream = context.collection(key, Stream)
        if may_fail and stream is not None:
            group = stream.groups[request.group]
            may_deliver = after != NEW or request.claim_ms is not None or stream.top_id > group.last_id
            if may_deliver or request.consumer not in group.seen_ms:
                saved[key] = group.copy()
        may_fail = may_fail or type(stream) is PagedStream
    return saved


def _read_group(context: Context, argv: list[bytes], request: ReadRequest) -> Any:
    assert request.group is not None
    count = request.max_count or None
    found = ReplyBuilder(context.replies, is_measured=len(request.keys) > 1)
    budget = request.limits and ReadBudget(request.limits)
    for key, after in zip(request.keys, request.after, strict=True):
        stream = context.collection(key, Stream)
        if stream is None:
            continue
        group = stream.groups[request.group]
        if budget is not None:
            if not budget.admits(key):
                continue
            count = budget.allowance(key, request.max_count, _preview(context, stream, group, request, after))
        if after != NEW:
            stream, group = mutable_group(context, key, request.group)
            touch_consumer(context, key, request.group, group, request.consumer, is_active=False)
            found.append((key, entries := _deliver_again(context, stream, group, request, after, count)))
            if context.effects is not None:
                stream_effects.record_deliveries(context, key, request.group, group, entries)
            if budget is not None:
                budget.spend(key, entries)
            continue
        idle: list[Entry] = []
        if request.claim_ms is not None:
            idle += islice(stream.claimable(group, context.now_ms - request.claim_ms), count)
        if (idle or stream.top_id > group.last_id) and not must_queue(context, key, argv):
            stream, group = mutable_group(context, key, request.group)
            touch_consumer(
                context,
                key,
                request.group,
                group,
                request.consumer,
                is_active=not request.no_acknowledgement or bool(idle),
            )
            entries = _claim(context, group, request.consumer, idle) if idle else []
            entries += _deliver(context, stream, group, request, count and count - len(idle))
            if context.effects is not None:
                assigned = entries[: len(idle)] if request.no_acknowledgement else entries
                stream_effects.record_deliveries(context, key, request.group, group, assigned)
                stream_effects.record_group(context, key, request.group, group)
            found.append((key, entries))
            if budget is not None:
                budget.spend(key, entries)
        elif context.serving is None:
            record_poll(context, key, request.group, group, request.consumer)
    if streams := found.finish(TOO_LARGE_AFTER_WRITE):
        return PairMap(streams)
    if request.block_ms is None:
        return NIL_ARRAY
    waiter = context.wait(request.keys, request.argv, Stream.type_name, request.block_ms, needs_key=True)
    if request.claim_ms is not None and isinstance(waiter, Waiter):
        context.keyspace.waiters.watch_claims(waiter)
    return waiter


def _preview(context: Context, stream: Stream, group: Group, request: ReadRequest, after: int) -> Iterator[list[Any]]:
    """The entries that a read without a count would return from one stream. This delivers nothing."""
    if after != NEW:
        for number in group.owned_by(request.consumer).irange(after + 1):
            fields = stream.maybe_entry(number)
            yield [format_id(number), NIL_ARRAY] if fields is None else format_entry((number, fields))
        return
    if request.claim_ms is not None:
        for entry in stream.claimable(group, context.now_ms - request.claim_ms):
            yield _format_claimed(context, entry, group.pending[entry[0]])
    for entry in stream.walk(group.last_id + 1, MAX_ID):
        yield format_entry(entry) if request.claim_ms is None else [*format_entry(entry), 0, 0]


def _format_claimed(context: Context, entry: Entry, old: Pending) -> list[Any]:
    return [*format_entry(entry), min(context.now_ms - old.delivered_ms, INT64_MAX), old.deliveries]


def _claim(context: Context, group: Group, consumer: bytes, entries: list[Entry]) -> list[Any]:
    """Transfer pending entries to a consumer. Each is returned with its previous idle time and delivery count."""
    claimed = []
    for entry in entries:
        old = group.pending[entry[0]]
        claimed.append(_format_claimed(context, entry, old))
        group.assign(entry[0], Pending(consumer, context.now_ms, next_delivery_count(context, old), group.next_order()))
    return claimed


def _deliver(context: Context, stream: Stream, group: Group, request: ReadRequest, count: int | None) -> list[Any]:
    """Deliver up to `count` new entries to a consumer."""
    pending = Pending(group.stored_name(request.consumer), context.now_ms, 1, next_order(context, group))
    advance = stream_lag.advance if context.level >= REDIS_8 else stream_lag.advance_as_redis_7_0
    delivered = []
    for number, fields in islice(stream.walk(group.last_id + 1, MAX_ID), count):
        advance(stream, group, number)
        delivered.append(format_entry((number, fields)))
        if not request.no_acknowledgement:
            group.assign(number, pending)
    return delivered if request.claim_ms is None else [[*entry, 0, 0] for entry in delivered]


def _deliver_again(
    context: Context, stream: Stream, group: Group, request: ReadRequest, after: int, count: int | None
) -> list[Any]:
    """Deliver up to `count` of a consumer's own pending entries with ids above `after` once more."""
    delivered: list[Any] = []
    owned, order = group.owned_by(request.consumer), next_order(context, group)
    for number in list(islice(owned.irange(after + 1), count)):
        fields = stream.maybe_entry(number)
        if fields is None:
            delivered.append([format_id(number), NIL_ARRAY])
            continue
        delivered.append(format_entry((number, fields)))
        again = next_delivery_count(context, group.pending[number])
        group.assign(number, Pending(request.consumer, context.now_ms, again, order))
    return delivered


# Pending entries.


@_single_key(
    "XACK", -4, "write fast", access="RW update", complexity=_PER_ENTRY,
    summary="Acknowledge pending entries of a group", syntax="key group id...", traits="misses",
    effect=Effect.VERBATIM, page_growth=pages_per_argument(1),
)  # fmt: skip
def xack(context: Context, argv: list[bytes]) -> Any:
    stream = context.collection(argv[1], Stream)
    group = None if stream is None else stream.groups.get(argv[2])
    if group is None:
        return 0
    numbers = [strict_id(word) for word in argv[3:]]
    if all(number not in group.pending for number in numbers):
        return 0
    _, group = mutable_group(context, argv[1], argv[2])
    return sum([group.forget(number) for number in numbers])
