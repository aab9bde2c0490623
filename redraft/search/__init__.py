"""Search within one shard: indexes on hashes and JSON documents, and the queries and aggregations on them.

Only an index's definition is replicated (`keyspace.indexes`). Each replica derives the contents from its keys. No
result depends on the order in which it did so, or on how the keys are divided among shards.

`index`, and the modules that it needs, import large libraries. Other packages import them on first use.
"""
