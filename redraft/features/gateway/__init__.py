"""Gateways: nodes that serve clients but hold no replica and no vote (docs/reference/gateway.md).

An application connects to a gateway as to a single Redis, and keeps that connection when a member fails. The gateway
runs the same core as a member, and sends commands to the shards' leaders through `node.forwarding`. This package has
what a node needs in addition when it is not a member. Start with `links` and `metadata_feed`.

1. A starting gateway asks an address in its option `gateway` for a `description` of the cluster. `assembly.gateway`
   builds the node from it, with a `storage` that writes nothing to disk.
2. The gateway dials every member. Each connection carries frames in both directions (`links`).
3. Every member sends it the committed metadata log (`metadata_feed`), from which it learns the members, the owners of
   the slots, the users and the shared settings.
4. Gateways have no links to each other, so members pass on their Pub/Sub messages (`message_relay`).

A gateway sees no elections. Each shard's leader announces itself to it (`sharding.placement.reconciler`).

`attach` builds the components of steps 2 to 4 (`gateways`), on members and gateways alike. It reports their links to
the core as peer links. The process around a gateway's node is `server.gateway_app`.

A gateway that has the addresses of a source and of its standby uses whichever cluster is the primary:

| Module | Job |
|---|---|
| `seeds` | Keeps what each address has answered, and decides when to ask it again |
| `known_clusters` | Decides which of the clusters is the primary |
| `write_hold` | Holds clients' writes during a switchover |
| `client_transfer` | Carries sessions to the node that the gateway builds for the other cluster |

A gateway is in no Raft group and not in the cluster metadata. Its id is random for each process. A member knows it only
while it is connected, and then discards its state on `NodeState.gateway_left`.
"""
