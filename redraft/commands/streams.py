"""Stream commands that do not involve consumer groups (Redis: t_stream.c). See `values.stream.Stream`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any

from redraft.commands import errors, parse, stream_effects
from redraft.commands.command import UNCHECKED_PAGED_BYTES, PageGrowth
from redraft.commands.context import Context
from redraft.commands.effect_buffer import TRANSLATION, record_value
from redraft.commands.effect_rules import Effect
from redraft.commands.events import for_written_keys
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.commands.key_finders import StreamsFinder
from redraft.commands.page_growth import changed_bytes, pages_per_argument
from redraft.commands.stream_access import mutable_stream
from redraft.commands.stream_arguments import DELREF, KEEPREF, LAST, interval, parse_add_options, parse_read, strict_id
from redraft.commands.stream_idempotence import apply_defaults, maybe_original, producers_of
from redraft.commands.stream_limits import LIMITS_SYNTAX, ReadBudget
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.resp.budget import TOO_LARGE, ReplyBuilder
from redraft.resp.reply import NIL_ARRAY, OK, PairMap
from redraft.values.btree.paged import Paged
from redraft.values.paged.stream import PagedStream
from redraft.values.paged.stream_nodes import NODES
from redraft.values.stream import Entry, Stream
from redraft.values.stream_node import MAX_ID, format_id
from redraft.values.stream_producers import content_id

_ZERO_ID = "ERR The ID specified in XADD must be greater than 0-0"
_NOT_ABOVE = "ERR The ID specified in XADD is equal or smaller than the target stream top item"
_EXHAUSTED = "ERR The stream has exhausted the last possible ID, unable to add more items"

_RANGE = "O(N) where N is the number of entries returned."
_TRIMMED = "O(N) where N is the number of entries trimmed."
_RANDOM = ("nondeterministic_output",)

_stream = partial(command, group="stream", acl="stream")
_single_key = partial(_stream, keys=(1, 1, 1))


def format_entry(entry: Entry) -> list[Any]:
    """Format an entry as a reply."""
    return [format_id(entry[0]), list(entry[1])]


def format_entries(context: Context, stream: Stream, entries: Iterable[Entry], count: int) -> list[Any]:
    """Format up to `count` of a stream's entries as the reply of a read; 0 means all. Raises CommandError."""
    entries = islice(entries, count) if count else entries
    if isinstance(stream, Paged):  # they may not fit in memory, and take more there than in the encoded reply
        entries = _while_there_is_room(context, entries)
    return [[format_id(number), [*fields]] for number, fields in entries]


def _while_there_is_room(context: Context, entries: Iterable[Entry]) -> Iterator[Entry]:
    size = 0
    for entry in entries:
        size += PagedStream.entry_bytes(entry[1])
        context.require_bytes(size)
        yield entry


# Writing.


DELIVERY_BYTES = 40
"""The size of a pending entry in the tree that orders them by delivery."""


def _estimate_trimmed_pages(context: Context, argv: list[bytes]) -> int:
    trim = parse_add_options(context, argv, adds=argv[0].lower() == b"xadd").trim
    if trim is None or trim.policy == KEEPREF or not isinstance(stream := context.get(argv[1]), PagedStream):
        return 0
    pending = stream.groups.totals().pending
    if trim.policy == DELREF:  # only the order of delivery is unrelated to the ids
        entries = min(pending, trim.limit or pending, stream.size - (trim.max_length or 0))
        return min(DELIVERY_BYTES * pending, changed_bytes(context, stream, entries))
    if changed_bytes(context, stream, NODES.page_factor * pending) <= UNCHECKED_PAGED_BYTES:
        return 0
    nodes = stream.count_partly_acked(trim.max_length, trim.min_id, trim.limit)
    return changed_bytes(context, stream, NODES.page_factor * nodes)


def _keeps_references(argv: list[bytes]) -> bool:
    """Whether a trim neither reads nor changes the pending entries of the stream's groups."""
    return {b"delref", b"acked"}.isdisjoint(map(bytes.lower, argv[2:]))


