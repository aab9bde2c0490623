"""Divides a source's effects (`commands.effect_buffer`) among this cluster's shards.

`owners` is always the shard index of each slot. Only a *rename* can need two shards: a RENAME, or a
`COPY source target DB n REPLACE`. It is replaced by its result, which is computed from the current values; they cannot
change meanwhile unless the replication state does.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from redraft.commands.context import Context
from redraft.commands.replication import MAX_VALUE_BYTES, TOO_MUCH_TO_MOVE
from redraft.commands.store_record import STORE
from redraft.commands.table import CommandTable
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.shard.interceptors import pack_calls
from redraft.shard.invocation import invoke
from redraft.shard.source_effects import as_command
from redraft.slots import key_slot, slots_of
from redraft.values import codec

Calls = list[list[bytes]]
_KEYLESS = frozenset({b"SELECT", b"FLUSHDB", b"FLUSHALL", b"SWAPDB"})
_KEY_STEPS = {b"MSET": 2, b"DEL": 1}
_RENAMES = frozenset({b"RENAME", b"COPY"})
_IGNORE_VALUES = _RENAMES | {b"DEL", b"MOVE"}
_IRREGULAR = _KEYLESS | {*_KEY_STEPS, *_RENAMES, b"XGROUP", b"REDRAFT"}
_WITH_KEY = frozenset({b"STORE", b"EXTEND", b"RECEIPT", b"TRIM"})


def _maybe_key(argv: list[bytes]) -> bytes | None:
    if argv[0] in _KEYLESS or (argv[0] == b"REDRAFT" and argv[1] not in _WITH_KEY):
        return None
    return argv[2 if argv[0] in (b"XGROUP", b"REDRAFT") else 1]


def keys_of_effect(argv: list[bytes]) -> list[bytes]:
    """The keys that an effect names."""
    if argv[0] in _KEY_STEPS:
        return argv[1 :: _KEY_STEPS[argv[0]]]
    if argv[0] in _RENAMES:
        return argv[1:3]
    return [] if (key := _maybe_key(argv)) is None else [key]


def _spans_shards(argv: list[bytes], owners: Sequence[int]) -> bool:
    return argv[0] in _RENAMES and owners[key_slot(argv[1])] != owners[key_slot(argv[2])]


def maybe_divide(calls: Calls, owners: Sequence[int], shards: Iterable[int]) -> list[bytes] | None:
    """The encoded effects for each shard; None if a rename spans two."""
    parts: dict[int, Calls] = {shard: [] for shard in shards}
    slots = iter(slots_of([argv[1] for argv in calls if argv[0] not in _IRREGULAR]))
    selection = [b"SELECT", b"0"]
    for argv in calls:
        if (name := argv[0]) not in _IRREGULAR:
            parts[owners[next(slots)]].append(argv)
        elif step := _KEY_STEPS.get(name):
            for slot, words in zip(slots_of(argv[1::step]), zip(*[iter(argv[1:])] * step, strict=True), strict=True):
                if (part := parts[owners[slot]]) and part[-1][0] == name:  # fewer calls apply faster
                    part[-1] += words
                else:
                    part.append([name, *words])
        elif _spans_shards(argv, owners):
            return None
        elif (key := _maybe_key(argv)) is not None:
            parts[owners[key_slot(key)]].append(argv)
        elif argv != selection:
            selection = argv if name == b"SELECT" else selection
            for part in parts.values():
                part.append(argv)
    return [*map(pack_calls, parts.values())]


def renamed_keys(calls: Calls, owners: Sequence[int]) -> set[bytes]:
    """The keys, in any database, whose values may be renamed to another shard."""
    keys: set[bytes] = set()
    for argv in reversed(calls):
        if argv[0] in _RENAMES and (argv[2] in keys or _spans_shards(argv, owners)):
            keys.add(argv[1])
    return keys


def without_renames(
    calls: Calls,
    owners: Sequence[int],
    records: Iterable[tuple[int, bytes, bytes]],
    table: CommandTable,
    context: Context,
) -> Calls:
    """Replace each rename that spans shards. `records` has the database, key and record of the existing `renamed_keys`,
    and `context` an empty keyspace. Raises CommandError with `TOO_MUCH_TO_MOVE`."""
    keys, keyspace, result, moved_bytes = renamed_keys(calls, owners), context.keyspace, Calls(), 0
    # Unless an effect changes one of the values, their records stand in for them as strings.
    is_opaque = all(argv[0] in _IGNORE_VALUES or keys.isdisjoint(keys_of_effect(argv)) for argv in calls)
    for number, name, record in records:
        value, deadline_ms = (record, None) if is_opaque else codec.decode(record)
        keyspace.ensure_database(number).put(name, value)
        keyspace.database(number).set_deadline(name, deadline_ms)
    with context.applying_effects():
        for argv in calls:
            if _spans_shards(argv, owners):
                result += (moves := _result_of_rename(context, argv, is_opaque))
                if (moved_bytes := moved_bytes + sum([len(word) for each in moves for word in each])) > MAX_VALUE_BYTES:
                    break
            else:
                result.append(argv)
            key, step = _maybe_key(argv), _KEY_STEPS.get(argv[0])
            if argv[0] == b"SELECT":
                keyspace.ensure_database(int(argv[1]))
                context.select(int(argv[1]))
            elif argv[0] in _KEYLESS or key in keys or (step and not keys.isdisjoint(argv[1::step])):
                invoke(context, table.lookup_logged(call := as_command(argv)), call)
    _empty(keyspace)
    context.select(0)
    if moved_bytes > MAX_VALUE_BYTES:
        raise CommandError(TOO_MUCH_TO_MOVE)
    return result


def _result_of_rename(context: Context, argv: list[bytes], is_opaque: bool) -> Calls:
    name, source, target = argv[:3]
    if source not in context.db:
        return [[b"RENAME", source, source]]  # fails in the same way
    record = context.db.record(source)[1 if is_opaque else 0 :]
    if name == b"COPY":
        return [
            [b"SELECT", argv[4]],
            [*STORE, target, record, b"0", b"gcopy_to"],
            [b"SELECT", b"%d" % context.database],
        ]
    return [[*STORE, source, b"", b"0", b"grename_from"], [*STORE, target, record, b"0", b"grename_to"]]


def _empty(keyspace: Keyspace) -> None:
    keyspace.flush_all()
    keyspace.cache.changed.clear()
    while keyspace.lazy_free:
        keyspace.free_some(1 << 20)
