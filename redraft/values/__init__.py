"""Redis's core data types and their on-disk encodings. The types of its modules are in `datatypes`.

Values know nothing about keys, TTLs, command arguments or replies. Each type is a module with one class that implements
`values.value.Value` and is registered in `values.codec`. Strings are plain `bytes`, or `bytearray` once modified in
place.

Start with `value`, which states what every type must guarantee. Then read `set`, a simple type, and `codec`.

Commands change a value in place. A flush encodes a frozen copy of it, so commands can continue meanwhile. A script's
changes are rolled back through a copy or, for a large collection, through `change_tracking`. To save memory
(docs/reference/memory.md), a small collection can be held as its encoded record (`packed`). A large value of any type
has a paged form (`values.paged`), of which only some pages need to be in memory.

| Type | Modules |
|---|---|
| String | `string`; `long_double` for INCRBYFLOAT, `subsequence` for LCS |
| List, set, hash, sorted set | `list`, `set`, `hash`, `sorted_set`; the last three share `members` and `scan_order` |
| Hash with field TTLs | `expiring_hash`, `field_times`, `hash_view` |
| Stream | `stream`, `stream_node`, `stream_groups`, `pending`, `stream_producers` |
| HyperLogLog, stored as a string | `hyperloglog`, `cardinality`, `bit_planes` |
| Positions, stored as a sorted set | `geohash`, `geo_polygon` |

Invariant: the same commands give the same result on every replica. No result depends on the order of a Python set, on a
node's own settings (`thresholds`), or on whether a value is packed or paged.
"""
