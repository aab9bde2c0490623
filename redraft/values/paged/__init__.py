"""The paged forms of large values, built from the trees of `values.btree`.

Each is a subclass of its plain type whose containers are trees. It gives the same results, keeps its members in the
same order, and encodes to the same record. So each replica converts values on its own schedule
(`keyspace.cache.paging`), and neither the log nor a digest shows which form a value has.

The object itself is the *header*. It stays in memory like a key, and is the key's record in the image (`header`).

Start with `list`, which is a single tree, and then read `header`. `set`, `hash` and `sorted_set` build on `members`.
`stream` keeps its entries in `stream_nodes`. `composite` serves the types of `datatypes`. For slot migrations,
`comparison` turns the difference between two snapshots of a value into `edits`.
"""
