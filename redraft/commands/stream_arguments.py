"""Argument parsing for stream commands: ids, ranges, trimming, and the options of XREAD and XREADGROUP."""

from __future__ import annotations

import re
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

import msgspec

from redraft.commands import errors, parse, stream_effects
from redraft.commands.context import Context
from redraft.commands.stream_limits import ReadLimits
from redraft.commands.timeouts import SAFE_TIMEOUT_MS, check_deadline
from redraft.errors import CommandError
from redraft.levels import REDIS_8, REDIS_8_10
from redraft.values.stream import Stream
from redraft.values.stream_groups import Group
from redraft.values.stream_node import MASK64, MAX_ID, format_id

NEW = MAX_ID + 1
"""XREADGROUP's `>`: entries that were never delivered."""
LAST = MAX_ID + 2
"""XREAD's `+`: the last entry."""
KEEPREF, DELREF, ACKED = POLICIES = b"keepref", b"delref", b"acked"
"""How deleting an entry treats consumer groups: keep their pending entries, delete those too, or delete the entry only
if all groups have acknowledged it."""
TRIMMED_NODES = 100
MIN_TRIM_LIMIT, MAX_TRIM_LIMIT = 10_000, 1_000_000
"""A trim with `~` and no LIMIT deletes at most as many entries as `TRIMMED_NODES` nodes hold, and never more than
`MAX_TRIM_LIMIT`. Where nodes have no limit of entries, it deletes at most `MIN_TRIM_LIMIT`."""
BLOCKED_COUNT = 1000
"""The default COUNT for a read that was blocked, in Redis 7.0."""

INVALID_ID = "ERR Invalid stream ID specified as stream command argument"
_ID_CHARACTERS = 127
_IDMP_ARGUMENTS = {b"idmp": 2, b"idmpauto": 1}
_SPECIAL_IDS = {NEW: b">", LAST: b"+"}
_UNSIGNED = re.compile(rb"[ \t\n\v\f\r]*\+?([0-9]+)\Z")
_MEANINGLESS = (
    "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set."
)
_UNBALANCED = "ERR Unbalanced {} list of streams: for each stream key an {} must be specified."
_ONLY_GROUPS = "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."


def _unsigned(word: bytes) -> int:
    if not (word.isdigit() or _UNSIGNED.match(word)) or (number := int(word)) > MASK64:
        raise CommandError(INVALID_ID)
    return number


def strict_id(word: bytes, missing_sequence: int = 0) -> int:
    """Parse an id of the form `ms` or `ms-seq`."""
    if len(word) > _ID_CHARACTERS:
        raise CommandError(INVALID_ID)
    milliseconds, dash, sequence = word.partition(b"-")
    return _unsigned(milliseconds) << 64 | (_unsigned(sequence) if dash else missing_sequence)


def any_id(word: bytes, missing_sequence: int = 0) -> int:
    """Parse an id, also accepting `-` and `+` for the minimum and maximum."""
    if word == b"-":
        return 0
    return MAX_ID if word == b"+" else strict_id(word, missing_sequence)


def interval(first: bytes, last: bytes) -> tuple[int, int]:
    """Parse an id range into inclusive bounds. A `(` prefix makes a bound exclusive."""
    if len(first) > 1 and first[:1] == b"(":
        start = strict_id(first[1:]) + 1
        if start > MAX_ID:
            raise CommandError("ERR invalid start ID for the interval")
    else:
        start = any_id(first)
    if len(last) > 1 and last[:1] == b"(":
        end = strict_id(last[1:], MASK64) - 1
        if end < 0:
            raise CommandError("ERR invalid end ID for the interval")
    else:
        end = any_id(last, MASK64)
    return start, end


# XADD and XTRIM.


TRIMMED_IDS = 4096
"""DELREF removes the references to this many entries at a time."""


