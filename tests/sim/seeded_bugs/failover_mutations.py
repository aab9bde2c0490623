"""Seeded bugs for exactly-once writes (docs/design/exactly-once.md)."""

from __future__ import annotations

from sim.seeded_bugs.transaction_mutations import ATTEMPT, directed

BUILDER = "shard/plan_builder.py"
HANDLER = "node/forwarding/request_handler.py"
RECORDING = "shard/reply_recording.py"

FAILOVER_MUTATIONS = (
    directed("write-sent-twice", "a write is retried although it is recorded", "killed-leader",
             ("keyspace/reply_cache.py", "record.request.number >= request.number:", "False:")),
    directed("outcome-before-earlier-terms", "a new leader reports an outcome before it has applied its log",
             "killed-leader", (HANDLER, " or shard.applied.index < leader.first_index:", ":")),
    directed("outcome-while-batched", "a leader reports a request as not executed while it is in a batch",
             "reset-links", (HANDLER, "for batch in shard.unapplied():", "for batch in ():")),
    directed("records-not-loaded", "a restart forgets the recorded replies", "killed-leader",
             ("keyspace/keyspace.py", "ReplyCache(meta.replies)", "ReplyCache()")),
    directed("served-pop-not-recorded", "a blocked pop that was served is retried", "served-pop",
             (RECORDING, "if isinstance(reply, Waiter) or (", "if True or (")),
    directed("recorded-read-too-late", "a replica executes a pipeline's read after its later writes", "reset-links",
             (RECORDING, "after - len(written), with_exec", "1 << 30, with_exec")),
    directed("plan-omits-effects", "a reply plan does not count the writes of scripts", "reset-links",
             (BUILDER, "return self._batch.effect_calls.get(item, 0)", "return 0")),
    directed("commit-replies-not-recovered", "a coordinator gives up the replies of a lost leader", "killed-leader",
             (ATTEMPT, "self._request is not None and self.locks.lost:", "False:")),
    directed("no-resubmission", "a deposed leader fails its clients' pipelines", "absent-leader",
             ("node/forwarding/retry.py", "if self.is_stopped or", "if True or")),
    directed("script-overtakes-write", "a script leaves its shard before its session's earlier write is applied",
             "absent-leader", ("node/scripts/handover.py", "follows_writes=follows_writes", "follows_writes=False")),
    directed("own-pause-counts", "a node's own pause counts against its wait for a leader", "long-pause",
             ("node/loop/ticker.py", "self._node.running.run_until(next_ns + self._tick_ns)", "pass")),
    directed("returned-calls-dropped", "the calls that a leader returns are not routed again", "moving-keys",
             ("node/forwarding/forwarder.py", "put_back(request.commands[count:])", "put_back([])")),
)  # fmt: skip
