"""Replaces a source's RENAME and COPY effects whose keys are in different shards here.

Each becomes a write of its result, which is the value that some key had before the batch, changed by the batch's
effects so far. A small result is computed at this node. A large one is built in a hidden database of its new shard, in
portions, so that no step takes long. The values cannot change meanwhile unless the replication state does.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, count
from typing import NamedTuple, cast

from redraft.commands.context import Context
from redraft.commands.effect_calls import KEY_STEPS, RENAMES, Calls, is_move, keys_of_effect, with_key
from redraft.commands.replication import MAX_VALUE_BYTES, TOO_MUCH_TO_MOVE
from redraft.commands.staged_values import ADOPT, Found
from redraft.commands.store_record import STORE
from redraft.commands.table import CommandTable
from redraft.commands.type_registry import BY_NAME, BY_TAG, DATA_TYPES, DataType
from redraft.errors import CommandError
from redraft.shard.invocation import invoke
from redraft.shard.source_effects import as_command
from redraft.sharding.transactions.multikey.effects import spans_shards
from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.linked import Linked

_SCRATCH_KEY = b"value"


@dataclass
class _Lineage:
    """How to obtain a key's value at some point of the batch."""

    record: bytes = b""
    large: Found | None = None
    """One of these is its start, unless it did not exist."""
    effects: Calls = field(default_factory=list)

    def relocated(self) -> _Lineage:
        """The lineage after a COPY or a MOVE, which remove the value's links (`values.linked`)."""
        types: Iterable[DataType | None]
        if self.large is not None:
            types = [BY_NAME.get(self.large.type_name or b"")]
        else:
            types = [BY_TAG.get(codec.tag_of(self.record))] if self.record and not self.effects else DATA_TYPES
        unlinking = [each.unlink_effect(_SCRATCH_KEY) for each in types if each and each.unlink_effect]
        return replace(self, effects=[*self.effects, *unlinking])


class StagedValue(NamedTuple):
    """A value to be built in the hidden database before the batch."""

    origin: Found
    name: bytes
    effects: Calls
    """To be applied once it is whole."""


def renamed_keys(calls: Calls, owners: Sequence[int]) -> set[bytes]:
    """The keys, in any database, whose values may be renamed to another shard."""
    keys: set[bytes] = set()
    for argv in reversed(calls):
        if argv[0] in RENAMES and (argv[2] in keys or spans_shards(argv, owners)):
            keys.add(argv[1])
    return keys


class Renames:
    """Those of one batch."""

    def __init__(self, keys: set[bytes], found: Iterable[Found], table: CommandTable, scratch: Context) -> None:
        """`found` has the existing `renamed_keys`, and `scratch` an empty keyspace."""
        self._keys, self._table, self._scratch = keys, table, scratch
        self._databases = defaultdict[int, dict[bytes, _Lineage]](dict)
        for each in found:
            self._databases[each.database][each.key] = _Lineage(each.record, None if each.record else each)
        self._selected = self._moved_bytes = 0
        self._origins: set[Found] = set()
        self.staged: dict[bytes, StagedValue] = {}

    def replace(self, calls: Calls, owners: Sequence[int]) -> Calls:
        """Return effects that need one shard each, and fill `staged`. Raises CommandError with `TOO_MUCH_TO_MOVE`."""
        result = Calls()
        for argv in calls:
            result += self._result_of(argv) if spans_shards(argv, owners) else [argv]
            if self._moved_bytes > MAX_VALUE_BYTES:
                raise CommandError(TOO_MUCH_TO_MOVE)
            self._follow(argv)
        return result

    def _result_of(self, argv: list[bytes]) -> Calls:
        name, source, target = argv[:3]
        lineage = self._databases[self._selected].get(source, _Lineage())
        event = b"copy_to" if name == b"COPY" else b"rename_to"
        if lineage.large is not None:
            write = [*ADOPT, target, self._stage(lineage.large, lineage.effects, target), event]
        elif record := _placed_at(target, self._evaluate(lineage)):
            write, self._moved_bytes = [*STORE, target, record, b"0", b"g" + event], self._moved_bytes + len(record)
        else:
            return [[b"RENAME", source, source]]  # fails in the same way
        if name == b"COPY":
            return [[b"SELECT", argv[4]], write, [b"SELECT", b"%d" % self._selected]]
        return [[*STORE, source, b"", b"0", b"grename_from"], write]

    def _stage(self, origin: Found, effects: Calls, target: bytes) -> bytes:
        """Returns a name in the target's slot, so that a migration keeps the two together."""
        names, slot = chain([target], (b"%d" % each for each in count())), key_slot(target)
        name = next(each for each in names if key_slot(each) == slot and each not in self.staged)
        self.staged[name] = StagedValue(origin, name, [with_key(each, name) for each in effects])
        self._moved_bytes += origin.size_bytes if origin in self._origins else 0  # one copy always has to fit
        self._origins.add(origin)
        return name

    def _evaluate(self, lineage: _Lineage) -> bytes:
        """The record, which is empty if the key does not exist."""
        if lineage.effects:
            context, calls = self._scratch, [[*STORE, _SCRATCH_KEY, lineage.record, b"0"], *lineage.effects]
            with context.applying_effects():
                for argv in calls:
                    invoke(context, self._table.lookup_logged(call := as_command(with_key(argv, _SCRATCH_KEY))), call)
            lineage.record = context.db.record(_SCRATCH_KEY) if _SCRATCH_KEY in context.db else b""
            lineage.effects = []
            _empty(context)
        return lineage.record

    def _follow(self, argv: list[bytes]) -> None:
        databases, name = self._databases, argv[0]
        own = databases[self._selected]
        if name == b"SELECT":
            self._selected = int(argv[1])
        elif name in (b"FLUSHDB", b"FLUSHALL"):
            (own if name == b"FLUSHDB" else databases).clear()
        elif name == b"SWAPDB":
            first, second = int(argv[1]), int(argv[2])
            databases[first], databases[second] = databases[second], databases[first]
        elif self._keys.isdisjoint(keys := keys_of_effect(argv)) or argv[:2] == [b"REDRAFT", b"RECEIPT"]:
            return
        elif step := KEY_STEPS.get(name):
            for at in range(1, len(argv), step):
                own[argv[at]] = _Lineage(effects=[[b"SET", *argv[at : at + 2]]] if name == b"MSET" else [])
        elif name == b"RENAME":
            own[argv[2]] = own.pop(argv[1], _Lineage())
        elif name == b"COPY":
            databases[int(argv[4])][argv[2]] = own.get(argv[1], _Lineage()).relocated()
        elif is_move(argv):
            databases[int(argv[2])][argv[1]] = own.pop(argv[1], _Lineage()).relocated()
        elif argv[:2] == STORE:
            own[argv[2]] = _Lineage(argv[3])
        else:
            own.setdefault(keys[0], _Lineage()).effects.append(argv)


def _placed_at(key: bytes, record: bytes) -> bytes:
    """A record as RENAME and COPY store it under a key."""
    data_type = BY_TAG.get(codec.tag_of(record)) if record else None
    if data_type is None or not issubclass(data_type.value_class, Linked):
        return record
    value, deadline_ms = codec.decode(record)
    cast(Linked, value).place_at(key)
    return codec.encode(value, deadline_ms)


def _empty(context: Context) -> None:
    keyspace = context.keyspace
    keyspace.flush_all()
    keyspace.cache.changed.clear()
    while keyspace.lazy_free:
        keyspace.free_some(1 << 20)
    context.select(0)
