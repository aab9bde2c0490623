"""One replica of one shard: turns commands into Raft log entries, and applies committed entries to a keyspace.

The package does no I/O and has no sessions. The caller supplies the log and the image, and delivers the replies.
`node.replica` decides when a command may run. docs/architecture.md follows a SET through both.

Start with `shard`, whose `Shard` holds the Raft member and the keyspace. Then read `batch`, `entry` and `executor`.

A write takes these steps:

1. At the leader, `Shard.add_write` adds it to the open `Batch`, which collects the commands of many clients.
2. `Shard.propose` encodes the batch as one log entry, with a timestamp and a random seed, and passes it to Raft.
3. Once the entry is committed, `Shard.apply_committed` has the `Executor` run it. The leader runs the batch that it
   still holds. A follower or a restarting node decodes the entry, and reaches the same state.
4. The leader returns an `Outcome` with the replies, which the node gives to the clients.

A read needs no entry, and runs directly (`Shard.read`). A read that is pipelined behind a write instead joins the
batch, and runs in its position without being logged.

A script runs only at the leader, before its batch is proposed. The leader records the script's writes, its *effects*,
and rolls them back. The entry holds the effects, so no other replica runs the script. This is called *speculation*.

| Topic | Modules |
|---|---|
| Batches and entries | `batch`, `mixed`, `entry` |
| Execution | `executor`, `invocation`, `interceptors`; `cold_keys` predicts which values must be read from disk |
| Scripts | `speculation`, `script_context`, `speculation_meter`, `effects` |
| Time | `state_clock` for the timestamps of entries, `read_clock` for expiry in reads |
| Replies that survive a leader (docs/design/exactly-once.md) | `plan_builder`, `reply_plans`, `reply_recording` |
| Cross-shard transactions (docs/design/commit-protocol.md) | `transaction_entries`, `trial` |
| Live copies (docs/design/replication-protocol.md) | `source_effects`, `redis_effects`, `encoding_steps` |
| Changed keys | `event_emitter`, `key_recorder`, `watch_record` |
| Statistics | `error_counts`, `hot_keys`, `slot_figures` |

Invariants:

* The state depends only on the log. A write gets its time and randomness from its entry. The entry's format version
  selects the semantics of its commands, so an old entry replays with its original results.
* The *replicated time*, the timestamp of the last applied entry, never decreases. Keys expire by it, so a change of
  leader cannot make an expired key reappear.
* Each batch gets exactly one outcome: executed, not executed, or unknown.
* A handler's error that is the same on every replica becomes a reply. One that depends on the machine stops the node.
* A flush writes the keyspace exactly as of one log index (`Shard.begin_flush`), while later entries are applied.
"""
