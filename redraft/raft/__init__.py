"""Raft consensus: makes the members of a group agree on one log, as long as a majority of the voters can communicate.

Each shard is one group, and the cluster metadata is another. The package does not interpret the commands in the log. It
uses no sockets, files, threads or clocks, so the same state and input always give the same output.

Start with `member`, whose `RaftNode` is one member of one group, and then read `ready`. docs/design/raft.md explains
the algorithm as implemented here, and `tests/raft/scripts` has example runs with their output.

The caller, or *driver*, repeats these steps. In a node, that is `node.loop` and `node.ready.ready_loop`.

1. It passes input to the `RaftNode`: a peer's message (`step`), the passing of time (`tick`), a new entry (`propose`)
   or a read that needs confirmation (`read_index`). Only a leader accepts the last two.
2. It calls `RaftNode.ready`. The returned `Ready` lists what to persist, send and apply.
3. It does that work in the order that `ready` specifies. A leader's entries are sent in parallel with its own fsync.
   Votes and acknowledgements are sent only after the fsync.
4. It reports what is durable (`advance`) and what is applied (`applied_to`). An entry that is durable on a majority
   commits, and a later `Ready` returns it for applying.

| Topic | Modules |
|---|---|
| Terms, roles and elections | `member` |
| Replication | `leader`, its `progress` for each follower, and `follower` |
| The log | `log`, which reads stored entries through `LogStorage`; `storage.group_log` and `memory_log` provide them |
| Read indexes and leases | `rounds` at the leader, `promise` at the followers |
| Membership changes and majorities | `membership`, `quorum` |
| Recovery of a member that lost its state | `amnesia`; read it last |
| Data types | `messages`, `config`, `status`, `errors` |

Invariants:

* A vote is durable before it is sent or counted, so a term has at most one leader.
* A leader commits the entries of earlier terms only by committing one of its own.
* A member applies only entries that are committed and locally durable, once and in order.
* A configuration takes effect when its entry is appended, whether or not it is committed.
* A member that has replied to a leader refuses votes for an election timeout. The leader's lease relies on this. Only a
  leadership transfer overrides it, and the transfer ends the lease.
* A member that is known to have lost state does not vote until it has learned from its peers which log to require.

The package leaves three jobs to others: forwarding requests to the leader (`node.forwarding`), deciding when to compact
the log (`node.replica.flush`), and sending a snapshot's data (`server.transfer.snapshots`).
"""
