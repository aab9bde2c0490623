"""Cluster metadata, the Raft group that replicates it, and placement decisions derived from it.

The metadata says which nodes are members, which nodes hold each shard, and which shard owns each slot. Start with
`table`, whose `ClusterMetadata` is one immutable version of it. Then read `changes` and `metadata_group`. The manual
pages are docs/reference/cluster.md and docs/reference/sharding.md.

A change takes these steps:

1. A node proposes it to the metadata group (`MetadataGroup.propose`).
2. Every node applies the committed change. `ClusterMetadata.after` derives the next version, or the change is rejected.
3. The leader of each affected group changes its Raft membership to match, one safe step at a time (`reconfiguration`).

| Topic | Modules |
|---|---|
| The replicated state | `table`, `records`, `changes`, `slot_moves`, `shared_settings`, `users` |
| Where replicas go | `replica_placement`, `plan`, `reconfiguration` |
| Which slots move, and where a shard splits | `even_slots`, `spreading`, `slot_groups`, `last_split` |
| The cluster view, for monitoring | `view_assembly` combines the nodes' `reports` into a `view` |
| Warnings and advice for operators | `advice`, `agreement`, `capacity`, `zones` |

Design:

* The metadata is the only authority on membership. For slots it is only a routing hint: each shard's own log decides
  which slots it owns (`keyspace.ownership`).
* Changes are idempotent, so a proposer that does not know the outcome can retry.
* The package only decides. `sharding.placement` and `sharding.migration` act on its plans.
* It does no I/O and has no access to user data or sessions. It and `shard` do not import each other.
"""
