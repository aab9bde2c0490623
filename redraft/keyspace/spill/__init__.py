"""Spilled keys: keys that are only in the image, so that a database can have more of them than fit in memory.

A database's dicts are then a cache of its keys, as they already are of its values (`keyspace.cache`). Like the value
cache, this is local to a replica and affects no reply or digest. A small node uses none of it.

1. **Indexing.** Once a node is large, its flushes also maintain the image's *key index*: rows that order the keys by
   name, by scan position and by deadline (`rows`, `row_flush`). The existing keys get their rows in the background
   (`indexing`). The meta record has each database's counts (`keyspace.stored_index`).
2. **Spilling.** When memory is short, flushed keys with cold values leave the dicts (`residency`). The database becomes
   a `SpilledDatabase`, so that the methods of any other pay nothing for this.
3. **Lookups.** A key that is not in memory is looked up by its record (`stored_keys`). A write first brings it back.
   Scans and expiry merge the rows with the keys in memory.
4. **Restart.** All keys of an indexed image start spilled. If they fit, they return in the background (`residency`).

*Pinned* keys never spill, and a restart loads them: those with paged values or field TTLs, and those in a catalog.

Invariants (`tests/support/key_index.py`):

* A key is spilled if the image has its record, it is not in memory, and it was not deleted since (`StoredIndex`).
* The image has the current value and deadline of every spilled key, and exactly one row of each order for it.
* A database's size, deadline count and per-slot counts include its spilled keys.

Start with `spilled_database`. `node.loop.key_spill` schedules the background work.
"""
