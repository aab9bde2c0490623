"""The DEBUG subcommands that test suites use (Redis: debug.c).

Subcommands that crash the process (SEGFAULT, PANIC, ...) or expose Redis's allocator are not supported. Subcommands
that inspect data read this node's replicas and are never forwarded.
"""

from __future__ import annotations

import hashlib
import logging
import sys
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import batched
from types import NoneType
from typing import Any, cast

from redraft.commands import errors, objects, parse
from redraft.commands.strings import MAX_STRING_BYTES
from redraft.commands.table import CanonicalName, command, container
from redraft.common import glob
from redraft.common.integers import INT64_MAX
from redraft.config import scalar_types
from redraft.errors import CommandError
from redraft.keyspace.database import Database
from redraft.node.base.slot_map import FROZEN
from redraft.node.commands.sleep import sleep_ns, start_sleep
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.gather import (
    CHANGE,
    DISK_WORK,
    FAILURE,
    acknowledge,
    acknowledge_flush,
    async_node_operation,
    node_operation,
)
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.shard_context import ShardContext
from redraft.resp.reply import (
    NIL_ARRAY,
    OK,
    Attribute,
    BigNumber,
    Map,
    Preceded,
    Push,
    SetReply,
    Status,
    Verbatim,
)
from redraft.sharding.routing.bulk_writer import write_all
from redraft.sharding.routing.routing import Routing
from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.btree.paged import Paged
from redraft.values.expiring_hash import without_expired_fields
from redraft.values.packed import canonical
from redraft.values.paged.hash import PagedExpiringHash
from redraft.values.value import AnyValue

log = logging.getLogger("redraft.node")

MAX_PACKED_BYTES = (1 << 32) - (1 << 20)
"""Redis's upper limit for `quicklist-packed-threshold`."""

_sub = partial(
    command,
    flags="admin noscript loading stale",
    group="server",
    since="1.0.0",
    enabled_by="enable-debug-command",
    traits="in_place while_unconfirmed",
)
_report = partial(_sub, traits="in_place while_unconfirmed after_commits")
_blocking = partial(_sub, flags="admin noscript loading stale no_multi")
"""Declares a subcommand that blocks its session and therefore cannot run in MULTI."""

container(
    "DEBUG",
    -2,
    "admin noscript loading stale",
    help_acl="admin dangerous",
    group="server",
    since="1.0.0",
    summary="Commands for testing clients and servers",
)


