"""CLUSTER, FAILOVER, and the REDRAFT subcommands that change members, replicas, leaders and slots.

`sharding.attach` imports these modules, which declares their commands. They keep no state. A command that changes the
cluster checks its arguments, and leaves the work to `sharding.placement` or `sharding.migration`. Start with `cluster`
for what clients see, or with `membership` for a change. See docs/reference/cluster.md and docs/reference/sharding.md
for their use.

| Module | Commands |
|---|---|
| `cluster` | The topology for Redis Cluster clients: CLUSTER SLOTS, SHARDS, NODES and others |
| `cluster_slots` | The local contents of slots: CLUSTER KEYSLOT, COUNTKEYSINSLOT, GETKEYSINSLOT and SLOT-STATS |
| `cluster_migration` | CLUSTER MIGRATION |
| `failover` | FAILOVER |
| `membership` | Members and leaders: REDRAFT JOIN, REMOVE, TRANSFER and others |
| `replicas` | Bootstrap and placement: REDRAFT FOUND, REPLICAS, REBALANCE and others |
| `moves` | Slot migrations: REDRAFT MOVE, SPLIT, MERGE and others |
| `prepared` | REDRAFT TRANSACTIONS |

A slot change is planned from the node's own metadata, which may be stale. `plans` therefore catches up with the
metadata before it replies with an error, or that there is nothing to do.
"""