class Trim(msgspec.Struct, frozen=True):
    """How much to trim from the beginning of a stream."""

    max_length: int | None
    min_id: int | None
    whole_nodes: bool
    limit: int
    policy: bytes

    def is_needless(self, stream: Stream) -> bool:
        """Whether the stream's length alone shows that `apply` would delete nothing."""
        if self.max_length is None or not self.whole_nodes or self.policy != KEEPREF:
            return False
        return stream.is_within_cap(self.max_length)

    def apply(self, context: Context, key: bytes, stream: Stream) -> int:
        """Trim the stream and return the number of entries deleted."""
        if self.policy == KEEPREF:
            deleted = stream.trim(self.max_length, self.min_id, whole_nodes=self.whole_nodes, limit=self.limit)
            if deleted and context.effects is not None:
                context.add_effect(b"XTRIM", key, b"MAXLEN", b"%d" % stream.size)
            return deleted
        deleted, ids = 0, stream.trim_entries(self.max_length, self.min_id, self.limit, only_acked=self.policy == ACKED)
        while some := list(islice(ids, TRIMMED_IDS)):
            deleted += len(some)
            if context.effects is not None:
                stream_effects.record_trimmed(context, key, stream, some)
            if self.policy == DELREF:
                stream_effects.delete_references(context, key, stream, some)
        return deleted


class NewId(msgspec.Struct, frozen=True):
    """The id argument of XADD."""

    milliseconds: int | None
    """None means the current time."""
    sequence: int | None
    """None means the next free sequence number."""

    def after(self, last_id: int, now_ms: int) -> int:
        """The id of the new entry. If no id above `last_id` fits the request, the result is not above `last_id`."""
        if self.milliseconds is None:
            return now_ms << 64 if now_ms > last_id >> 64 else last_id + 1
        if self.sequence is not None:
            return self.milliseconds << 64 | self.sequence
        if last_id >> 64 == self.milliseconds:
            return last_id + 1 if last_id & MASK64 < MASK64 else 0
        return self.milliseconds << 64


_AUTOMATIC_ID = NewId(None, None)


class AddOptions(msgspec.Struct, frozen=True):
    """The parsed options of XADD or XTRIM, and the argument index at which they end."""

    trim: Trim | None
    new_id: NewId
    only_if_exists: bool
    end: int
    producer: bytes
    """Empty without IDMP or IDMPAUTO."""
    idempotent_id: bytes
    """Empty without IDMP."""


_NO_OPTIONS = AddOptions(None, _AUTOMATIC_ID, False, 2, b"", b"")
_CAP_END = 5
"""The index of the argument that follows `key MAXLEN ~ count`."""


