"""Hashes with field TTLs agree with a model through every value state, rollback, flush and reload."""

from __future__ import annotations

from copy import deepcopy
from random import Random

import pytest

from redraft.commands.context import Context
from redraft.commands.field_expiry import remove_expired_fields
from redraft.commands.hash_access import find_hash, writable_hash, writable_ttl_hash
from redraft.keyspace.cache.packing import pack
from redraft.keyspace.cache.replacement import unload
from redraft.keyspace.cache.value_cache import NO_LIMIT
from redraft.keyspace.expiry_index import NEVER_MS
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.record_writer import RecordWriter
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.values import change_tracking, field_times, hash_view
from redraft.values.thresholds import DEFAULT

KEYS = [b"a", b"b", b"c"]


class Image(RecordWriter):
    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}

    def put(self, key: bytes, value: bytes) -> None:
        self.records[key] = value

    def delete(self, key: bytes) -> None:
        self.records.pop(key, None)


class Run:
    """A keyspace, and a model that maps each key and field to its value and deadline."""

    def __init__(self, seed: int, fields: int) -> None:
        self.random, self.image = Random(seed), Image()
        self.fields = [b"f%d" % number for number in range(fields)]
        self.model: dict[bytes, dict[bytes, tuple[bytes, int | None]]] = {key: {} for key in KEYS}
        self.use(Keyspace(), 1)

    def use(self, keyspace: Keyspace, now_ms: int) -> None:
        keyspace.cold_store.source = self.image.records.get
        self.context = Context(keyspace)
        self.context.begin(now_ms, 0)

    def write(self) -> None:
        random, context, key = self.random, self.context, self.random.choice(KEYS)
        action, model = random.choice(["set", "update", "remove", "expire", "expire"]), self.model[key]
        value = (writable_ttl_hash if action == "expire" else writable_hash)(context, key, find_hash(context, key))
        for field in random.sample(self.fields, random.randint(1, len(self.fields))):
            content, deadline_ms = random.randbytes(2), model.get(field, (b"", None))[1]
            if action == "remove":
                assert value.remove_in_order(value.common([field])) == (model.pop(field, None) is not None)
                continue
            assert (value.set if action == "set" else value.update)(field, content, DEFAULT) == (field not in model)
            if action == "expire":
                value.set_deadlines([field], deadline_ms := context.now_ms + random.randint(1, 9))
            model[field] = content, None if action == "set" else deadline_ms
        if not value:
            context.delete(key)

    def pass_time(self) -> None:
        now_ms = self.context.now_ms = self.context.now_ms + self.random.randint(1, 6)
        for key, model in self.model.items():
            self.model[key] = {field: held for field, held in model.items() if (held[1] or NEVER_MS) > now_ms}

    def reap(self) -> None:
        remove_expired_fields(self.context, self.random.randint(1, 30))

    def pack(self) -> None:
        pack(self.context.db, self.random.choice(KEYS))

    def records(self) -> list[bytes]:
        return [self.context.db.record(key) for key in KEYS if key in self.context.db]

    def roll_back(self) -> None:
        model, before = deepcopy(self.model), (self.records(), self.context.db.expired_fields)
        undo_log = KeyspaceUndoLog(self.context.keyspace)
        for step in (self.write, self.reap, self.write):
            step()
        undo_log.undo()
        self.model = model
        assert (self.records(), self.context.db.expired_fields) == before

    def flush(self, *, writes: bool = True) -> None:
        keyspace, before = self.context.keyspace, self.records()
        flush = keyspace.begin_flush(self.image)
        if writes:
            self.write()
        assert flush.step(NO_LIMIT)
        keyspace.on_flushed()
        assert [record for _, record in sorted(self.image.records.items())] == before

    def unload(self) -> None:
        self.flush(writes=False)
        unload(self.context.db, self.random.choice(KEYS))

    def reload(self) -> None:
        self.flush(writes=False)
        meta, records = self.context.keyspace.meta(), sorted(self.image.records.items())
        self.use(Keyspace.load(meta, records, cache_bytes=self.random.choice([0, NO_LIMIT])), self.context.now_ms)

    def compare(self) -> None:
        context, key = self.context, self.random.choice(KEYS)
        context.keyspace.check()
        assert context.db.existing(KEYS, context.now_ms) == [key for key in KEYS if self.model[key]]
        model, index = self.model[key], context.db.field_deadlines
        next_ms = min([deadline_ms or NEVER_MS for _, deadline_ms in model.values()], default=NEVER_MS)
        assert context.now_ms < index.next_ms(key, context.now_ms) <= next_ms
        if (value := find_hash(context, key)) is None:
            assert not model
            return
        assert index.next_ms(key, context.now_ms) == next_ms
        deadlines = value.deadlines(self.fields)
        assert {field: (value.get(field), deadlines[field]) for field in value.common(self.fields)} == model
        pairs = sorted((field, content) for field, (content, _) in model.items())
        assert sorted(zip(value.members, value.values, strict=True)) == pairs
        assert sorted(value.pairs_at(range(len(value)))) == pairs
        assert sorted(value.scan_pairs(0, 1000)[0]) == pairs


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("fields", "steps"), [(2, 400), (12, 400), (200, 100)])
def test_random_operations_agree_with_a_model(fields: int, steps: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_tracking, "LARGE", 2)
    monkeypatch.setattr(field_times, "BLOCK_FIELDS", 4)
    monkeypatch.setattr(hash_view, "SPARSE_DIVISOR", 2)
    run = Run(fields, fields)
    for _ in range(steps):
        actions = [run.write, run.pass_time, run.reap, run.pack, run.roll_back, run.flush, run.unload, run.reload]
        run.random.choices(actions, [3, 3, 1, 1, 2, 1, 1, 1])[0]()
        run.compare()
