"""Offline recovery, repair and restore of a data directory (docs/reference/recovery.md, docs/reference/backup.md).

| Command | Situation | Module |
|---|---|---|
| `redraft recover` | The majority is lost for good | `force_new_cluster`; `merge_survivors` for several survivors |
| `redraft restore` | A backup is to become a new cluster | `restore` |
| `redraft repair` | The only copy of the data is corrupt | `repair`; `repair_member` for a node of a larger cluster |

Start with `force_new_cluster`. It appends log entries that remove all other members, so the node is its own majority.
The node also gets a new cluster id, so the old members cannot connect. A restore or a merge first builds a directory
like a survivor's, and then recovers it in the same way.

A repair builds a new directory from what is readable, and never writes to the old one. `repair_shard` rebuilds each
shard from its image (`repair_image`) and its log (`repair_log`).

In all three cases, `transactions` decides the cross-shard transactions that the logs leave in doubt.
"""
