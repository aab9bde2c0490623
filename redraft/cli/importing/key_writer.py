"""Converts the keys of an RDB file to ordinary client commands.

A small value becomes one command: SET, RPUSH or similar, or RESTORE. RESTORE takes the serialized value with its TTL
and replaces an existing key, but costs the node twice as much. A large collection (see `rdb.file`) is sent in chunks of
about 64 KB, so that no command blocks the node. Other clients can see it partly written, and its TTL is set last.

Every batch must be idempotent (see `pipeline`): a list is first trimmed to its previous length, and a stream's errors
for duplicate entries are ignored. A stream that is short after a retry is written again.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from typing import assert_never

from redraft.cli.importing.deadlines import Deadlines
from redraft.cli.importing.field_commands import expire_each
from redraft.cli.importing.large_stream import Command, GapCheck, stream_chunks
from redraft.cli.importing.target import Target
from redraft.cli.importing.target_features import Features
from redraft.rdb import newer, payload, types
from redraft.rdb.contents import (
    Content,
    HashContent,
    ListContent,
    ModuleContent,
    SetContent,
    SortedSetContent,
    StreamContent,
    StringContent,
    has_expired,
)
from redraft.rdb.encode import encode
from redraft.rdb.file import LARGE_BYTES, Key, LargeKey
from redraft.rdb.formats import VALKEY_9, Feature, reduced
from redraft.rdb.reader import Reader
from redraft.rdb.writer import length

ONE_STRING = frozenset((
    types.HASH_ZIPMAP, types.LIST_ZIPLIST, types.SET_INTSET, types.ZSET_ZIPLIST, types.HASH_ZIPLIST,
    types.HASH_LISTPACK, types.ZSET_LISTPACK,
))  # fmt: skip
"""RDB types stored as one string. If it is compressed, the importer decompresses it rather than the node."""
NEED_RESTORE = frozenset((*types.STREAM_VERSIONS, *types.WITH_FIELD_TTLS, types.MODULE_2))
"""RDB types that no other single command creates with a reply that counts their members."""
LZF_COMPRESSED = 0xC3

DUPLICATE_ERRORS = ("equal or smaller than the target stream top item",)
"""Substrings of the errors that stream commands return when a batch is retried."""


class KeyWriter:
    """Writes keys to a target."""

    def __init__(
        self,
        target: Target,
        *,
        is_empty: bool,
        keeps: bool,
        query: Callable[[int, Command], int],
        features: Features,
        deadlines: Deadlines | None,
    ) -> None:
        """`is_empty` says that the target has no keys; `keeps` leaves existing keys alone; `query` executes a read
        command in a database. `deadlines` postpones the expiry of hash fields if commands will follow."""
        self._features = features
        self._deadlines = deadlines
        self._target = target
        self._is_empty = is_empty
        self._keeps = keeps
        self._query = query
        self._set_options: Command = (b"NX",) if keeps else ()
        self._restore_options: Command = (b"ABSTTL",) if keeps else (b"ABSTTL", b"REPLACE")
        self.kept = 0
        """How many large keys existed at the target and were kept."""

    def put(self, database: int, key: Key | LargeKey) -> None:
        """Write a key, blocking while its pipeline is full. Raises UserError, FileError."""
        pipeline = self._target.pipeline_of(key.name)
        if isinstance(key, LargeKey):
            self._put_large(database, key)
        elif len(parts := _module_parts(key.body)) > 1:
            self._put_large(database, LargeKey(key.name, key.deadline_ms, types.MODULE_2, iter(parts)))
        elif key.body[0] == types.STRING:
            body = key.body
            data = body[2:] if body[1] < 0x40 else Reader(body[1:]).string()
            if key.deadline_ms is None:
                pipeline.add(database, key.name, (b"SET", key.name, data, *self._set_options), kind=b"SET")
            else:
                until = b"PXAT", b"%d" % key.deadline_ms
                pipeline.add(database, key.name, (b"SET", key.name, data, *until, *self._set_options), kind=b"SET PXAT")
        elif self._is_empty and key.deadline_ms is None and key.body[0] not in NEED_RESTORE:
            (command,) = append_commands(key.name, newer.decode_any(key.body), 0)
            pipeline.add(database, key.name, command, kind=command[0], creates_key=True)
        else:
            sealed = restore_payload(key.body, lambda content: self._adapted(key.name, content))
            if sealed:
                deadline = b"%d" % (key.deadline_ms or 0)
                restore = (b"RESTORE", key.name, deadline, sealed, *self._restore_options)
                pipeline.add(database, key.name, restore, kind=b"RESTORE")
        if pipeline.is_full:
            self._target.wait_for_capacity(pipeline)

    def _adapted(self, name: bytes, content: Content) -> Content:
        """A value, or a part of one, as the target is to store it."""
        if isinstance(content, HashContent) and content.deadlines:
            if self._deadlines is not None and Feature.FIELD_TTLS in self._features:
                return self._deadlines.postpone_fields(name, content)
            content = content.unexpired(time.time_ns() // 1_000_000)
        return reduced(content, self._features)

    def _put_large(self, database: int, key: LargeKey) -> None:
        if self._keeps and self._query(database, (b"EXISTS", key.name)):
            self.kept += 1
            return
        pipeline = self._target.pipeline_of(key.name)
        disconnects = pipeline.disconnects

        def has_gap(sent: int) -> bool:
            nonlocal disconnects
            has_retried, disconnects = pipeline.disconnects > disconnects, pipeline.disconnects
            return has_retried and self._query(database, (b"XLEN", key.name)) < sent

        commands: list[Command] = [(b"DEL", key.name)]
        parts = (self._adapted(key.name, part) for part in key.parts)
        for number, chunk in enumerate(chunks(key.name, key.kind, parts, time.time_ns() // 1_000_000, has_gap)):
            if number and commands:
                pipeline.add(database, key.name, *commands, keys=0)
                commands.clear()
                if pipeline.is_full:
                    self._target.wait_for_capacity(pipeline)
            if not chunk:
                self._target.finish()
            commands += chunk
        if key.deadline_ms is not None:
            commands.append((b"PEXPIREAT", key.name, b"%d" % key.deadline_ms))
        pipeline.add(database, key.name, *commands)


def _module_parts(body: bytes) -> list[Content]:
    """The parts of a large value of a module's type; none for any other value. Raises PayloadError."""
    return list(newer.decode_any(body).split()) if len(body) > LARGE_BYTES and body[0] == types.MODULE_2 else []