@_sub("DEBUG SLEEP", 3, summary="Block all clients for a number of seconds")
def sleep(context: SessionContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    took_ns = sleep_ns(argv)

    def on_wake() -> None:
        _record_sleep(node, session, argv, took_ns)
        node.registry.unblock(session, OK)

    if context.in_transaction:  # EXEC has already slept; see `sleep_first`
        _record_sleep(node, session, argv, took_ns)
        return OK
    start_sleep(node, session, took_ns, on_wake)
    return NO_REPLY


def _record_sleep(node: Node, session: Session, argv: list[bytes], took_ns: int) -> None:
    sleeping = node.table.find(b"debug|sleep")
    assert sleeping is not None
    if took_ns >= node.stats.recorder.slow_ns:
        node.stats.recorder.on_slow(session, sleeping, argv, took_ns)


def _locate(context: SessionContext, key: bytes) -> tuple[Database, ShardContext]:
    """The session's database in the local replica of a key's shard, and that shard."""
    node = context.node
    shard_index = 0 if node.features[Routing].router is None else node.slot_map.shard_indexes[key_slot(key)]
    if shard_index == FROZEN:
        raise CommandError("TRYAGAIN the key's slot is being migrated")
    shard_ctx = node.shards[shard_index]
    if not shard_ctx.shard.has_data:
        raise CommandError(
            f"ERR this node has no replica of shard {shard_index + 1}; send DEBUG to a node that has one"
        )
    shard_ctx.refresh()
    database = shard_ctx.shard.keyspace.maybe_database(context.session.database)
    if database is None:
        raise CommandError(errors.DB_INDEX_OUT_OF_RANGE)
    return database, shard_ctx


def _value(context: SessionContext, key: bytes) -> AnyValue:
    database, shard_ctx = _locate(context, key)
    value = database.get(key, shard_ctx.state_ms)
    if value is None:
        raise CommandError(errors.NO_SUCH_KEY)
    return value


def _encoding(context: SessionContext, key: bytes) -> bytes:
    return objects.encoding(key, _value(context, key), context.node.has_redis_8_formats())


@_report("DEBUG OBJECT", 3, summary="Show a value's encoding and serialized length")
def object_(context: SessionContext, argv: list[bytes]) -> Any:
    value = _value(context, argv[2])
    size = sum(map(len, codec.frozen_pieces(codec.freeze(value), None))) - 1
    database, shard_ctx = _locate(context, argv[2])
    idle_s = shard_ctx.shard.executor.accesses.idle_s(database, argv[2])
    return Status(
        b"Value at:0x%x refcount:%d encoding:%b serializedlength:%d lru:0 lru_seconds_idle:%d"
        % (
            id(value),
            objects.refcount(value, context.node.has_redis_8_formats()),
            _encoding(context, argv[2]),
            size,
            idle_s,
        )
    )


@_sub("DEBUG SDSLEN", 3, summary="Show the length and allocated size of a string and its key")
def sdslen(context: SessionContext, argv: list[bytes]) -> Any:
    key, value = argv[2], _value(context, argv[2])
    if _encoding(context, argv[2]) not in (b"raw", b"embstr"):
        raise CommandError("ERR Not an sds encoded string.")
    return Status(
        b"key_sds_len:%d, key_sds_avail:0, key_zmalloc: %d, val_sds_len:%d, val_sds_avail:0, val_zmalloc: %d"
        % (len(key), sys.getsizeof(key), len(value), sys.getsizeof(value))
    )


@_sub("DEBUG HTSTATS-KEY", -3, summary="Count the members of a value that Redis would store in a hash table")
def htstats_key(context: SessionContext, argv: list[bytes]) -> Any:
    value = _value(context, argv[2])
    if _encoding(context, argv[2]) not in (b"hashtable", b"skiplist"):
        raise CommandError("ERR The value stored at the specified key is not represented using an hash table")
    return Verbatim("txt", b"Hash table 0 stats (main hash table):\n number of elements: %d\n" % len(value))


@_sub("DEBUG STRUCTSIZE", 2, summary="Show the word size and the sizes of empty Python objects")
def structsize(context: SessionContext, argv: list[bytes]) -> Any:
    sizes = "".join(f"{kind.__name__}:{sys.getsizeof(kind())} " for kind in (object, bytes, bytearray, list, dict))
    return f"bits:{sys.maxsize.bit_length() + 1} {sizes}".encode()


@_blocking("DEBUG POPULATE", -3, summary="Create a number of string keys, with an optional prefix and value size")
def populate(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) > 5:
        raise errors.wrong_subcommand(argv)
    if context.in_transaction:
        raise CommandError(errors.NOT_IN_MULTI)
    count = parse.integer_in(argv[2], 0, INT64_MAX, errors.MUST_BE_POSITIVE)
    prefix = argv[3] if len(argv) > 3 else b"key"
    size = parse.integer_in(argv[4], 0, INT64_MAX, errors.MUST_BE_POSITIVE) if len(argv) > 4 else 0
    if size > min(context.node.settings.proto_max_bulk_len, MAX_STRING_BYTES):
        raise CommandError(errors.STRING_TOO_LONG)
    name = CanonicalName(b"SETNX")

    def call(number: int) -> list[bytes]:
        value = b"value:%d" % number
        return [name, b"%b:%d" % (prefix, number), value[:size].ljust(size, b"\0") if size else value]

    return write_all(
        context.node.features[Routing].scatter_gather, context.node.slot_map, context.session, map(call, range(count))
    )


@_blocking("DEBUG RELOAD", -2, summary="Write the memtable to disk and read it back")
def reload(context: SessionContext, argv: list[bytes]) -> Any:
    if any(word.lower() not in (b"nosave", b"noflush", b"merge") for word in argv[2:]):
        raise CommandError("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.")
    return _reload(context)


@_blocking("DEBUG LOADAOF", 2, summary="Write the memtable to disk and read it back")
def loadaof(context: SessionContext, argv: list[bytes]) -> Any:
    return _reload(context)


def _reload(context: SessionContext) -> Any:
    return context.gather(_reload_replicas, None, acknowledge_flush)


@async_node_operation("debug-reload", NoneType, FAILURE, DISK_WORK)
def _reload_replicas(node: Node, request: None, respond: Callable[[str | None], None]) -> None:
    _flush_next(list(filter(_has_replica, node.shards)), respond)


def _flush_next(pending: list[ShardContext], respond: Callable[[str | None], None]) -> None:
    if not pending:
        respond(None)
        return
    pending[-1].activate()
    pending[-1].flusher.request(partial(_reload_flushed, pending, respond), respond)


def _reload_flushed(pending: list[ShardContext], respond: Callable[[str | None], None]) -> None:
    if not _has_replica(pending[-1]) or pending[-1].lifecycle.reload_keyspace():
        pending.pop()
    _flush_next(pending, respond)


@_sub("DEBUG SET-ACTIVE-EXPIRE", 3, summary="Enable (1) or disable (0) active expiry")
def set_active_expire(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather(_set_active_expire, bool(parse.integer(argv[2])), acknowledge)


@node_operation("debug-active-expire", bool, NoneType, CHANGE)
def _set_active_expire(node: Node, is_enabled: bool) -> None:
    node.settings.set_many([(b"active-expire", b"yes" if is_enabled else b"no")])


DIGESTED_KEYS = 1024


@_report("DEBUG DIGEST", 2, summary="Return a checksum of all keys and values")
def digest(context: SessionContext, argv: list[bytes]) -> Any:
    whole = hashlib.sha1(usedforsecurity=False)
    is_empty = True
    for shard_ctx in filter(_has_replica, context.node.shards):
        shard_ctx.refresh()
        for number, database in shard_ctx.shard.keyspace.visible_databases().items():
            for keys in batched(database.keys_from(b""), DIGESTED_KEYS, strict=False):
                for key in database.existing([*keys], shard_ctx.state_ms):
                    whole.update(b"%d %d " % (number, len(key)) + key)
                    deque(map(whole.update, _record(database, key, shard_ctx.state_ms)), maxlen=0)
                    is_empty = False
    return Status(b"0" * 40 if is_empty else whole.hexdigest().encode())


@_report("DEBUG DIGEST-VALUE", -2, summary="Return a checksum of each key's value")
def digest_value(context: SessionContext, argv: list[bytes]) -> Any:
    return [_digest_value(context, key) for key in argv[2:]]


def _digest_value(context: SessionContext, key: bytes) -> Status:
    database, shard_ctx = _locate(context, key)
    if not database.exists(key, shard_ctx.state_ms):
        return Status(b"0" * 40)
    whole = hashlib.sha1(usedforsecurity=False)
    deque(map(whole.update, _record(database, key, shard_ctx.state_ms)), maxlen=0)
    return Status(whole.hexdigest().encode())


def _record(database: Database, key: bytes, now_ms: int) -> Iterator[bytes]:
    """A key's record in pieces, as it is on every replica."""
    value: Any = database.stored(key)
    if isinstance(value, PagedExpiringHash):
        value = value.copy()
        value.remove_expired(now_ms, len(value))
    if isinstance(value, Paged):
        pieces = codec.frozen_pieces(codec.freeze(cast(AnyValue, value)), database.deadline(key))
    else:
        pieces = iter([without_expired_fields(canonical(database.record(key)), now_ms)])
    first = next(pieces)
    is_raw = first[0] & codec.TYPE_MASK == codec.TAG_STRING_RAW
    yield bytes([first[0] & ~codec.TYPE_MASK | codec.TAG_STRING]) + first[1:] if is_raw else first
    yield from pieces


@_sub("DEBUG LISTPACK", 3, summary="Check whether Redis would encode a value as a listpack")
def listpack(context: SessionContext, argv: list[bytes]) -> Any:
    if _encoding(context, argv[2]) != b"listpack":
        raise CommandError("ERR Not a listpack encoded object.")
    return Status(b"Listpack structure printed on stdout")


@_sub("DEBUG HTSTATS", -3, summary="Count the keys of a database, and those with a time to live")
def htstats(context: SessionContext, argv: list[bytes]) -> Any:
    number = parse.integer(argv[2])
    if not 0 <= number < context.shard_ctx.databases():
        raise CommandError("ERR Out of range database")
    keyspaces = [shard_ctx.shard.keyspace for shard_ctx in context.node.shards if shard_ctx.shard.has_data]
    databases = [each.databases[number] for each in keyspaces if number in each.databases]
    text = (
        f"[Dictionary HT]\n number of elements: {sum(map(len, databases))}\n"
        f"[Expires HT]\n number of elements: {sum(len(each.deadlines) for each in databases)}\n"
    )
    return Verbatim("txt", text.encode())


@_sub("DEBUG SET-DISABLE-DENY-SCRIPTS", 3, summary="Allow (1) or deny (0) admin commands in scripts")
def set_disable_deny_scripts(context: SessionContext, argv: list[bytes]) -> Any:
    if not context.node.settings.enable_debug_command:  # it weakens the script sandbox, so it is opt-in
        raise CommandError(errors.NOT_ENABLED.format(name="DEBUG", option="enable-debug-command"))
    for shard_ctx in context.node.shards:
        shard_ctx.scripts.policy.allow_admin(yes=argv[2] != b"0")
    return OK


# These tune Redis internals that redraft lacks. They are accepted as no-ops because test suites call them.


@_sub("DEBUG PAUSE-CRON", 3, summary="No-op: Raft's timers must keep running")
@_sub("DEBUG DICT-RESIZING", 3, summary="No-op: Python resizes the hash tables")
@_sub("DEBUG JMAP", 2, summary="No-op: there is no memory map to dump")
@_sub("DEBUG CHANGE-REPL-ID", 2, summary="No-op: Raft does not use replication ids")
def accept(context: SessionContext, argv: list[bytes]) -> Any:
    return OK


@_sub("DEBUG QUICKLIST-PACKED-THRESHOLD", 3, summary="No-op: lists have no packed nodes")
def quicklist_packed_threshold(context: SessionContext, argv: list[bytes]) -> Any:
    size = scalar_types.parse_memory(argv[2].decode("latin-1"))
    if size is None or size > MAX_PACKED_BYTES:
        raise CommandError("ERR argument must be a memory value bigger than 1 and smaller than 4gb")
    return OK


@_sub("DEBUG REPLYBUFFER", 4, summary="No-op: there is no fixed-size reply buffer")
def replybuffer(context: SessionContext, argv: list[bytes]) -> Any:
    if argv[2].lower() not in (b"peak-reset-time", b"resizing"):
        raise errors.wrong_subcommand(argv)
    return OK


@_sub("DEBUG STRINGMATCH-LEN", 4, summary="Match a string of `a` of the given length against a pattern")
def stringmatch_len(context: SessionContext, argv: list[bytes]) -> Any:
    length = parse.integer_in(argv[2], 0, 1 << 24, errors.OUT_OF_RANGE)
    return int(bool(glob.matcher(argv[3])(b"a" * length)))


@_sub("DEBUG ERROR", 3, summary="Reply with the given error")
def error(context: SessionContext, argv: list[bytes]) -> Any:
    raise CommandError(argv[2].decode("latin-1"))


@_sub("DEBUG LOG", 3, summary="Write a message to the server log")
def log_(context: SessionContext, argv: list[bytes]) -> Any:
    log.warning("DEBUG LOG: %s", argv[2].decode("utf-8", "backslashreplace"))
    return OK


@_sub("DEBUG PROTOCOL", 3, summary="Reply with a sample value of the given RESP type")
def protocol(context: SessionContext, argv: list[bytes]) -> Any:
    kind = argv[2].lower().decode("latin-1")
    if kind not in _PROTOCOL:
        raise CommandError(
            "ERR Wrong protocol type name. Please use one of the following: "
            "string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false"
        )
    if kind == "push" and context.session.protocol < 3:
        raise CommandError("ERR RESP2 is not supported by this command")
    return _PROTOCOL[kind]


_PROTOCOL: dict[str, Any] = {
    "string": b"Hello World",
    "integer": 12345,
    "double": 3.141,
    "null": None,
    "nullarray": NIL_ARRAY,
    "array": [0, 1, 2],
    "set": SetReply([0, 1, 2]),
    "map": Map([(0, False), (1, True), (2, False)]),
    "bignum": BigNumber(1234567999999999999999999999999999999),
    "verbatim": Verbatim("txt", b"This is a verbatim\nstring"),
    "attrib": Preceded(Attribute([(b"key-popularity", [b"key:123", 90])]), b"Some real reply following the attribute"),
    "push": Preceded(Push([b"server-cpu-usage", 42]), b"Some real reply following the push reply"),
    "true": True,
    "false": False,
}


def _has_replica(shard_ctx: ShardContext) -> bool:
    return shard_ctx.shard.has_data
