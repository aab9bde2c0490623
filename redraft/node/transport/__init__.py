"""The messages between nodes, without the sockets that carry them.

Two nodes open a link in each direction with a `handshake`. In each tick a node sends each peer at most one *frame*,
which has its messages for all shards. Start with `outbox`, which defines the frame and collects its messages. Most
features need only `queries`, which are typed questions and one-way messages. Messages arrive in order, and are lost if
their link breaks. `liveness` and `keepalive` tell a stalled peer from a dead one. `key_mismatch` has the messages
for a missing or wrong secret.

Design:

* A keepalive never extends a lease. A long command or fsync stalls Raft's heartbeats, so a separate process reports the
  stall (a thread could be blocked by the GIL). This only postpones elections and step-downs. A node reads all peer
  input before ticking Raft, so it does not mistake its own stall for its peers' silence. A process that is stopped by a
  signal or a debugger is not reported as stalled.
"""
