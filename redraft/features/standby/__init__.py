"""Live copies of a cluster: standbys (docs/reference/standby.md) and Redis replicas (docs/reference/migrating.md).

A *follower* is a standby or a Redis replica, and its *source* is the cluster that it copies. This package has both
sides. Copying is asynchronous: no write waits for a follower. docs/design/replication-protocol.md has the design.

1. Each replica of the source records the *effects* of the entries that it applies, such as the member that SPOP chose.
2. The node that serves a follower fetches the effects of all shards, and merges them into one stream of batches. Each
   batch has a *position*, from which any node can continue. A follower without a usable position gets a full copy.
3. A Redis replica receives each batch as one MULTI. A standby commits each batch together with its position, so the
   batch applies exactly once.

The cluster's role and position are in its `ReplicationState`, of which every shard with slots has a copy. `register`
changes it by compare-and-set, in one transaction on all these shards. Every write is thus ordered either before or
after a change of role. `status` is a node's possibly outdated copy, for reports and early refusals.

Start with `service`, which builds the components. Then read `stream` for a source, or `follower` for a standby.

| Module | Job |
|---|---|
| `stream` | Records, fetches and merges the effects, and answers standbys |
| `checkpoints` | The checkpoints from which a full copy is read |
| `psync` | Sends the stream in Redis's replication protocol |
| `follower` | Applies another cluster's stream, and changes roles |
| `commands`, `psync_commands` | REDRAFT STANDBY and STREAM; SYNC, PSYNC, REPLCONF and REDRAFT EXPORT |
| `renames` | Replaces a source's RENAME or COPY whose keys are in different shards of the standby |
| `users` | Copies the source's users to the standby |
| `drain_deadline` | The timeout of a wait until a follower has every write |
| `info`, `stopped` | Report the role, the lag and the followers |

`attach` has the service watch the replication state of every replica. While the cluster is not the primary, the service
installs a request check that refuses writes. Nothing is recorded until a follower connects or an operator asks for it.
"""
