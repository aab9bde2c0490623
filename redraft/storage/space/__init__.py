"""Keeps RocksDB within the free space of its disk (docs/reference/disk.md).

A compaction writes its output before it deletes its input, so freeing space takes space. Start with `compactions`,
which allows a compaction only while its output is certain to fit. It gets the free space from `disk`, and the space
needed from `tables`.

`garbage` decides when an image is worth a pass of `storage.reclaim`, and `tombstones` finds the key ranges that are
worth a compaction of their own. `gradual_io` spreads out a compaction's disk work, so that the log's fsync does not
wait for it.
"""
