"""Makes this cluster follow another one, and exchanges roles with it (docs/reference/standby.md).

An operator's command changes the replication state (`requests`). The `driver` does the work that this state calls for,
at the leader of the first shard with slots, and starts it again after an error. Batches and changes of role are
committed by compare-and-set on that state, so it is safe if two nodes both believe that they are the driver.

Start with `driver`, and then read `following`.

| Module | Job |
|---|---|
| `following` | The driver's work at a standby: applies the source's stream |
| `switchover` | The driver's work at a primary that hands its role to the standby |
| `link` | The connection to any node of the other cluster |
| `source_master` | Finds the source's master, to which a standby refers Sentinel clients |
| `sentinel_hold` | Holds the writes of a member's Sentinel clients during a switchover |
"""
