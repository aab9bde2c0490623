"""Sends the outgoing stream to Redis, Valkey and migration tools, in their protocol (docs/reference/migrating.md).

1. `handshake` keeps what the client announces with REPLCONF, which decides what it can be sent.
2. `replicas` answers its SYNC or PSYNC, with a continuation, a full copy or an error.
3. `link` sends the RDB file of a full copy, and then each batch of the stream as one MULTI. Start here.

Redis names its place in the stream by a replication id and a byte offset. `histories` maps these to positions, so that
a follower can continue at any node. `drain` finds the followers that have acknowledged every write before a cut.
"""