def chunks(
    name: bytes, kind: int, parts: Iterable[Content], now_ms: int = 0, has_gap: GapCheck = lambda _: False
) -> Iterator[list[Command]]:
    """The commands that create a large value, in chunks; see `stream_chunks` for empty ones. Raises UserError,
    PayloadError."""
    if kind in types.STREAM_VERSIONS:
        yield from stream_chunks(name, parts, now_ms, has_gap)
        return
    count = 0
    for part in parts:
        if not has_expired(part):
            yield list(append_commands(name, part, count))
        if isinstance(part, ListContent):
            count += len(part.elements)


def restore_payload(body: bytes, adapt: Callable[[Content], Content]) -> bytes:
    """The RESTORE payload of a value; empty for a hash whose fields have all expired. `adapt` is applied to values in
    encodings that Redis 7.0 lacks. Raises PayloadError."""
    kind = body[0]
    if kind in ONE_STRING and body[1] == LZF_COMPRESSED:
        data = Reader(body[1:]).string()
        body = body[:1] + length(len(data)) + data
    elif kind >= types.SET_LISTPACK:
        content = adapt(newer.decode_any(body))
        if isinstance(content, HashContent) and content.deadlines:  # only this encoding holds postponed deadlines
            return payload.seal(encode(content, VALKEY_9), VALKEY_9.version)
        return b"" if has_expired(content) else payload.dump(content)
    return payload.seal(body)


def append_commands(name: bytes, part: Content, before: int) -> Iterator[Command]:
    """The commands that append a chunk to a key other than a stream. A list has `before` elements so far."""
    match part:
        case StringContent(data):
            yield b"SET", name, data
        case ListContent(elements):
            if before:
                yield b"LTRIM", name, b"0", b"%d" % (before - 1)
            yield b"RPUSH", name, *elements
        case SetContent(found):
            yield b"SADD", name, *found
        case HashContent(fields, values, _, deadlines):
            yield b"HSET", name, *_alternating(fields, values)
            yield from map(tuple, expire_each(name, fields, deadlines))
        case SortedSetContent(pairs):
            yield b"ZADD", name, *_alternating([b"%.17g" % score for score, _ in pairs], [each for _, each in pairs])
        case ModuleContent():
            yield from part.write_commands(name)
        case StreamContent():
            raise TypeError("a stream is written by stream_chunks")
        case _:
            assert_never(part)


def _alternating(first: list[bytes], second: list[bytes]) -> list[bytes]:
    both = [b""] * (2 * len(first))
    both[::2], both[1::2] = first, second
    return both
