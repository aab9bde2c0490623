"""Discovery and failover for clients that are configured for Redis Sentinel (docs/reference/sentinel.md).

Every node answers as a Sentinel. It describes the cluster as one master with replicas, although any node could serve
any command. The master is the leader of the first available shard, so all nodes name the same one. Raft does the
failover. This package only tells the clients: it publishes events such as `+switch-master`, and closes the connections
of a node that can no longer serve, so that its clients look up the master again.

Start with `topology` for what clients are told, and then read `discovery`.

| Module | Job |
|---|---|
| `topology` | Derives the master, its replicas and the Sentinels from the node's view of the cluster |
| `discovery` | Answers lookups, publishes the changes of the topology, and disconnects clients |
| `commands` | The SENTINEL subcommands |
| `referral` | Lets a read-only cluster name the master of another cluster, which `features.standby` finds |
| `link` | Reads the input of a connection to `sentinel-port`, whose commands are in `features.admin.sentinel_port` |

`attach` creates the `discovery.SentinelDiscovery`, which runs as a scheduler task. It also sets
`node.announced_master`, through which a node reports itself as a replica while another is the master.

Nothing is published or closed until a client uses discovery at some node, or `sentinel-port` is set.
"""
