"""Seeded bugs in the value cache (see `sim.seeded_bugs.mutations`)."""

from __future__ import annotations

from sim.seeded_bugs.mutation import Mutation

DATABASE = "keyspace/database.py"


def _bug(name: str, description: str, change: tuple[str, str, str], *, aim: str = "", shards: int = 1) -> Mutation:
    profiles = f"cold light idle busy-values {aim}"
    return Mutation(name, description, (change,), only="resize_cache flush", shards=shards, profiles=profiles)


CACHE_MUTATIONS = (
    _bug("unload-dirty", "a changed value is unloaded before it is flushed",
         (DATABASE, "key in self.dirty\n            or key in self.dirty_strings", "key in self.dirty_strings")),
    _bug("unload-in-flight", "a value is unloaded while its flush is running",
         (DATABASE, "self.in_flight.includes(key)", "False")),
    _bug("unload-set-aside", "a speculation unloads a value that changed before it",
         (DATABASE, "self.set_aside.includes(key)", "False")),
    _bug("unload-imported", "a migrated value is unloaded before it is flushed",
         (DATABASE, "self.dirty_slots >> key_slot(key) & 1", "False"), aim="migrations frequent-migrations", shards=2),
    _bug("stale-packed-record", "a changed collection keeps the record that it was decoded from",
         ("keyspace/footprint.py", "= counted_bytes(value)\n        self.records.pop(key, None)",
          "= counted_bytes(value)")),
    _bug("stale-cold-deadline", "a flush copies a cold record with its old deadline",
         ("keyspace/flush.py", "codec.with_deadline(old, record[1])", "old")),
    _bug("stale-prefetched-record", "a prefetched record outlives the flush of a newer value",
         ("keyspace/keyspace.py", "self.cold_store.drop_outdated()", "pass")),
    _bug("failed-flush-forgets-keys", "the keys that a flush wrote before the disk filled are not written again",
         ("keyspace/flush.py", "self._taken.append(all_keys)", "pass"), aim="full-disks"),
    _bug("cache-misses-flush", "the cache keeps waiting for a flush that has completed",
         ("keyspace/cache/value_cache.py", "self._replacement.awaits_flush = False", "pass")),
)  # fmt: skip
