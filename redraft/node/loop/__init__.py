"""The event loop of a node, without its sockets: input, the tick, and periodic work.

Start with `tick`. The driver passes the clients' bytes to `client_input` and the peers' frames to `peer_input`. The
tick then proposes, persists, applies and sends. It runs only the tasks that are scheduled (`node.base.scheduler`), so a
feature that is not in use costs a request nothing.

| Phase | Queue | Examples |
|---|---|---|
| Before input | `timers`, `begin` | Timeouts, preempted clients, expiry, eviction |
| Raft tick, if due | `raft_tick`, `deferrable_tick` | Heartbeats, watermarks, migrations |
| Before proposing | `dispatch` | Woken sessions, shared batches, the coordinator |
| Propose, persist, apply | `groups`, `persisted`, `applied` | Only the Raft groups that have had input |
| Before sending | `collect`, `send` | Gathered replies, invalidations, request tracing |
| After sending | `background`, `end` | Flushes, the value cache, spilling keys, indexing |

A task may have a predicate that says whether it has work. It stays scheduled while that holds, and the simulator fails
if the predicate holds for a task that is not scheduled. What no event reports, such as free disk space, is measured by
a periodic task.

`ticker` and `timing` advance the Raft clocks. A Raft group is in one of three states:

* A *ticking* group gets every Raft tick.
* After one heartbeat without new entries it is *parked*. One heartbeat between two nodes then renews the leases of all
  such groups (`coalesced_heartbeats`).
* After two idle seconds it is *quiesced*, and has no lease (`quiescence`).

Periodic work that samples shards visits only `NodeState.ticking_since` its last run, and keeps its results for the
others. The remaining modules react to a lack of disk space or memory, to a hung disk and to a shutdown.

Design:

* A node whose disk hangs leaves the cluster. After `node-stall-timeout`, `node.loop.disk_stall` steps down and closes
  all links, so peers recover as from a crash. Every other wait inside a request is bounded by `node.base.wait_limit`.
* The node, not RocksDB, slows writes. A stalled RocksDB call holds the GIL, so its limits are disabled
  (`node.loop.disk_quota`). Compactions run only while their output fits. Without that room, an image is pruned file by
  file (`storage.reclaim`), which edits the manifest because rocksdict cannot delete a file. Deletions start no
  compaction, so `storage.space.garbage` estimates garbage from the live data.
"""