@_single_key(
    "XADD", -5, "write denyoom fast", since="5.0.0", access="RW update: it may be trimmed", tips=_RANDOM,
    complexity="O(1), and O(N) more when it trims N entries.", summary="Append an entry to a stream",
    syntax="key [NOMKSTREAM]^6.2.0 condition=[KEEPREF|DELREF|ACKED]^8.2.0 idmp=[IDMPAUTO pid|IDMP {pid iid}]^8.6.0 "
    "trim=[strategy=(MAXLEN|MINID^6.2.0) operator=[equal==|approximately=~] threshold "
    "[LIMIT count]^6.2.0] id_or_auto=(auto_id=*|id) {field value}...", history="7.0.0 An id may be `<ms>-*`",
    events="t xadd",
    effect=Effect.BY_HANDLER, page_growth=PageGrowth(_estimate_trimmed_pages, is_bounded=_keeps_references),
)  # fmt: skip
def xadd(context: Context, argv: list[bytes]) -> Any:
    request = parse_add_options(context, argv, adds=True)
    fields = tuple(argv[request.end + 1 :])
    if not fields or len(fields) % 2:
        raise errors.wrong_arity("xadd")
    if request.new_id.milliseconds == 0 and request.new_id.sequence == 0:
        raise CommandError(_ZERO_ID)
    stream = context.collection(argv[1], Stream)
    if stream is None and request.only_if_exists:
        return None
    if request.producer:
        idempotent_id = request.idempotent_id or content_id(fields)
        if (original := maybe_original(context, stream, request.producer, idempotent_id)) is not None:
            producers_of(mutable_stream(context, argv[1])).duplicates += 1
            return format_id(original)
    last_id = 0 if stream is None else stream.last_id
    if last_id == MAX_ID:
        raise CommandError(_EXHAUSTED)
    number = request.new_id.after(last_id, context.now_ms)
    if number <= last_id:
        raise CommandError(_NOT_ABOVE)
    is_new = stream is None
    stream = context.modify_or_create(argv[1], stream, Stream)
    context.db.footprint.pages.stream_level = context.level
    if is_new:
        apply_defaults(context, stream)
    if stream.producers is not None:
        stream.producers.reclaim(context.clock_ms)
    if request.producer:
        producers_of(stream).record(request.producer, idempotent_id, number)
    stream.append(number, fields, context.keyspace.thresholds)
    word = format_id(number)
    if context.effects is not None:
        context.add_effect(b"XADD", argv[1], word, *fields)
        if is_new:
            stream_effects.record_settings(context, argv[1])
        if request.producer:
            context.add_effect(b"XIDMPRECORD", argv[1], request.producer, idempotent_id, word, needs=TRANSLATION)
    if request.trim is None or request.trim.is_needless(stream):
        return word
    if request.trim.apply(context, argv[1], stream) and context.call is not None:
        context.call.later.append(("t xtrim", argv[1]))
    return word


@_single_key(
    "XDEL", -3, "write fast", since="5.0.0", access="RW delete", complexity="O(1) for each entry.",
    summary="Delete entries of a stream by their ids", syntax="key id...", events="t xdel",
    effect=Effect.VERBATIM, page_growth=pages_per_argument(1),
)  # fmt: skip
def xdel(context: Context, argv: list[bytes]) -> Any:
    stream = context.collection(argv[1], Stream)
    if stream is None:
        return 0
    numbers = [strict_id(word) for word in argv[2:]]
    if all(stream.maybe_entry(number) is None for number in numbers):
        return 0
    stream = mutable_stream(context, argv[1], notify=True)
    return sum([stream.delete(number) for number in numbers])


@_single_key(
    "XTRIM", -4, "write", since="5.0.0", access="RW delete", complexity=_TRIMMED, tips=_RANDOM,
    summary="Delete entries from the beginning of a stream",
    syntax="key trim={strategy=(MAXLEN|MINID^6.2.0) operator=[equal==|approximately=~] threshold [LIMIT "
    "count]^6.2.0 condition=[KEEPREF|DELREF|ACKED]^8.2.0}", events="t xtrim",
    effect=Effect.BY_HANDLER, page_growth=PageGrowth(_estimate_trimmed_pages, is_bounded=_keeps_references),
)  # fmt: skip
def xtrim(context: Context, argv: list[bytes]) -> Any:
    trim = parse_add_options(context, argv, adds=False).trim
    assert trim is not None
    stream = context.collection(argv[1], Stream)
    if stream is None:
        return 0
    has_readers = (context.database, argv[1]) in context.keyspace.waiters.by_key  # `mutable_stream` may retry them
    if trim.is_needless(stream) and not has_readers:
        return 0  # without `mutable_stream`, a script does not log this call
    trimmed = trim.apply(context, argv[1], mutable_stream(context, argv[1]))
    if trimmed:
        mutable_stream(context, argv[1], notify=True)
    return trimmed


def _checked_deleted_id(max_deleted_id: int, last_id: int) -> int:
    if last_id < max_deleted_id:
        raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    return max_deleted_id


_XSETID = Grammar(
    Option(b"entriesadded", bounded(0, "ERR entries_added must be positive", invalid=errors.NOT_AN_INTEGER)),
    Option(b"maxdeletedid", strict_id, finish=_checked_deleted_id),
)


