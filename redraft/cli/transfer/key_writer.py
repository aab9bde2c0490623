"""Converts the keys of an RDB file to ordinary client commands.

A small value becomes one command: SET, RPUSH or similar, or RESTORE. RESTORE takes the serialized value with its TTL
and replaces an existing key, but costs the node twice as much. A large collection (see `rdb.file`) is sent in chunks of
about 64 KB, so that no command blocks the node. Other clients can see it partly written, and its TTL is set last.

Every batch must be idempotent (see `pipeline`): a list is first trimmed to its previous length, and a stream's errors
for duplicate entries and groups are ignored.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

from redraft.cli.transfer.target import Target
from redraft.rdb import newer, payload, types
from redraft.rdb.contents import (
    Content,
    HashContent,
    ListContent,
    SetContent,
    SortedSetContent,
    StreamContent,
    StreamGroup,
    StringContent,
)
from redraft.rdb.encode import encode
from redraft.rdb.file import Key, LargeKey
from redraft.rdb.reader import Reader
from redraft.rdb.writer import length
from redraft.values.stream_node import format_id

Command = tuple[bytes, ...]

ONE_STRING = frozenset((
    types.HASH_ZIPMAP, types.LIST_ZIPLIST, types.SET_INTSET, types.ZSET_ZIPLIST, types.HASH_ZIPLIST,
    types.HASH_LISTPACK, types.ZSET_LISTPACK,
))  # fmt: skip
"""RDB types stored as one string. If it is compressed, the importer decompresses it rather than the node."""
LZF_COMPRESSED = 0xC3
MAX_CLAIMED_IDS = 1000
"""One XCLAIM names at most this many pending entries of a stream."""

DUPLICATE_ERRORS = ("equal or smaller than the target stream top item", "BUSYGROUP")
"""Substrings of the errors that stream commands return when a batch is retried."""


class KeyWriter:
    """Writes keys to a target."""

    def __init__(self, target: Target, *, is_empty: bool, keeps: bool, has: Callable[[int, bytes], bool]) -> None:
        """`is_empty` says that the target has no keys; `keeps` leaves existing keys alone; `has(database, key)` tells
        whether a key exists."""
        self._target = target
        self._is_empty = is_empty
        self._keeps = keeps
        self._has = has
        self._set_options: Command = (b"NX",) if keeps else ()
        self._restore_options: Command = (b"ABSTTL",) if keeps else (b"ABSTTL", b"REPLACE")
        self.kept = 0
        """How many large keys existed at the target and were kept."""

    def put(self, database: int, key: Key | LargeKey) -> None:
        """Write a key, blocking while its pipeline is full. Raises UserError, FileError."""
        pipeline = self._target.pipeline_of(key.name)
        if isinstance(key, LargeKey):
            self._put_large(database, key)
        elif key.body[0] == types.STRING:
            body = key.body
            data = body[2:] if body[1] < 0x40 else Reader(body[1:]).string()
            if key.deadline_ms is None:
                pipeline.add(database, key.name, (b"SET", key.name, data, *self._set_options), kind=b"SET")
            else:
                until = b"PXAT", b"%d" % key.deadline_ms
                pipeline.add(database, key.name, (b"SET", key.name, data, *until, *self._set_options), kind=b"SET PXAT")
        elif self._is_empty and key.deadline_ms is None and types.NAMES[key.body[0]] != "stream":
            content = newer.decode_any(key.body, time.time_ns() // 1_000_000)
            if members(content):
                (command,) = append_commands(key.name, content, 0)
                pipeline.add(database, key.name, command, kind=command[0], creates_key=True)
        else:
            sealed = restore_payload(key.body)
            if sealed:
                deadline = b"%d" % (key.deadline_ms or 0)
                restore = (b"RESTORE", key.name, deadline, sealed, *self._restore_options)
                pipeline.add(database, key.name, restore, kind=b"RESTORE")
        if pipeline.is_full:
            self._target.wait_for_capacity(pipeline)

    def _put_large(self, database: int, key: LargeKey) -> None:
        if self._keeps and self._has(database, key.name):
            self.kept += 1
            return
        pipeline = self._target.pipeline_of(key.name)
        commands: list[Command] = [(b"DEL", key.name)]
        count = 0
        for part in key.parts:
            if count:
                pipeline.add(database, key.name, *commands, keys=0)
                commands.clear()
                if pipeline.is_full:
                    self._target.wait_for_capacity(pipeline)
            commands += append_commands(key.name, part, count)
            count += members(part)
        if key.deadline_ms is not None:
            commands.append((b"PEXPIREAT", key.name, b"%d" % key.deadline_ms))
        pipeline.add(database, key.name, *commands)


def restore_payload(body: bytes) -> bytes:
    """The RESTORE payload of a value; empty if it has no members, such as a hash whose fields have all expired. Raises
    PayloadError."""
    kind = body[0]
    if kind in ONE_STRING and body[1] == LZF_COMPRESSED:
        data = Reader(body[1:]).string()
        body = body[:1] + length(len(data)) + data
    elif kind >= types.SET_LISTPACK:
        content = newer.decode_any(body, time.time_ns() // 1_000_000)
        if not members(content) and not isinstance(content, StreamContent):
            return b""
        body = encode(content)
    return payload.seal(body)


def members(part: Content) -> int:
    """The number of elements in a value or chunk."""
    match part:
        case StringContent():
            return 1
        case ListContent(elements):
            return len(elements)
        case SetContent(found):
            return len(found)
        case HashContent(fields):
            return len(fields)
        case SortedSetContent(pairs):
            return len(pairs)
        case StreamContent(nodes):
            return sum(len(node.entries) for node in nodes)


def append_commands(name: bytes, part: Content, before: int) -> Iterator[Command]:
    """The commands that append a chunk to a key that has `before` elements so far."""
    match part:
        case StringContent(data):
            yield b"SET", name, data
        case ListContent(elements):
            if before:
                yield b"LTRIM", name, b"0", b"%d" % (before - 1)
            yield b"RPUSH", name, *elements
        case SetContent(found):
            yield b"SADD", name, *found
        case HashContent(fields, values):
            if fields:
                yield b"HSET", name, *_alternating(fields, values)
        case SortedSetContent(pairs):
            yield b"ZADD", name, *_alternating([b"%.17g" % score for score, _ in pairs], [each for _, each in pairs])
        case StreamContent():
            yield from _of_stream(name, part)


def _alternating(first: list[bytes], second: list[bytes]) -> list[bytes]:
    both = [b""] * (2 * len(first))
    both[::2], both[1::2] = first, second
    return both


def _of_stream(name: bytes, part: StreamContent) -> Iterator[Command]:
    for node in part.nodes:
        for number, fields in node.entries:
            yield b"XADD", name, format_id(number), *fields
    if part.nodes:
        return
    for group in part.groups:
        yield from _of_group(name, group)
    counted = b"ENTRIESADDED", b"%d" % part.entries_added, b"MAXDELETEDID", format_id(part.max_deleted_id)
    yield b"XSETID", name, format_id(part.last_id), *counted


def _of_group(name: bytes, group: StreamGroup) -> Iterator[Command]:
    read = b"%d" % (-1 if group.entries_read is None else group.entries_read)
    yield b"XGROUP", b"CREATE", name, group.name, format_id(group.last_id), b"MKSTREAM", b"ENTRIESREAD", read
    for consumer in group.seen_ms:
        yield b"XGROUP", b"CREATECONSUMER", name, group.name, consumer
    alike: dict[tuple[bytes, int, int], list[bytes]] = {}
    for each in group.pending:
        alike.setdefault((each.consumer, each.delivered_ms, each.deliveries), []).append(format_id(each.number))
    for (consumer, delivered_ms, deliveries), numbers in alike.items():
        how = b"TIME", b"%d" % delivered_ms, b"RETRYCOUNT", b"%d" % deliveries, b"FORCE", b"JUSTID"
        for at in range(0, len(numbers), MAX_CLAIMED_IDS):
            yield b"XCLAIM", name, group.name, consumer, b"0", *numbers[at : at + MAX_CLAIMED_IDS], *how
