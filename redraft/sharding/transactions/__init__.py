"""Makes a command, MULTI block, script or pipeline atomic although its keys are in several shards.

Such a request is an *operation*. The client's node is its *coordinator*, and the leader of each of its shards is a
*participant*. The coordinator commits a batch of operations as one transaction, in four steps:

1. **Lock** the keys at each participant.
2. **Plan** the commands for each shard. A script is executed speculatively to find them.
3. **Prepare**: each participant logs its part, unexecuted, and votes. With the last vote the transaction is committed.
4. **Resolve**: each participant logs a COMMIT or an ABORT, which releases its lock.

There is no log of decisions. If the coordinator is lost, the participants ask each other for their votes.

Read docs/design/commit-protocol.md first: it has an example, the rules, and where each is implemented. Then read
`operation.py`, `Attempt.steps` in `commit/attempt.py`, and `participant/participant.py`.

| Where | Job |
|---|---|
| `service` | Connects everything to the node's scheduler, and delivers the messages |
| `operation`, `attempt_state`, `waiting_time` | The three parts of an operation |
| `client_operations`, `cut` | The operations of clients and of backups |
| `commit/` | The coordinator |
| `participant/` | The leader of a shard. Its locks are in `node/replica/locks/`. |
| `ballot` | The rule by which votes decide, for both sides |
| `messenger`, `relay`, `availability` | Carry the messages of `node/transport/transaction_messages.py` |
| `execution`, `prediction/` | Speculative execution, also for shards without a local replica |
| `splitting`, `multikey/` | Commands whose own keys span shards, such as MSET and SUNIONSTORE |
| `blocking/` | Blocking commands whose keys span shards |
"""
