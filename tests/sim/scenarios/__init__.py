"""Directed, seeded runs that bring a small cluster into one rare state (`tools/simulate --scenario`).

* `availability`: unaffected operations succeed within 250 ms beside a transaction in doubt, a lost shard, a failed node
  or a broken link. A stalled node's unprepared lock ends within 1.5 election timeouts. Hot keys and cuts do not
  deadlock, a request for a whole shard waits for no queue, and a leader without a lease serves its lock queue in order.
* `sickness`: a node whose disk hangs keeps no lock or leadership, and silent links are dialed again.
* `failover`: clients of live nodes and gateways get every predicted reply, and all replicas record the same ones.
* `isolation`: reads, writes, scripts, WATCH, expiry, eviction, migration and cuts respect locks. Messages arrive in
  commit order.
* `watches`: through a broken link, a leader transfer or a migration, EXEC aborts exactly if its key was written.
* `waiters`: they are served in order, before a later command sees the element, and not after their client has left.
* `recovery`: an outcome is kept while a node may ask for it, prepared locks survive a failover, and a voter that lost
  a new shard's log does not vote.
"""
