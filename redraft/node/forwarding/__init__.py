"""Serves the commands for a shard that another node leads, and recovers them when that leader is lost.

At the client's node, start with `follower_dispatch`. It sends a read to `read_index`, which asks the leader for its
commit index and then reads the local replica. It gives a write to the `forwarder`, often through the `request_batcher`,
which combines the calls of several clients. At the leader, `request_handler` runs the request in a proxy session.

The client's node learns that a leader is lost from a closed link (`Forwarder.on_lost`) or from Raft, when an election
begins or another leader announces itself (`Forwarder.on_leader_lost`). A write is then in one of these states;
docs/design/request-paths.md lists the calls, and docs/design/exactly-once.md has the protocol.

* Not sent yet: the `forwarder` holds it until there is a new leader.
* At a former leader that is alive, and in no log: that node refuses it (`request_handler`) or returns it (`retry`), and
  it is sent again.
* Sent without an answer: the client's node asks the new leader for the outcome (`node.peers.outcome_inquiries`). Every
  replica has recorded the replies of the entries that it applied (`shard.reply_recording`). So the client gets the
  recorded reply, or the write is sent again because it never ran.
* If no leader answers in time, the client gets `-UNKNOWN`. A write that was certainly not executed gets `-CLUSTERDOWN`.

Design:

* A shared request never waits for one client. The leader returns its calls instead, also if replies are large, and
  their sender forwards them one by one. That costs each client a round trip, so the sender then shares no reads or
  scripts for a while (`node.forwarding.shared_calls`).
* Forwarded requests name their shard and its epoch, and frames carry the metadata version. A leader can thus detect
  outdated routing. A request or snapshot for an unknown shard is refused; Raft messages are dropped and resent.
"""
