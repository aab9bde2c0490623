"""DUMP and RESTORE, which use Redis's serialization format (Redis: cluster.c).

A RESTORE payload is logged unchanged. Every replica decodes it, and all accept or reject it alike.

Each replica applies IDLETIME or FREQ to its own access records, according to its eviction policy.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.command import Basis, Growth, RefusedWriteError
from redraft.commands.context import Context
from redraft.commands.dump_contents import content_of, value_of
from redraft.commands.effect_rules import Effect
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.commands.links import Links
from redraft.commands.table import command
from redraft.commands.type_registry import BY_NAME, DATA_TYPES
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
from redraft.keyspace.sizes import plain_bytes
from redraft.levels import ASKING, NEWER_RDB, REDIS_8
from redraft.rdb import module_values, payload
from redraft.rdb.contents import has_expired
from redraft.rdb.errors import FooterError, PayloadError, UnsupportedTypeError
from redraft.rdb.expansion import expanded_bytes
from redraft.rdb.skipping import without_key_metadata
from redraft.resp.budget import TOO_LARGE
from redraft.resp.reply import OK
from redraft.values.composite import Composite
from redraft.values.linked import Linked
from redraft.values.paged.string import AnyString

WRONG_SEAL = "ERR DUMP payload version or checksum are wrong"
_INVALID_TTL = "ERR Invalid TTL value, must be >= 0"
_INVALID_IDLETIME = "ERR Invalid IDLETIME value, must be >= 0"
_INVALID_FREQ = "ERR Invalid FREQ value, must be >= 0 and <= 255"
FREQ_MAX = 255
COLLECTION_OVERHEAD = 4
"""A collection typically takes this many times the bytes of its payload in memory."""


@command(
    "DUMP", 2, "readonly", group="generic", since="2.6.0", summary="Serialize a value in Redis's format",
    complexity="O(N) where N is the number of members of a collection, or the bytes of a string.",
    keys=(1, 1, 1), access="RO access", acl="keyspace", tips=("nondeterministic_output",), syntax="key",
)  # fmt: skip
def dump(context: Context, argv: list[bytes]) -> Any:
    value = context.get(argv[1])
    if value is None:
        return None
    size = len(value) if isinstance(value, AnyString) else plain_bytes(value) // COLLECTION_OVERHEAD
    if isinstance(value, Composite):
        size = max(size, value.min_dump_bytes())
    if context.replies.exceeds_limit(size):
        raise CommandError(TOO_LARGE)
    content = content_of(value, context.now_ms)
    return None if has_expired(content) else payload.dump(content)


def _linked_keys(context: Context, argv: list[bytes]) -> list[bytes]:
    with suppress(IndexError, PayloadError):
        module_type = module_values.maybe_type_of(without_key_metadata(argv[3]))
        if module_type and issubclass(BY_NAME[module_type.name.encode()].value_class, Linked):
            return argv[1:2]
    return []


_restores = partial(
    command, arity=-4,
    complexity="O(N) where N is the number of members of a collection, O(N*log(N)) for a sorted set.",
    keys=(1, 1, 1), access="OW update", acl="keyspace dangerous",
    syntax="key ttl serialized-value [REPLACE]^3.0.0 [ABSTTL]^5.0.0 [IDLETIME seconds]^5.0.0 [FREQ frequency]^5.0.0",
    events="g restore|del", traits="no_touch", links=Links(gives_links=_linked_keys),
)  # fmt: skip


_OPTIONS = Grammar(
    Option(b"replace absttl"),
    Option(b"idletime", bounded(0, _INVALID_IDLETIME, invalid=errors.NOT_AN_INTEGER), excludes=b"freq"),
    Option(b"freq", bounded(0, _INVALID_FREQ, high=FREQ_MAX, invalid=errors.NOT_AN_INTEGER), excludes=b"idletime"),
)


def require_seal(data: bytes) -> None:
    """Raise RefusedWriteError unless a payload has a valid version and checksum."""
    try:
        payload.unseal(data)
    except FooterError:
        raise RefusedWriteError(WRONG_SEAL) from None


def _estimate_restore(context: Context, argv: list[bytes]) -> int:
    """What decompressing the payload adds, unless its type has an estimate of its own."""
    expanded = expanded_bytes(argv[3])
    with suppress(IndexError, PayloadError):
        body = without_key_metadata(argv[3])
        if module_type := module_values.maybe_type_of(body):
            estimate = BY_NAME[module_type.name.encode()].restored_bytes(body, expanded + len(argv[3]))
            return expanded if estimate is None else estimate
    return expanded


@_restores(
    "RESTORE", flags="write denyoom", group="generic", since="2.6.0",
    summary="Create a key from a DUMP payload",
    effect=Effect.FINAL_STATE, growth=Growth(Basis.TARGET, _estimate_restore), traits="no_touch carries_payload",
)  # fmt: skip
@_restores(
    "RESTORE-ASKING", flags="write denyoom asking", group="server", since="3.0.0", level=ASKING,
    summary="The form of RESTORE that MIGRATE sends in Redis Cluster",
    effect=Effect.FINAL_STATE, growth=Growth(Basis.TARGET, _estimate_restore),
)  # fmt: skip
def restore(context: Context, argv: list[bytes]) -> Any:
    key = argv[1]
    options = _OPTIONS.parse(argv, 4)
    if b"replace" not in options and context.exists(key):
        raise CommandError(errors.BUSY_KEY)
    deadline_ms = parse.integer(argv[2])
    if deadline_ms < 0:
        raise CommandError(_INVALID_TTL)
    newer_types = [data_type.rdb_type.name for data_type in DATA_TYPES if data_type.level > context.level]
    load = partial(payload.load, refused_types=newer_types, is_legacy=context.level < NEWER_RDB)
    try:
        content = load(argv[3]) if context.level >= REDIS_8 else payload.load_redis_7_0(argv[3])
        value = value_of(content, context.keyspace.thresholds)
    except FooterError:
        raise CommandError(WRONG_SEAL) from None
    except UnsupportedTypeError as error:
        raise CommandError(f"{errors.BAD_DATA}: the type {error} is not supported") from None
    except PayloadError:
        raise CommandError(errors.BAD_DATA) from None
    if deadline_ms and b"absttl" not in options:
        deadline_ms += context.now_ms
    context.delete(key)
    # A deadline that overflows 64 bits counts as past, because it wraps round in Redis.
    if deadline_ms and not context.now_ms < deadline_ms <= INT64_MAX:
        return OK
    if isinstance(value, Linked):
        value.place_at(key, may_keep_links=True)
    context.db.put(key, value, keeps_deadline=False)
    context.accesses.note_restored(context, key, options.get(b"idletime"), options.get(b"freq"))
    if deadline_ms:
        context.db.set_deadline(key, deadline_ms)
    return OK
