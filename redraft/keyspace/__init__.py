"""The memtable: a shard's live keys, their expiry deadlines, and the changes that have not been flushed yet.

The main classes are `Database` (one numbered database), `Keyspace` (all databases of a shard) and `Flush` (writes
changes to the image). The package does not depend on commands, files or clocks. Disk writes go through
`RecordWriter`, which the storage package implements.

Design:

* There is no fork and no append-only file. The Raft log is the only log. During a flush, a write first saves the key's
  old value. That hook is separate from the keyspace's observers because it is active under most loads and handles whole
  runs of keys.
* Keys are partitioned into dicts by hash, not by slot. Slots would cost a CRC per access, and one hash tag could grow a
  single dict until resizing stalls the node. A slot index gives SCAN a stateless cursor, and a lazily sorted index
  makes a prefix search proportional to its result.
* An image is ordered by database generation and slot. FLUSHDB and SWAPDB touch no key, and a slot range is a key range.
* The dicts need not hold everything. `cache` leaves values in the image, and `spill` whole keys. Code outside this
  package therefore uses only the methods of `Database`.
"""
