"""Tells followers the deadlines that a migration has converted to its destination's clock.

They must come with the change of ownership: any later RENAME would carry a follower's old deadline to another key.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import compress

from redraft.commands.effect_buffer import FULL_COPY, TRANSLATION, EffectBuffer, record_value
from redraft.keyspace.bulk import estimated_bytes
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.keyspace import Keyspace
from redraft.slots import slots_of
from redraft.values import codec

MAX_KEYS, MAX_VALUE_BYTES = 20_000, 4 << 20
"""The limits for one step: the shard's keys with deadlines, and the moved hashes and receipts, which are sent whole."""


def record_deadlines(effects: EffectBuffer, keyspace: Keyspace, slots: frozenset[int]) -> None:
    """Record all deadlines in some slots, or else that followers need a full copy."""
    count = sum([each.deadlines.size + each.field_deadlines.size for each in keyspace.parts()])
    try:
        if count <= MAX_KEYS and _try_record(effects, keyspace, slots):
            return
    except ColdReadError as error:
        if not error.is_lost:
            raise
    effects.needs |= FULL_COPY


def _try_record(effects: EffectBuffer, keyspace: Keyspace, slots: frozenset[int]) -> bool:
    room_bytes, receipts = MAX_VALUE_BYTES, keyspace.idempotency_records
    for number, database in keyspace.databases.items():
        for key in _in_slots(database.deadlines, slots):
            effects.select(number).append((b"PEXPIREAT", key, b"%d" % database.deadlines[key]))
        for key in _in_slots(database.field_deadlines.firsts, slots):
            if (room_bytes := room_bytes - estimated_bytes(database, key)) < 0:
                return False
            record_value(effects, number, key, database.record(key), b"0", b"grestore")
    for key in _in_slots(receipts.deadlines, slots):
        if (room_bytes := room_bytes - estimated_bytes(receipts, key)) < 0:
            return False
        answer = codec.with_deadline(receipts.record(key), None)[1:]
        effects.select(0).append((b"REDRAFT", b"RECEIPT", key, b"%d" % receipts.deadlines[key], answer))
        effects.needs |= TRANSLATION
    return True


def _in_slots(keys: Iterable[bytes], slots: frozenset[int]) -> list[bytes]:
    listed = [*keys]
    return sorted(compress(listed, map(slots.__contains__, slots_of(listed))))
