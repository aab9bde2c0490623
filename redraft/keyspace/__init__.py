"""The memtable: a shard's live keys, their expiry deadlines, and the changes that have not been flushed yet.

The main classes are `Database` (one numbered database), `Keyspace` (all databases of a shard) and `Flush` (writes
changes to the image). The package does not depend on commands, files or clocks. Disk writes go through
`flush.RecordWriter`, which the storage package implements.
"""
