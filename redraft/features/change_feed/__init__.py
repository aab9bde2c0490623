"""Lets clients read the Raft logs: for the change feed, and for backups (docs/reference/backup.md).

An application calls REDRAFT CHANGES for a shard's committed writes, in log order and with their log indexes. The client
keeps its own position, so it can continue at any node that has a replica of the shard. If that node has compacted the
entries away, the reply is `-GONE`, and the client must start from a full copy.

A backup uses REDRAFT RESERVE and CUT to get checkpoints of all shards at one instant. It then reads their files with
REDRAFT IMAGE and IMAGE-READ, and raw log entries with REDRAFT ENTRIES.

The feature has no state and no `attach` function: `assembly.node` imports `commands`, its only module. Start with the
function `changes` there. The cut itself is made by `sharding.transactions.cut`.

`features.feeds` is a different feature. It carries changes between nodes, for keyspace events and client-side caching.
"""
