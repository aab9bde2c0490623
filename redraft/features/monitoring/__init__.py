"""Reports on a node and its cluster: INFO, metrics, readiness and the web page's data (docs/reference/monitoring.md).

The core does the counting (`node.stats`). This package reads those counters and the node's state when somebody asks,
and formats them. For a report on the cluster, the node that was asked queries its peers. Each peer reads only its own
state, so such a report needs no leader and wakes no quiesced shard.

Start with `commands.info` for the figures of one node, or with `cluster_view` for those of the cluster.

| Module | Job |
|---|---|
| `commands` | INFO, MEMORY, SLOWLOG, LATENCY, HOTKEYS, and REDRAFT STATUS and similar subcommands |
| `redis_sections`, `info_sections` | The INFO sections that Redis has, and the others |
| `cluster_info` | Makes INFO at a gateway describe the cluster |
| `usage` | Samples the keys and the traffic, and lists the clients, for the web page |
| `everyone` | Sends a query to all members and gateways |
| `info_merge` | Combines the INFO fields of the processes behind a shared port |
| `metrics` | The Prometheus metrics (docs/reference/metrics.md) |
| `readiness` | Whether the node should receive clients, for `/readyz` |
| `cluster_view` | Gathers a report from every reachable node |
| `history`, `cluster_activity` | Sample a node's statistics, and gather all nodes' samples for the web page's charts |
| `latency` | Finds out what timed requests are waiting for |
| `raft_summary`, `members`, `value_cache`, `memory_fields` | Figures that several reports share |

Importing `attach` declares the commands. Its function starts the observer of `latency`, and lets the node answer its
peers' queries for reports. The server creates `history.History` and `cluster_activity.ClusterActivity`, and
`server.web` serves the metrics, the readiness and the page over HTTP.
"""
