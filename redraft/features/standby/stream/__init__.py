"""The outgoing stream: the effects of all shards in one order, for followers (docs/design/replication-protocol.md).

1. `recording` turns each entry that a replica applies into a record (`records`).
2. `effect_log` keeps the most recent records. No write waits for its files.
3. At the node that serves a follower, `reader` fetches the records of every shard. It takes no lock.
4. `merge` puts them into one order, and joins the parts of each cross-shard transaction.

A follower that is new, or whose records no replica has any more, first gets a `full_copy`.

Start with `source`, which is a node's part in these steps, and then read `merge` for the rules of the order. `standbys`
answers the requests of other clusters (`messages`). Redis replicas are served by `features.standby.psync`.
"""
