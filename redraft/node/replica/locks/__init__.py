"""The key locks of one shard. They keep cross-shard transactions apart from each other and from ordinary commands.

A transaction locks its keys at each shard's leader before it prepares (docs/design/commit-protocol.md). This package
decides who gets which keys, and when. It sends no messages: `sharding/transactions/participant/branches.py` queues the
coordinators' requests here, and `node/replica/access/lock_gate.py` queues the ordinary commands that meet a lock. Which
locks a coordinator asks for or gives up is decided in `sharding/transactions/commit/lock_set.py`.

Start with `table.py`, and there with `LockTable._may_grant`.

| Module | Job |
|---|---|
| `table` | The granted locks, the queue, and the rules for granting |
| `pending_keys` | Finds the keys of the unapplied ordinary commands, for which a lock must wait |
| `waiter_keys` | Finds the keys that blocked commands such as BLMOVE add to a lock, or reserve |
| `linked_keys` | Keeps the connected components of those keys |
| `starvation` | Lets a request through that always finds one of its keys reserved |

The terms, for requests and for keys:

| Term | Meaning |
|---|---|
| Lock | Keys that a transaction holds, each shared (`KeySet.reads`) or exclusive (`KeySet.writes`) |
| Extension | A request to add keys to a granted lock. It gets those that are free, and never waits for another lock. |
| Turn | An ordinary command's place in the queue. Such a command takes no lock. |
| Blocked request | One whose wait may be long: for a pause, or a stalled, reserved or withheld key |
| Waiter | A client in a blocking command |
| Wanted key | One that a queued lock request needs. New ordinary commands wait behind that request. |
| Contended key | One that a queued lock request or turn needs. Its holder's coordinator is told. |
| Stalled key | One whose transaction has been committing for an election timeout |
| Overdue key | A stalled key that is no longer worth waiting for |
| Awaited key | One from which a cross-shard waiter wants to consume |
| Reserved key | An awaited key that has data, until its waiter has run |
| Withheld key | An awaited key that others may not write, because a starved request needs it |
| Linked keys | Keys that a waiter connects, such as the source and destination of BLMOVE |

A key is a pair of database and name. Other state, such as the scripts, is locked under negative database numbers
(`keyspace/key_set.py`).
"""
