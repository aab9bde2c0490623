"""What a node needs once its cluster has several shards, or changes its members (docs/reference/sharding.md).

| Package | Job |
|---|---|
| `routing` | Takes a request to the shards that own its keys. Start here. |
| `transactions` | Makes a request for several shards atomic |
| `placement` | Moves members, replicas and leaders to match the cluster metadata, and decides on splits |
| `migration` | Moves slots between shards |
| `commands` | CLUSTER, and the REDRAFT subcommands that change the cluster |

`attach` connects these to a node. The core does not import them, and they import no feature.

Design:

* Metadata describes the desired state. A cluster change is one entry, and each group's leader reconciles towards it, so
  a new leader simply continues. A node is dropped only after the shard leaders report that it has left.
* Placement is the cure for cross-shard cost. Even a free coordinator would leave two commits. So a split follows a
  sample of the requests (`sharding.placement.auto_split`). Keys are not placed by prefix, because cluster clients
  compute slots themselves.
* Every log is self-contained. A split builds the new image from a checkpoint of the source where it can, but the keys
  are also written to the destination's log. An entry that only referred to the source's files could not be applied by a
  replica whose source has since changed, by a point-in-time restore, or by a repair. A node that holds both shards
  fills in the keys from its own memory.
"""
