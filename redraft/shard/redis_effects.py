"""Converts effects (`commands.effect_buffer`) for a Redis or Valkey replica, with the losses of an export."""

from __future__ import annotations

from redraft.commands.dump_contents import content_of
from redraft.commands.hash_arguments import MAX_DEADLINE_MS
from redraft.rdb import payload
from redraft.rdb.encode import encode
from redraft.rdb.formats import PLACEHOLDER_CONSUMER, VALKEY_9, Feature, Format
from redraft.shard.interceptors import pack_calls
from redraft.shard.source_effects import as_command, unpack_calls
from redraft.values import codec


def for_redis(commands: bytes, rdb_format: Format) -> bytes:
    """Convert effects with `Needs.TRANSLATION` for a server that reads a format. The caller checks the other needs."""
    return pack_calls([call for argv in unpack_calls(commands) for call in _converted(argv, rdb_format)])


def _converted(argv: list[bytes], rdb_format: Format) -> list[list[bytes]]:
    is_recent, calls = Feature.IDEMPOTENCY in rdb_format.features, [argv]
    match argv:
        case [b"REDRAFT", b"STORE", key, record, *_]:
            calls = [_restore_call(key, record, rdb_format) if record else [b"DEL", key]]
        case [b"REDRAFT", b"FUNCTIONS", _, code]:
            calls = [[b"FUNCTION", b"LOAD", b"REPLACE", code]]
        case [b"REDRAFT", b"UNLOAD", *names]:
            calls = [[b"FUNCTION", b"DELETE", name] for name in names]
        case [b"REDRAFT", b"TRIM", key, *ids]:
            calls = [as_command(argv) if is_recent else [b"XDEL", key, *ids]]
        case [b"REDRAFT", *_]:
            calls = []
        case [b"XCFGSET" | b"XIDMPRECORD", *_] if not is_recent:
            calls = []
        case [b"XNACK", key, group, _, _, _, *rest] if Feature.RELEASED_ENTRIES not in rdb_format.features:
            calls = [[b"XCLAIM", key, group, PLACEHOLDER_CONSUMER, b"0", *rest, b"TIME", b"0", b"JUSTID"]]
        case [b"HPEXPIREAT", key, time, b"IMPORTED", *fields]:
            calls = [[b"HPEXPIREAT", key, time if rdb_format == VALKEY_9 else b"%d" % MAX_DEADLINE_MS, *fields]]
    return calls


def _restore_call(key: bytes, record: bytes, rdb_format: Format) -> list[bytes]:
    value, deadline_ms = codec.decode(record)
    data = payload.seal(encode(content_of(value), rdb_format), rdb_format.version)
    return [b"RESTORE", key, b"%d" % (0 if deadline_ms is None else max(1, deadline_ms)), data, b"REPLACE", b"ABSTTL"]