@_single_key(
    "XSETID", -3, "write denyoom fast", since="5.0.0", access="RW update",
    summary="Set a stream's last id, entry counter and highest deleted id",
    syntax="key last-id [ENTRIESADDED entries_added]^7.0.0 [MAXDELETEDID max_deleted_entry_id]^7.0.0",
    events=for_written_keys("t xsetid"), effect=Effect.BY_HANDLER,
)  # fmt: skip
def xsetid(context: Context, argv: list[bytes]) -> Any:
    last_id = strict_id(argv[2])
    options = _XSETID.parse(argv, 3, last_id)
    entries_added, max_deleted_id = options.get(b"entriesadded"), options.get(b"maxdeletedid")
    stream = context.collection(argv[1], Stream)
    if stream is None:
        raise CommandError(errors.NO_SUCH_KEY)
    if stream.size:
        if last_id < stream.top_id:
            raise CommandError("ERR The ID specified in XSETID is smaller than the target stream top item")
        if entries_added is not None and entries_added < stream.size:
            raise CommandError("ERR The entries_added specified in XSETID is smaller than the target stream length")
    stream = mutable_stream(context, argv[1])
    context.db.changes += 1
    stream.last_id, is_below_deleted = last_id, last_id < stream.max_deleted_id
    if entries_added is not None:
        stream.entries_added = entries_added
    if max_deleted_id:
        stream.max_deleted_id = max_deleted_id
    if context.effects is not None and is_below_deleted:  # newer versions of Redis refuse this call
        record_value(context.effects, context.database, argv[1], context.db.record(argv[1]), b"0", b"txsetid")
    elif context.effects is not None:
        context.add_effect(*argv)
    return OK


# Reading.


@_single_key(
    "XLEN", 2, "readonly fast", since="5.0.0", access="RO", summary="Count the entries of a stream", syntax="key"
)
def xlen(context: Context, argv: list[bytes]) -> Any:
    stream = context.collection(argv[1], Stream)
    return 0 if stream is None else stream.size


_XRANGE = Grammar(Option(b"count", parse.integer))


def _range(context: Context, argv: list[bytes], first: bytes, last: bytes, *, backwards: bool) -> Any:
    start, end = interval(first, last)
    count = _XRANGE.parse(argv, 4).get(b"count")
    stream = context.collection(argv[1], Stream)
    if stream is None:
        return []
    if count is not None and count <= 0:
        return NIL_ARRAY
    return format_entries(context, stream, stream.walk(start, end, backwards=backwards), count or 0)


@_single_key(
    "XRANGE", -4, "readonly", since="5.0.0", access="RO access", complexity=_RANGE,
    summary="Get the stream entries in an id range", syntax="key start:string end:string [COUNT count]",
    history="6.2.0 A bound may be exclusive",
)  # fmt: skip
def xrange_(context: Context, argv: list[bytes]) -> Any:
    return _range(context, argv, argv[2], argv[3], backwards=False)


@_single_key(
    "XREVRANGE", -4, "readonly", since="5.0.0", access="RO access", complexity=_RANGE,
    summary="Get the stream entries in an id range, newest first",
    syntax="key end:string start:string [COUNT count]", history="6.2.0 A bound may be exclusive",
)  # fmt: skip
def xrevrange(context: Context, argv: list[bytes]) -> Any:
    return _range(context, argv, argv[3], argv[2], backwards=True)


@_stream(
    "XREAD", -4, "readonly blocking movablekeys", since="5.0.0", find_keys=StreamsFinder(1), access="RO access",
    complexity=_RANGE, summary="Read the entries after the given ids from streams, optionally blocking",
    syntax=f"[COUNT count] {LIMITS_SYNTAX} [BLOCK milliseconds] streams=STREAMS {{key... id...}}",
    traits="blocks_by_option",
)  # fmt: skip
def xread(context: Context, argv: list[bytes]) -> Any:
    request = parse_read(context, argv, in_group=False)
    reply = ReplyBuilder(context.replies, is_measured=len(request.keys) > 1)
    budget = request.limits and ReadBudget(request.limits)
    for key, after in zip(request.keys, request.after, strict=True):
        stream = context.collection(key, Stream)
        if stream is None or stream.top_id <= (0 if after == LAST else after):
            continue
        start = stream.top_id if after == LAST else after + 1
        if budget is None:
            entries = format_entries(context, stream, stream.walk(start, MAX_ID), request.max_count)
        elif budget.admits(key):
            count = budget.allowance(key, request.max_count, map(format_entry, stream.walk(start, MAX_ID)))
            entries = format_entries(context, stream, stream.walk(start, MAX_ID), count)
            budget.spend(key, entries)
        else:
            continue
        if not reply.append((key, entries)):
            break
    if found := reply.finish(TOO_LARGE):
        return PairMap(found)
    if request.block_ms is None:
        return NIL_ARRAY
    return context.wait(request.keys, request.argv, Stream.type_name, request.block_ms)