def parse_add_options(context: Context, argv: list[bytes], *, adds: bool) -> AddOptions:
    """Parse XADD up to its id, or all of XTRIM (t_stream.c, streamParseAddOrTrimArgsOrReply)."""
    if adds and argv[2] == b"*":
        return _NO_OPTIONS
    node_entries = context.keyspace.thresholds.stream_node_max_entries
    ends_after_cap = argv[_CAP_END : _CAP_END + 1] == [b"*"] if adds else len(argv) == _CAP_END
    if ends_after_cap and argv[3] == b"~" and argv[2].lower() == b"maxlen":
        return _capped_options(argv[4], node_entries)
    max_length = min_id = limit = policy = None
    producer = idempotent_id = b""
    whole_nodes = only_if_exists = False
    new_id = _AUTOMATIC_ID
    at = 2
    while at < len(argv):
        word, left = argv[at].lower(), len(argv) - at - 1
        if adds and word == b"*":
            break
        if word in (b"maxlen", b"minid") and left:
            if max_length is not None or min_id is not None:
                raise CommandError("ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
            whole_nodes = False
            if left >= 2 and argv[at + 1] in (b"~", b"="):
                whole_nodes = argv[at + 1] == b"~"
                at += 1
            if word == b"maxlen":
                max_length = _max_length(argv[at + 1])
            else:
                min_id = strict_id(argv[at + 1])
            at += 2
        elif word == b"limit" and left:
            limit = parse.integer(argv[at + 1])
            if limit < 0:
                raise CommandError("ERR The LIMIT argument must be >= 0.")
            at += 2
        elif adds and word == b"nomkstream":
            only_if_exists = True
            at += 1
        elif word in POLICIES and policy is None:
            context.require_level(REDIS_8, word.decode().upper())
            policy = word
            at += 1
        elif adds and word in _IDMP_ARGUMENTS and left >= _IDMP_ARGUMENTS[word]:
            if producer:
                raise CommandError("ERR syntax error, IDMP/IDMPAUTO specified multiple times")
            producer, idempotent_id = _parse_idempotence(context, argv, at)
            at += 1 + _IDMP_ARGUMENTS[word]
        elif adds:
            new_id = _new_id(argv[at])
            if producer:
                raise CommandError("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs")
            break
        else:
            raise CommandError(errors.SYNTAX)
    trims = max_length is not None or min_id is not None
    if limit and not trims:
        raise CommandError("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
    if not adds and not trims:
        raise CommandError("ERR syntax error, XTRIM must be called with a trimming strategy")
    if limit is not None and not whole_nodes:
        raise CommandError("ERR syntax error, LIMIT cannot be used without the special ~ option")
    if whole_nodes and limit is None:
        limit = _default_limit(node_entries)
    trim = Trim(max_length, min_id, whole_nodes, limit or 0, policy or KEEPREF) if trims else None
    return AddOptions(trim, new_id, only_if_exists, at, producer, idempotent_id)


@lru_cache(maxsize=64)
def _capped_options(count: bytes, node_entries: int) -> AddOptions:
    """The options of `XADD key MAXLEN ~ count *` and `XTRIM key MAXLEN ~ count`, which a queue sends for every job."""
    trim = Trim(_max_length(count), None, True, _default_limit(node_entries), KEEPREF)
    return AddOptions(trim, _AUTOMATIC_ID, False, _CAP_END, b"", b"")


def _max_length(word: bytes) -> int:
    max_length = parse.integer(word)
    if max_length < 0:
        raise CommandError("ERR The MAXLEN argument must be >= 0.")
    return max_length


def _default_limit(node_entries: int) -> int:
    """The LIMIT of an approximate trim that gives none. `node_entries` is `stream-node-max-entries`."""
    return min(TRIMMED_NODES * node_entries, MAX_TRIM_LIMIT) or MIN_TRIM_LIMIT


def _parse_idempotence(context: Context, argv: list[bytes], at: int) -> tuple[bytes, bytes]:
    option = argv[at].decode().upper()
    context.require_level(REDIS_8, f"XADD {option}")
    if not argv[at + 1]:
        raise CommandError(f"ERR syntax error, {option} requires a non-empty producer ID")
    if option == "IDMPAUTO":
        return argv[at + 1], b""
    if not argv[at + 2]:
        raise CommandError("ERR syntax error, IDMP requires a non-empty idempotent ID")
    return argv[at + 1], argv[at + 2]


def _new_id(word: bytes) -> NewId:
    if len(word) <= _ID_CHARACTERS and word[-2:] == b"-*" and word.count(b"-") == 1:
        return NewId(_unsigned(word[:-2]), None)
    number = strict_id(word)
    return NewId(number >> 64, number & MASK64)


# XREAD and XREADGROUP.


class ReadRequest(msgspec.Struct, frozen=True):
    """The parsed arguments of XREAD or XREADGROUP."""

    keys: list[bytes]
    after: list[int]
    """For each key, the id after which to read, `NEW` or `LAST`."""
    max_count: int
    """The maximum number of entries per stream; 0 means unlimited."""
    block_ms: int | None
    group: bytes | None
    consumer: bytes
    no_acknowledgement: bool
    claim_ms: int | None
    """The minimum idle time of the pending entries to claim."""
    limits: ReadLimits | None
    argv: list[bytes]
    """The command with `$` resolved to concrete ids, for retrying after it blocks."""


class ReadOptions(NamedTuple):
    """The part of a `ReadRequest` that does not depend on the data."""

    first_key: int
    keys: list[bytes]
    max_count: int
    block_ms: int | None
    group: bytes | None
    consumer: bytes
    no_acknowledgement: bool
    claim_ms: int | None
    limits: ReadLimits | None


def parse_read_options(context: Context | None, argv: list[bytes], *, in_group: bool) -> ReadOptions:
    """Parse XREAD or XREADGROUP up to the ids. Without a `context`, the errors are those of Redis 7.0."""
    count = 0
    block_ms: int | None = None
    group: bytes | None = None
    consumer = b""
    no_acknowledgement = False
    claim_ms = None
    limits = None
    first = 0
    at = 1
    while at < len(argv):
        word, left = argv[at].lower(), len(argv) - at - 1
        if word == b"block" and left:
            block_ms = parse.integer(argv[at + 1], "ERR timeout is not an integer or out of range")
            if block_ms < 0:
                raise CommandError(errors.TIMEOUT_NEGATIVE)
            if block_ms > SAFE_TIMEOUT_MS:
                check_deadline(context, block_ms)
            at += 2
        elif word == b"count" and left:
            count = max(0, parse.integer(argv[at + 1]))
            at += 2
        elif word == b"streams" and left:
            first = at + 1
            break
        elif word == b"group" and left >= 2:
            if not in_group:
                raise CommandError("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.")
            group, consumer = argv[at + 1], argv[at + 2]
            at += 3
        elif word == b"claim" and left:
            if not in_group:
                raise CommandError("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.")
            claim_ms = parse.integer(argv[at + 1], "ERR min-idle-time is not an integer or out of range")
            if claim_ms < 0:
                raise CommandError("ERR min-idle-time must be a positive integer")
            at += 2
        elif word == b"noack":
            if not in_group:
                raise CommandError("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.")
            no_acknowledgement = True
            at += 1
        elif word in (b"maxcount", b"maxsize") and left:
            limits = (limits or ReadLimits()).with_option(word, argv[at + 1])
            at += 2
        else:
            raise CommandError(errors.SYNTAX)
    if first and (len(argv) - first) % 2:
        if context is None or not context.follows_redis_8():
            raise CommandError(_UNBALANCED.format("XREAD", "ID or '$'"))
        name, ids = ("'xreadgroup'", "ID or '>'") if in_group else ("'xread'", "ID, '+', or '$'")
        raise CommandError(_UNBALANCED.format(name, ids))
    if not first:
        raise CommandError(errors.SYNTAX)
    if in_group and group is None:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    keys = argv[first : (first + len(argv)) // 2]
    if limits is not None:
        count = limits.count_per_stream(count)
        if context is not None and context.serving is None:
            context.require_level(REDIS_8_10, "MAXCOUNT or MAXSIZE")
    return ReadOptions(first, keys, count, block_ms, group, consumer, no_acknowledgement, claim_ms, limits)


def parse_read(context: Context, argv: list[bytes], *, in_group: bool) -> ReadRequest:
    """Parse XREAD or XREADGROUP and resolve `$`. Errors are checked in the same order as in Redis."""
    first, keys, count, block_ms, group, consumer, no_ack, claim_ms, limits = parse_read_options(
        context, argv, in_group=in_group
    )
    if claim_ms is not None and context.serving is None:
        context.require_level(REDIS_8, "XREADGROUP CLAIM")
    half = len(keys)
    ids = argv[first + half :]
    if context.serving is not None:
        if context.follows_redis_8():
            tried = [index for index, key in enumerate(keys) if context.may_retry(key)]
        else:
            tried, count = [keys.index(context.serving)], count or BLOCKED_COUNT
        keys, ids = [keys[index] for index in tried], [ids[index] for index in tried]
    after = [_read_after(context, key, word, group) for key, word in zip(keys, ids, strict=True)]
    again = argv
    if block_ms is not None:
        definite = [_SPECIAL_IDS[number] if number > MAX_ID else format_id(number) for number in after]
        again = [*argv[: first + half], *definite]
    return ReadRequest(keys, after, count, block_ms, group, consumer, no_ack, claim_ms, limits, again)


def _read_after(context: Context, key: bytes, word: bytes, group: bytes | None) -> int:
    stream = context.collection(key, Stream)
    if group is not None and (stream is None or group not in stream.groups):
        if context.serving is not None and not context.follows_redis_8():
            raise CommandError(errors.GROUP_GONE)
        raise CommandError(
            f"NOGROUP No such key '{errors.printable(key)}' or consumer group '{errors.printable(group)}' in XREADGROUP"
            " with GROUP option"
        )
    if word == b"$":
        if group is not None:
            raise CommandError(_MEANINGLESS.format("$"))
        return 0 if stream is None else stream.last_id
    if word == b">":
        if group is None:
            raise CommandError(_ONLY_GROUPS)
        return NEW
    if word == b"+":
        if group is None:
            return LAST
        if context.follows_redis_8():
            raise CommandError(_MEANINGLESS.format("+"))
    after = strict_id(word)
    # Redis represents `>` as the maximum id, so that id also requests new entries.
    return NEW if group is not None and after == MAX_ID else after


def existing_stream(context: Context, key: bytes) -> Stream:
    """The stream at a key. Raises CommandError if it is missing or has another type."""
    stream = context.collection(key, Stream)
    if stream is None:
        raise CommandError(errors.NO_SUCH_KEY)
    return stream


def group_of(context: Context, key: bytes, name: bytes) -> tuple[Stream, Group]:
    """A stream and its group. Raises WRONGTYPE and NOGROUP."""
    stream = context.collection(key, Stream)
    group = None if stream is None else stream.groups.get(name)
    if stream is None or group is None:
        raise CommandError(
            f"NOGROUP No such key '{errors.printable(key)}' or consumer group '{errors.printable(name)}'"
        )
    return stream, group
