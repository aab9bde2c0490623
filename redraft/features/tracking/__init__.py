"""Client-side caching: tells a client when a key that it has read changes (docs/reference/client-side-caching.md).

All tracking state is at the client's node, whichever node executes the reads. While that node has tracking clients, it
follows the changed keys of every shard through `features.feeds`. Start with `service`, which builds the components, and
then read `gate` and `invalidator`.

1. Before routing, the `gate` divides a tracking client's commands into `groups`, and notes the keys that each reads.
2. When a group's replies are queued, its keys enter the `table` of which clients may have cached which keys.
3. The feed reports a changed key. The `invalidator` finds its clients, and sends each an invalidation (`messages`).
   The invalidation of a key that is still being read waits for the reply to that read.

Invariant: after a reply that a client may cache, each change of its key is followed by an invalidation. Where a change
may have been missed, the client gets an invalidation for all keys concerned or is disconnected.

| Module | Job |
|---|---|
| `commands`, `client` | The CLIENT subcommands, and the state of a tracking connection |
| `freshness` | Detects shards whose changes do not reach this node in time |
| `reply_barrier`, `write_waits` | Send a write's reply after its invalidations at this node and its sibling processes |
| `own_writes` | Recognizes a client's own changes, as NOLOOP requires |
| `recent_changes` | Remembers the keys that change while scripts are in flight |
| `redirects` | Delivers invalidations to another connection (REDIRECT), which may be at another node |
| `slot_sweep` | Finds the tracked keys of some slots, as after a migration |

`attach` installs the gate as `node.input.gate`, and turns tracking off for a session that is reset. The feature does no
work while neither the node nor its siblings (`--processes`) have a client with CLIENT TRACKING on.
"""
