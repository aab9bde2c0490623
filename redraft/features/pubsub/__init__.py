"""Pub/Sub and keyspace events (docs/reference/pubsub.md).

A client may subscribe at any node, and gets the messages that are published at every node. A message bypasses the log:
its node sends it to all peers, and each delivers it to its own subscribers. Delivery is therefore at most once. The
messages of one client arrive everywhere in the order in which it sent them. Start with `channels`.

| Module | Job |
|---|---|
| `commands` | SUBSCRIBE, PUBLISH, PUBSUB and their variants |
| `local_channels` | The subscriptions of one node, and delivery to them |
| `channels` | Extends that to the cluster: sends messages to the peers, and counts their subscribers |
| `order` | Keeps a client's messages in order when its scripts publish some of them at other nodes |
| `notifications` | Turns the keyspace events of `features.feeds` into messages |
| `scope` | Decides how much of the cluster a client's subscriber counts and keyspace events cover |

`attach` passes the messages that arrive from peers to `order`, and removes the subscriptions of a session when it
closes or is reset.
"""
