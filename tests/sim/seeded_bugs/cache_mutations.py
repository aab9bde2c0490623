"""Seeded bugs in the value cache (see `sim.seeded_bugs.mutations`)."""

from __future__ import annotations

from sim.seeded_bugs.mutation import Mutation

DATABASE = "keyspace/database.py"


def _bug(name: str, description: str, change: tuple[str, str, str], *, aim: str = "", shards: int = 1) -> Mutation:
    profiles = f"cold light idle busy-values {aim}"
    return Mutation(name, description, (change,), only="resize_cache flush", shards=shards, profiles=profiles)


def _spill_bug(name: str, description: str, change: tuple[str, str, str]) -> Mutation:
    return _bug(name, description, change, aim="spilled-keys")._replace(only="resize_cache flush kill")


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
    _spill_bug("deleted-key-returns", "a lookup finds the record of a key whose deletion is not flushed",
               ("keyspace/spill/stored_keys.py", "if key in index.changes.toggled or (", "if (")),
    _spill_bug("deleted-key-returns-in-flush", "a lookup finds the record of a key whose deletion is being flushed",
               ("keyspace/spill/stored_keys.py", "(index.frozen and index.is_toggled(key))", "False"))
    ._replace(only="resize_cache flush long_jobs", profiles="cold light busy spilled-keys"),
    _spill_bug("stale-spilled-lookup", "a remembered lookup outlives the flush of a change",
               ("keyspace/spill/spilled_database.py", "self.spill.keys.forget()", "pass")),
    _spill_bug("spilled-expiry-missed", "a key spills with a deadline below the bound of the others",
               ("keyspace/spill/residency.py", "min(deadlines, default=None)", "max(deadlines, default=None)")),
    _spill_bug("stale-deadline-row", "the row of a changed deadline stays in the key index",
               ("keyspace/spill/row_flush.py", "self._delete_deadlines(key, deadline_of(record))", "pass")),
    _spill_bug("spilled-key-counted-twice", "a write counts a spilled key as new",
               ("keyspace/spill/spilled_database.py", "self._bring_back(key)\n        Database.put(", "Database.put(")),
)  # fmt: skip
