"""Converts effects (`commands.effect_buffer`) for a Redis or Valkey replica, with the losses of an export."""

from __future__ import annotations

from collections.abc import Callable, Generator
from itertools import chain

from redraft.commands.dump_contents import content_of
from redraft.commands.hash_arguments import MAX_DEADLINE_MS
from redraft.commands.type_registry import CALLS_FOR_REDIS, DATA_TYPES, OWN_EFFECTS
from redraft.commands.unfinished import finished
from redraft.rdb import encode, payload
from redraft.rdb.formats import PLACEHOLDER_CONSUMER, VALKEY_9, Feature, Format
from redraft.resp.parser import unpack_calls
from redraft.shard.encoding_steps import STEP_BYTES, collected
from redraft.shard.interceptors import pack_calls
from redraft.shard.source_effects import as_command
from redraft.values import codec, slices
from redraft.values.sorted_set import decode_pairs


def for_redis(commands: bytes, rdb_format: Format) -> bytes:
    """Convert effects with `Needs.TRANSLATION` for a server that reads a format. The caller checks the other needs."""
    return finished(conversion(commands, rdb_format))


def conversion(
    commands: bytes,
    rdb_format: Format,
    *,
    short_back_lengths: bool = False,
    on_inexact: Callable[[str], None] = lambda _: None,
) -> Generator[None, None, bytes]:
    """`for_redis` in short steps. See `encode.encode` for `short_back_lengths`. `on_inexact` is called with the
    reason if only a full copy would give the server the same data."""
    effects = unpack_calls(commands)
    for data_type in DATA_TYPES:
        if data_type.order_for_redis is not None:
            effects = data_type.order_for_redis(effects, on_inexact)
    calls = []
    for argv in effects:
        match argv:
            case [b"REDRAFT", b"STORE", key, record, *_] if record:
                body = yield from _encoding(record, rdb_format, short_back_lengths=short_back_lengths)
                data = payload.seal(body, rdb_format.version)
                deadline_ms = codec.deadline_of(record)
                time = b"0" if deadline_ms is None else b"%d" % max(1, deadline_ms)
                calls.append([b"RESTORE", key, time, data, b"REPLACE", b"ABSTTL"])
            case _:
                calls += _converted(argv, rdb_format)
    return pack_calls(calls)


def _converted(argv: list[bytes], rdb_format: Format) -> list[list[bytes]]:
    is_recent = Feature.IDEMPOTENCY in rdb_format.features
    calls = [argv]
    match argv:
        case [b"REDRAFT", b"STORE", key, *_]:
            calls = [[b"DEL", key]]
        case [b"REDRAFT", b"FUNCTIONS", _, code]:
            calls = [[b"FUNCTION", b"LOAD", b"REPLACE", code]]
        case [b"REDRAFT", b"UNLOAD", *names]:
            calls = [[b"FUNCTION", b"DELETE", name] for name in names]
        case [b"REDRAFT", b"TRIM", key, *ids]:
            calls = [as_command(argv) if is_recent else [b"XDEL", key, *ids]]
        case [b"REDRAFT", name, *_] if name in OWN_EFFECTS:
            calls = OWN_EFFECTS[name](argv)
        case [name, *_] if name in CALLS_FOR_REDIS:
            calls = CALLS_FOR_REDIS[name](argv)
        case [b"REDRAFT", *_]:
            calls = []
        case [b"XCFGSET" | b"XIDMPRECORD", *_] if not is_recent:
            calls = []
        case [b"XNACK", key, group, _, _, _, *rest] if Feature.RELEASED_ENTRIES not in rdb_format.features:
            calls = [[b"XCLAIM", key, group, PLACEHOLDER_CONSUMER, b"0", *rest, b"TIME", b"0", b"JUSTID"]]
        case [b"HPEXPIREAT", key, time, b"IMPORTED", *fields]:
            calls = [[b"HPEXPIREAT", key, time if rdb_format == VALKEY_9 else b"%d" % MAX_DEADLINE_MS, *fields]]
        case [b"HPERSIST", key, *fields]:  # a Redis replica ignores it after the deadline, but accepts a later deadline
            calls = [[b"HPEXPIREAT", key, b"%d" % MAX_DEADLINE_MS, *fields], argv]
    return calls


def _encoding(record: bytes, rdb_format: Format, *, short_back_lengths: bool) -> Generator[None, None, bytes]:
    """A large list, set, hash or sorted set is converted slice by slice, without building the value."""
    tag = record[0] & codec.TYPE_MASK
    body = memoryview(codec.with_deadline(record, None))[1:]
    if len(record) <= STEP_BYTES or tag not in (codec.TAG_LIST, codec.TAG_SET, codec.TAG_HASH, codec.TAG_ZSET):
        return encode.encode(content_of(codec.decode(record)[0]), rdb_format, short_back_lengths=short_back_lengths)
    count = slices.count_members(body)
    rows = 2 if tag == codec.TAG_HASH else 1
    strings = chain.from_iterable(slices.decode_slices(body, slices.decode_strings, rows))
    if tag == codec.TAG_LIST:
        nodes = yield from collected(encode.list_nodes(strings))
        return b"".join(encode.quicklist(len(nodes), nodes))
    if tag == codec.TAG_ZSET:
        pieces = encode.sorted_set_pieces(count, chain.from_iterable(slices.decode_slices(body, decode_pairs)))
    elif tag == codec.TAG_HASH:
        pieces = encode.hash_pieces(count, zip(strings, strings, strict=True))
    else:
        pieces = encode.set_pieces(count, strings)
    return b"".join((yield from collected(pieces)))
