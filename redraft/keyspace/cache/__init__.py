"""The value cache: which values a node holds in memory, and in which form.

| State | Held as | When |
|---|---|---|
| live | a Python object | a string, a collection, or a small one in recent use |
| packed | its image record (`values.packed`) | any other small collection |
| cold | a marker (`keyspace.cold`) | flushed, and least recently used while the node is over `value-cache-size` |
| paged | a header, with pages in any of these states (`values.btree`) | above `paged-value-size` |

A key with a cold value may leave memory too (`keyspace.spill`). The state is local to a replica and never affects a
reply or a digest. A lookup makes a value live, and it stays the same object until the command ends: only
`ValueCache.trim` packs and unloads.

Design:

* The value cache is invisible. A value is live, packed or cold (docs/reference/memory.md) (`keyspace.cache`),
  independently on each replica. Only a flushed value goes cold, and only between commands. `Database.get` makes a value
  live; code that needs just a key's existence, type, size or record uses the methods that leave the cache alone.
"""
