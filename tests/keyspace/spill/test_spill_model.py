"""A keyspace whose keys spill behaves like one that has them all in memory."""

from itertools import islice

import pytest

from oracle.families import FAMILIES
from redraft.keyspace.expiry_index import NEVER_MS
from redraft.keyspace.keyspace import KeyIndexState
from redraft.keyspace.scan_index import POSITIONS
from redraft.keyspace.spill import indexing, merged_orders, residency
from redraft.keyspace.spill.spilled_database import SpilledDatabase
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.shard.shard import AppliedPoint, FlushPoint
from support.cache_model import Model, contents
from support.key_index import check_spilled
from support.shell import as_bytes
from support.tries import tries

STEPS = 700
"""The number of steps after the first key has spilled."""
MAX_STEPS_TO_SPILL = 20_000
"""The first spill takes about 400 steps, with a long tail, since a flush into a new image restarts the indexing."""


class SpillModel(Model):
    def __init__(self, seed):
        super().__init__(seed)
        self.keyspace.enable_slot_prefixes(is_empty=True)

    def step(self):
        weights = {
            super().step: 100, self.add_keys: 6, self.spill: 20, self.index: 15, self.warm_up: 2, self.expire: 4,
            self.delete_slots: 1, self.compare_orders: 6, self.fail_flush: 2,
        }  # fmt: skip
        self.random.choices(list(weights), list(weights.values()))[0]()

    def both(self, *words, number=0):
        argv = list(map(as_bytes, words))
        assert self.execute(self.keyspace, number, argv) == self.execute(self.reference, number, argv), argv
        self.cache.on_applied(self.keyspace, 1)

    def add_keys(self):
        """Many keys share a deadline, and some a slot."""
        random = self.random
        deadline_ms = self.now_ms + random.choice((30, 300, 3000))
        for _ in range(random.randrange(12)):
            key = f"{random.choice(('a:', 'b:', '{tag}'))}{random.randrange(40)}"
            self.both("SET", key, "v", *random.choice(((), ("PXAT", deadline_ms))))

    def spill(self):
        self.cache.trim()
        list(islice(residency.sweep(self.cache), self.random.choice((5, 1000))))

    def index(self):
        """A rolled-back deletion leaves its key toggled, but not dirty."""
        undo_log = KeyspaceUndoLog(self.keyspace)
        for key in [*islice(self.reference.database(0).all_keys(), 3)]:
            self.keyspace.database(0).delete(key)
        undo_log.undo()
        if self.keyspace.key_index_state is KeyIndexState.NONE and self.keyspace.cold_store.has_slots:
            self.keyspace.begin_key_index()
        for database in filter(indexing.has_old_keys, self.keyspace.parts()):
            indexing.index_old_keys(database)

    def warm_up(self):
        for database in self.keyspace.parts():
            if database.spilled:
                residency.warm_up(database, residency.keys_to_warm(database))
            if isinstance(database, SpilledDatabase):
                database.settle()

    def expire(self):
        self.both("REDRAFT", "REAP", self.random.choice((1, 3, 100)))

    def delete_slots(self):
        first, limit = self.random.randrange(16000), self.random.choice((1, 5))
        for _ in range(3):
            slots = ((first, 16383),)
            assert self.keyspace.delete_slots(slots, limit) == self.reference.delete_slots(slots, limit)
        self.cache.on_applied(self.keyspace, 1)

    def compare_orders(self):
        random, now_ms = self.random, self.now_ms
        found, expected = self.keyspace.database(0), self.reference.database(0)
        assert found.has_expired(now_ms) == expected.has_expired(now_ms)
        assert found.count_expired(now_ms) == expected.count_expired(now_ms)
        assert found.expires_between(now_ms - 40, now_ms) >= expected.expires_between(now_ms - 40, now_ms)
        assert found.first_deadline_ms() <= expected.first_deadline_ms()
        start = now_ms + random.randrange(-100, 300), random.choice((b"", b"b"))
        assert list(found.by_deadline(start)) == list(expected.by_deadline(start))
        assert list(found.due(now_ms + 200, start)) == list(expected.due(now_ms + 200, start))
        first, end = sorted(random.choices(range(POSITIONS), k=2))
        assert found.first_keys_between(first, end, 1000) == expected.first_keys_between(first, end, 1000)
        assert list(found.keys_from(b"a:2", after=True)) == list(expected.keys_from(b"a:2", after=True))
        assert found.count_by_slot() == expected.count_by_slot()
        assert self.scan(found) == sorted(expected.all_keys())
        assert all(key in expected for key in found.sample(random, 5))
        volatile = found.sample_volatile(random, 5)
        assert expected.volatile_among(volatile) == volatile
        assert bool(volatile) == bool(expected.deadlines.size)
        assert not expected.size or found.random_key(random) in expected
        for words in (("KEYS", "a*"), ("SCAN", 0, "MATCH", "b:*"), ("SCAN", 0, "COUNT", 1000, "TYPE", "string")):
            self.both(*words)

    def scan(self, database):
        keys, cursor = database.keys_by_position(0, 3)
        while cursor:
            more, cursor = database.keys_by_position(cursor, self.random.choice((1, 10)))
            keys += more
        return sorted(database.unexpired(keys, -NEVER_MS))

    def flush_steps(self):
        keyspace = self.keyspace
        is_new = self.random.random() < 0.03 and not keyspace.has_spilled_keys()
        if is_new:
            keyspace.rewrite_all()
        writer = self.image.new_image() if is_new else self.image.writer()
        expected, point = contents(self.reference), FlushPoint(AppliedPoint(), keyspace.meta(has_key_index=not is_new))
        flush = keyspace.begin_flush(writer, is_new_image=is_new)
        yield True
        while not flush.step(self.random.choice((1, 300, 3000))):
            yield True
        writer.finish(point)
        assert contents(self.load_image()) == expected
        yield True
        flush.retire(keyspace.lazy_free)
        keyspace.on_flushed()

    def fail_flush(self):
        """The ingestion of a failed flush may have taken effect."""
        list(self.flush)
        writer, point = self.image.writer(), FlushPoint(AppliedPoint(), self.keyspace.meta())
        flush = self.keyspace.begin_flush(writer)
        self.add_keys()
        if flush.step(self.random.choice((300, 1 << 30))) and self.random.random() < 0.5:
            writer.finish(point)
        flush.undo()

    def check(self):
        super().check()
        for database in self.keyspace.parts():
            check_spilled(self.image.records, database)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(len(FAMILIES))))
def test_spilling_changes_no_reply_and_loses_no_write(seed, monkeypatch):
    monkeypatch.setattr(merged_orders, "FIRST_PAGE", 1 + seed % 3)
    monkeypatch.setattr(indexing, "STEP_KEYS", 1)
    model = SpillModel(seed)
    for _ in range(MAX_STEPS_TO_SPILL):
        model.step()
        if model.cache.keys.spills:
            break
    assert model.cache.keys.spills

    for _ in range(STEPS):
        model.step()
    model.check()

    while model.keyspace.has_spilled_keys():
        model.warm_up()
    model.check()
    assert all(not database.footprint.spilled_value_bytes for database in model.keyspace.parts())
