"""Feature levels: a cluster uses only what the versions of all its nodes know.

A cluster is upgraded a node at a time, and meanwhile two versions execute one log. So what an older version would not
know (a command, another form of an entry, of a message between nodes or of a change of the config table) is given the
next level here, and is refused until the cluster is at that level. The cluster's level rises by itself, once each node
has announced a version that knows the level (`cluster.changes.Rise`), and never falls: from then on an older version is
not admitted, and one that is started again on its old directory stops and says why.

Level 1 is the first. Level 2 has introductions (`node.transport.handshake`). Level 3 has the sizes of a stream's nodes among
the replicated thresholds (`values.thresholds`). Level 4 has scripts and functions. Level 5 has evictions that are told
apart from deletions (`node.replica.eviction`), and waits that begin again in their old place (`node.replica.blocking`). Level 6 has
clusters of several shards. Level 7 has writes that are done once only (`keyspace.idempotency`). Level 8 has images whose
keys begin with their slots (`keyspace.image_keys`). Level 9 has shards that are not on every node (`cluster.replica_placement`).
Level 10 has slots that move from shard to shard (`cluster.slot_moves`). Level 11 has recoveries that put in order which
shard owns which slots (`node.migration.slot_recovery`), and shards that rest (`node.loop.quiescence`). Level 12 has RESTORE-ASKING, and large
values that move in portions (`node.migration.chunks`). A node that knows level 13 is told the members' incarnations when it
joins (`node.placement.membership`). Level 14 has checksums in the entries of each node's log (`storage.log_records`).
Level 15 has moves that bring keys in bulk, and do not send them to nodes that have them (`node.migration.payload_elision`). Level 16
has a first shard and a config group that rest, too (`node.loop.quiescence`). Level 17 adds a voter to an even number of them by
a joint configuration (`raft.membership`), and has merges and splits that do not depend on the table of the node that
was asked (`cluster.slot_moves`). Level 18 gives the databases of a shard that is split off the generations of its
source, so that their images can share files (`node.replica.flusher`), and has large log entries in files of their own
(`storage.sideloaded`).
"""

FIRST = 1
INTRODUCTIONS = 2
STREAM_NODES = 3
SCRIPTS = 4
EVICTIONS = 5
OLD_PLACES = 5
SHARDS = 6
RECEIPTS = 7
SLOTS_IN_IMAGES = 8
REPLICAS = 9
MOVES = 10
SETTLING = 11
RESTING = 11
ASKING = 12
PORTIONS = 12
INCARNATIONS = 13
LOG_CHECKSUMS = 14
BULKS = 15
ALL_RESTING = 16
WITNESSES = 17
FRESH_PLANS = 17
CHECKPOINTS = 18
SIDELOADING = 18
EVICTION_HOLD = 19
"""The config log can record that eviction was enabled after an upgrade (`node.replica.eviction_hold`)."""
USAGE_HISTORY = 19
"""Slot migrations log the LRU or LFU history of their keys (`node.migration.usage_transfer`)."""
NEWEST = 19
"""What this version knows."""
