"""Generic key commands: deleting, renaming, copying and scanning (Redis: db.c).

Keys are sorted, so `KEYS user:*` visits only keys with that prefix. `key_scans` finds the keys for SCAN.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Any

from redraft.commands import errors, key_scans, parse
from redraft.commands.command import Basis, Growth, Reply
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect, Renamed
from redraft.commands.events import Call
from redraft.commands.grammar import Grammar, Option
from redraft.commands.growth import MOVES_KEYS
from redraft.commands.key_scans import parse_scan
from redraft.commands.links import NEEDS_LINKS, LinkedCalls, Links
from redraft.commands.options import options
from redraft.commands.page_growth import REDIRECTS
from redraft.commands.scopes import Footprint
from redraft.commands.shared_effects import effects_of
from redraft.commands.table import command
from redraft.commands.type_registry import BY_NAME
from redraft.common import glob
from redraft.errors import CommandError
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.database import ALL_SLOTS, Database
from redraft.keyspace.scan_index import CRC_BITS
from redraft.keyspace.sizes import value_bytes
from redraft.resp.reply import OK, Status
from redraft.slots import bits_of, key_slot, ranges_in, ranges_of
from redraft.values.btree.paged import Paged
from redraft.values.linked import Linked, has_links
from redraft.values.packed import Packed, unpack
from redraft.values.value import AnyValue

RANDOM_KEY_TRIES = 100
"""The number of samples before RANDOMKEY falls back to a linear search, which happens when nearly all keys have expired
but are not yet deleted."""

_MULTI_SHARD = ("request_policy:multi_shard", "response_policy:agg_sum")
_FIRST_DB = "ERR invalid first DB index"
_SECOND_DB = "ERR invalid second DB index"


@command(
    "DEL", -2, "write", group="generic", since="1.0.0", summary="Delete keys",
    complexity="O(N) where N is the number of keys; a large collection is freed in the background.",
    keys=(1, -1, 1), access="RM delete", acl="keyspace", tips=_MULTI_SHARD, syntax="key...",
    traits="needs_keys light adds_no_elements", events="g del", effect=Renamed(b"DEL"),
)  # fmt: skip
def del_(context: Context, argv: list[bytes]) -> Any:
    deleted = 0
    for key in argv[1:]:
        if context.delete(key):
            deleted += 1
    return deleted


@command(
    "UNLINK", -2, "write fast", group="generic", since="4.0.0", summary="Delete keys (equivalent to DEL)",
    complexity="O(1) for each key.", keys=(1, -1, 1), access="RM delete", acl="keyspace", tips=_MULTI_SHARD,
    syntax="key...", traits="needs_keys adds_no_elements", events="g del", effect=Renamed(b"DEL"),
)  # fmt: skip
def unlink(context: Context, argv: list[bytes]) -> Any:
    for key in argv[1:]:
        value = context.db.stored(key)
        if value is not None and not isinstance(value, Cold) and context.exists(key):
            context.db.lazy_free.on_unlinked(unpack(value) if type(value) is Packed else value)
    return del_(context, argv)


@command(
    "EXISTS", -2, "readonly fast", group="generic", since="1.0.0", summary="Count the given keys that exist",
    complexity="O(N) where N is the number of keys to check.",
    keys=(1, -1, 1), access="RO", acl="keyspace", tips=_MULTI_SHARD, syntax="key...",
    history="3.0.3 Takes several keys", traits="no_touch metadata_only",
)  # fmt: skip
def exists(context: Context, argv: list[bytes]) -> Any:
    return sum([context.exists(key) for key in argv[1:]])


@command(
    "TOUCH", -2, "readonly fast", group="generic", since="3.2.1", summary="Mark keys as recently used",
    complexity="O(N) where N is the number of keys to check.",
    keys=(1, -1, 1), access="RO", acl="keyspace", tips=_MULTI_SHARD, syntax="key...",
    traits="always_touches metadata_only",
)  # fmt: skip
def touch(context: Context, argv: list[bytes]) -> Any:
    return exists(context, argv)


@command(
    "TYPE", 2, "readonly fast", group="generic", since="1.0.0", summary="Get the type of a key's value",
    keys=(1, 1, 1), access="RO", acl="keyspace", syntax="key", traits="no_touch opaque_reply metadata_only",
)  # fmt: skip
def type_(context: Context, argv: list[bytes]) -> Any:
    return Status(context.db.type_name(argv[1], context.now_ms) or b"none")


@command(
    "DBSIZE", 1, "readonly fast", group="server", since="1.0.0", acl="keyspace",
    summary="Count the keys of the selected database", tips=("request_policy:all_shards", "response_policy:agg_sum"),
)  # fmt: skip
def dbsize(context: Context, argv: list[bytes]) -> Any:
    return context.keyspace.count_visible(context.db)


# Renaming, copying, moving.


def _set(db: Database, key: bytes, value: AnyValue, deadline_ms: int | None, now_ms: int) -> None:
    db.count_if_expired(key, now_ms)
    if isinstance(value, Linked):
        value.place_at(key)
    db.put(key, value, keeps_deadline=False)
    if deadline_ms is not None:
        db.set_deadline(key, deadline_ms)


def _rename(context: Context, source: bytes, target: bytes, *, overwrite: bool) -> bool:
    value = context.get(source)
    if value is None:
        raise CommandError(errors.NO_SUCH_KEY)
    if source == target:
        return overwrite
    replaces = context.exists(target)
    if replaces and not overwrite:
        return False
    if isinstance(value, Linked) and value.has_links():
        raise CommandError(NEEDS_LINKS)
    if replaces:
        context.delete(target)
    deadline_ms = context.db.deadline(source)
    context.db.take(source)
    _set(context.db, target, value, deadline_ms, context.now_ms)
    return True


def _rename_linked(calls: LinkedCalls, argv: list[bytes]) -> Reply:
    name = calls.call([b"TYPE", argv[1]])
    data_type = BY_NAME.get(name.text) if isinstance(name, Status) else None
    return 0 if data_type is None or data_type.rename_linked is None else data_type.rename_linked(calls, argv)


_RENAMES_LINKED = Links(
    follow=_rename_linked, keys=slice(1, 2), concerns=has_links, is_last_resort=True,
    gives_links=lambda _, argv: argv[2:],
)  # fmt: skip


def _rename_events(call: Call) -> None:
    source, target = call.argv[1:]
    if call.changed:
        call.emit_moved("rename_from", source, "rename_to", target, call.database)


@command(
    "RENAME", 3, "write", group="generic", since="1.0.0", summary="Rename a key, replacing any existing target",
    keys=(1, 2, 1), access="RW access delete; OW update", acl="keyspace", syntax="key newkey", events=_rename_events,
    effect=Renamed(b"RENAME"), growth=MOVES_KEYS, page_growth=REDIRECTS, links=_RENAMES_LINKED,
)  # fmt: skip
def rename(context: Context, argv: list[bytes]) -> Any:
    _rename(context, argv[1], argv[2], overwrite=True)
    return OK


@command(
    "RENAMENX", 3, "write fast", group="generic", since="1.0.0", summary="Rename a key unless the new name is taken",
    keys=(1, 2, 1), access="RW access delete; OW insert", acl="keyspace", syntax="key newkey",
    history="3.2.0 Both names may be the same", events=_rename_events,
    effect=Renamed(b"RENAME"), growth=MOVES_KEYS, page_growth=REDIRECTS, links=_RENAMES_LINKED,
)  # fmt: skip
def renamenx(context: Context, argv: list[bytes]) -> Any:
    return int(_rename(context, argv[1], argv[2], overwrite=False))


def _database_number(word: bytes) -> int:
    return parse.database_number(word, parse.INT_MAX)


def _copy_footprint(named: Footprint, argv: list[bytes], database: int) -> Footprint:
    for option, at in options(argv, 3, {b"db": 1}):
        if option == b"db" and at + 1 < len(argv):
            database = _database_number(argv[at + 1])
    return Footprint(named.reads, [(database, argv[2])])


def _copy_events(call: Call) -> None:
    """Emit the events of COPY. The target counts as a new key even if it replaces one."""
    for database, key in call.changed:
        call.existed.discard((database, key))
        call.emit("g copy_to", key, database)


_COPY_OPTIONS = Grammar(Option(b"replace"), Option(b"db", bytes, finish=parse.database_number))


def _estimate_copy(context: Context, argv: list[bytes]) -> int:
    return 0 if (value := context.get(argv[1])) is None else value_bytes(value)


@command(
    "COPY", -3, "write denyoom", group="generic", since="6.2.0", summary="Copy a key's value to another key",
    complexity="O(N) where N is the number of members of a collection, O(1) for a string.",
    keys=(1, 2, 1), access="RO access; OW update", acl="keyspace",
    syntax="source destination [DB destination-db] [REPLACE]", events=_copy_events,
    traits="cross_database walks_values", footprint=_copy_footprint,
    effect=Effect.COPY, growth=Growth(Basis.SOURCES, _estimate_copy, replaces_key=True),
)  # fmt: skip
def copy(context: Context, argv: list[bytes]) -> Any:
    source, target = argv[1], argv[2]
    given = _COPY_OPTIONS.parse(argv, 3, context.keyspace.limit)
    number = given.get(b"db", context.database)
    if number == context.database and source == target:
        raise CommandError(errors.SAME_OBJECT)
    value = context.get(source)
    if value is None:
        return 0
    db = context.keyspace.database(number)
    if db.exists(target, context.now_ms) and b"replace" not in given:
        return 0
    clone: AnyValue = (
        value if isinstance(value, bytes) else value.duplicate() if isinstance(value, Paged) else value.copy()
    )
    _set(db, target, clone, context.db.deadline(source), context.now_ms)
    return 1


def _move_footprint(named: Footprint, argv: list[bytes], database: int) -> Footprint:
    return Footprint(named.reads, [*named.writes, (_database_number(argv[2]), argv[1])])


def _move_events(call: Call) -> None:
    if call.changed:
        call.emit_moved("move_from", call.argv[1], "move_to", call.argv[1], int(call.argv[2]))


@command(
    "MOVE", 3, "write fast", group="generic", since="1.0.0", summary="Move a key to another database",
    keys=(1, 1, 1), access="RW access update", acl="keyspace", syntax="key db", events=_move_events,
    traits="cross_database", footprint=_move_footprint, effect=Effect.VERBATIM,
    growth=MOVES_KEYS, page_growth=REDIRECTS,
)  # fmt: skip
def move(context: Context, argv: list[bytes]) -> Any:
    key = argv[1]
    count = context.keyspace.limit
    number = parse.database_number(argv[2], count)
    if number == context.database:
        raise CommandError(errors.SAME_OBJECT)
    target = context.keyspace.database(number)
    value = context.get(key)
    if value is None or target.exists(key, context.now_ms):
        return 0
    deadline_ms = context.db.deadline(key)
    context.db.take(key)
    _set(target, key, value, deadline_ms, context.now_ms)
    return 1


# Whole databases.


def _record_flushdb(context: Context, argv: list[bytes], reply: Reply) -> None:
    effects_of(context).add_piece((b"SELECT", b"%d" % context.database), (b"FLUSHDB",))


@command(
    "FLUSHDB", -1, "write", group="server", since="1.0.0", acl="keyspace dangerous",
    summary="Delete all keys of the selected database", complexity="O(1); memory is freed in the background.",
    tips=("request_policy:all_shards", "response_policy:all_succeeded"), syntax="async=[ASYNC^4.0.0|SYNC^6.2.0]",
    footprint=lambda named, argv, database: Footprint(writes=[(database, None)]), effect=_record_flushdb,
)  # fmt: skip
def flushdb(context: Context, argv: list[bytes]) -> Any:
    _check_flush(argv)
    context.keyspace.flush_database(context.database)
    context.select(context.database)
    return OK


def _record_flushall(context: Context, argv: list[bytes], reply: Reply) -> None:
    effects_of(context).add_piece((b"FLUSHALL",))


@command(
    "FLUSHALL", -1, "write", group="server", since="1.0.0", acl="keyspace dangerous",
    summary="Delete all keys of all databases", complexity="O(1); memory is freed in the background.",
    tips=("request_policy:all_shards", "response_policy:all_succeeded"), syntax="async=[ASYNC^4.0.0|SYNC^6.2.0]",
    effect=_record_flushall,
)  # fmt: skip
def flushall(context: Context, argv: list[bytes]) -> Any:
    _check_flush(argv)
    context.keyspace.flush_all()
    context.select(context.database)
    return OK


def _check_flush(argv: list[bytes]) -> None:
    if len(argv) > 2 or (len(argv) == 2 and argv[1].lower() not in (b"async", b"sync")):
        raise CommandError(errors.SYNTAX)


def _swap_footprint(named: Footprint, argv: list[bytes], database: int) -> Footprint:
    both = [(_database_number(word), None) for word in argv[1:]]
    return Footprint(both, both)


def _record_swapdb(context: Context, argv: list[bytes], reply: Reply) -> None:
    effects_of(context).add_piece((b"SWAPDB", *argv[1:]))


@command(
    "SWAPDB", 3, "write fast", group="server", since="4.0.0", acl="keyspace dangerous",
    summary="Exchange two databases", syntax="index1 index2", traits="in_one_shard", footprint=_swap_footprint,
    effect=_record_swapdb, growth=MOVES_KEYS, page_growth=REDIRECTS, links=Links(gives_links=lambda *_: None),
)  # fmt: skip
def swapdb(context: Context, argv: list[bytes]) -> Any:
    count = context.keyspace.limit
    first = parse.integer_in(argv[1], parse.INT_MIN, parse.INT_MAX, _FIRST_DB)
    second = parse.integer_in(argv[2], parse.INT_MIN, parse.INT_MAX, _SECOND_DB)
    if not (0 <= first < count and 0 <= second < count):
        raise CommandError(errors.DB_INDEX_OUT_OF_RANGE)
    context.keyspace.swap(first, second)
    context.select(context.database)
    return OK


# Scanning keys.


def _visible(context: Context, keys: list[bytes]) -> list[bytes]:
    """Filter out keys in slots that are hidden by a migration."""
    hidden = context.keyspace.hidden()
    return [key for key in keys if key_slot(key) not in hidden] if hidden else keys


@command(
    "KEYS", 2, "readonly", group="generic", since="1.0.0", acl="keyspace dangerous",
    summary="Get all keys that match a pattern, in order",
    complexity="O(N) where N is the number of keys with the pattern's literal prefix.",
    tips=("request_policy:all_shards", "nondeterministic_output_order"), syntax="pattern", traits="walks_keys",
)  # fmt: skip
def keys(context: Context, argv: list[bytes]) -> Any:
    prefix = glob.prefix(argv[1])
    found = context.db.keys_matching(prefix, key_scans.end_of(prefix), glob.matcher(argv[1]))
    if context.db.has_expired(context.now_ms):
        found = context.db.existing(found, context.now_ms)
    return _visible(context, found)


@command(
    "SCAN", -2, "readonly", group="generic", since="2.8.0", acl="keyspace",
    summary="Iterate over the keys of the selected database with a cursor",
    complexity="O(COUNT) per call, O(N) for a full scan; O(M) if a small number M of keys have the pattern's prefix.",
    tips=("nondeterministic_output", "request_policy:special"),
    syntax="cursor [MATCH pattern] [COUNT count] [TYPE type]^6.0.0", traits="walks_keys scans",
)  # fmt: skip
def scan(context: Context, argv: list[bytes]) -> Any:
    call = parse_scan(context, argv)
    keep = partial(_existing, context, wanted_type=call.type_name)
    if (cursors := context.key_cursors) is not None and cursors.handles(call.cursor):
        keys, has_more = key_scans.in_key_order(context.db, call, cursors.last_key(call.cursor))
        following = cursors.add(keys[-1]) if has_more else 0
        return [b"%d" % following, keep(list(filter(glob.matcher(call.pattern), keys)))]
    following, found = key_scans.in_slot_order(context.db, call, keep)
    return [b"%d" % following, found]


def _existing(context: Context, keys: list[bytes], wanted_type: bytes | None) -> list[bytes]:
    """Filter keys down to those that exist and, if `wanted_type` is given, have that type."""
    keys = _visible(context, keys)
    db, now_ms = context.db, context.now_ms
    if wanted_type is not None:
        db.look_up(keys)
        return [key for key in keys if (name := db.type_name(key, now_ms)) and name.lower() == wanted_type]
    return db.unexpired(keys, now_ms)


@command(
    "RANDOMKEY", 1, "readonly", group="generic", since="1.0.0", acl="keyspace",
    summary="Get a key at random", tips=("request_policy:all_shards", "nondeterministic_output"),
    traits="walks_keys picks no_lookup",
)  # fmt: skip
def randomkey(context: Context, argv: list[bytes]) -> Any:
    hidden = context.keyspace.hidden()
    for _ in range(RANDOM_KEY_TRIES):
        key = context.db.random_key(context.random)
        if key is None or (context.exists(key) and not (hidden and key_slot(key) in hidden)):
            return key
    return next(_visible_keys(context, hidden), None)


def _visible_keys(context: Context, hidden: frozenset[int]) -> Iterator[bytes]:
    """Iterate over some of the keys that clients can see, at least one if there is any. It passes over expired keys
    only if no other key has a deadline, and some may have none."""
    db = context.db
    if not hidden:
        yield from db.unexpired(
            [key for _, key in islice(db.by_deadline((context.now_ms + 1, b"")), 1)], context.now_ms
        )
        if db.deadlines.size == db.size and not db.field_deadlines.size:
            return
    for first, last in ranges_in(ALL_SLOTS & ~bits_of(ranges_of(hidden))):
        for _, keys in db.keys_between(first << CRC_BITS, last + 1 << CRC_BITS):
            yield from sorted(db.unexpired(keys, context.now_ms))
