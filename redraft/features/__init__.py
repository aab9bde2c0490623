"""Everything that a node offers beyond replicating, serving and sharding keys. Each package is one feature.

A feature owns its state, commands and peer messages. Its `attach` module has the one function that connects it to a
node, through the core's events, scheduler tasks, request checks and query kinds. `assembly.node` calls these functions.
A handler finds its feature's state in `node.features`. The core and `sharding` never import a feature. `admin` and
`change_feed` only declare commands, so they have no `attach` module.

Start with `assembly.node`, which shows the order in which the features attach and which others each one is given.
`pubsub` is a small example of a complete feature. docs/design/extending.md says where new code goes.

| Package | Feature |
|---|---|
| `admin` | CONFIG, DEBUG and the other commands that involve several features |
| `monitoring` | INFO, metrics, health and the stages of slow requests |
| `standby` | Replication to another cluster or to Redis |
| `change_feed` | Reading the logs, for backups and for applications |
| `sentinel` | Discovery for Sentinel clients |
| `gateway` | Nodes that serve clients and hold no data |
| `users` | Replicated ACL users |
| `tracking` | Client-side caching |
| `search` | The FT commands |
| `pubsub` | Channels and keyspace events |
| `feeds` | The changes of every shard, delivered to any node |
"""
