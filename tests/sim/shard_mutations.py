"""Seeded bugs of clusters with several shards."""

from __future__ import annotations

from sim.mutation import Mutation

OF_SHARDS = (
    Mutation("permission-of-another-shard", "who leads one shard reads another by the same lease", (
        ("node/routing/shard_router.py", "if shard_index:\n            permit =", "if False:\n            permit ="),
    ), shards=3),
    Mutation("read-index-of-another-shard", "a read index of one shard is taken for the first one's", (
        ("node/loop/peer_input.py", "shard_ctx.reads.on_read_index(read_index)",
         "self._node.shards[0].reads.on_read_index(read_index)"),
    ), shards=3),
    Mutation("answer-of-another-shard", "an answer of one shard is taken for the first one's", (
        ("node/loop/peer_input.py", "shard_ctx.forwarder.on_answer(sender, answer)",
         "self._node.shards[0].forwarder.on_answer(sender, answer)"),
    ), shards=3),
    Mutation("snapshot-of-another-shard", "a shard installs a snapshot when the first one has got one", (
        ("node/loop/peer_input.py", "not _can_install(shard_ctx, message)", "not _can_install(node.shards[0], message)"),
    ), shards=3),
    Mutation("keys-of-several-shards", "a command whose keys lie in several shards is executed by one", (
        ("node/routing/shard_router.py", "return shard_indexes.pop() if len(shard_indexes) == 1 else MULTI_SHARD if shard_indexes else 0",
         "return max(0, min(shard_indexes, default=0))"),
    ), shards=3),
    Mutation("let-go-too-early", "a node lets go of a shard when it is to leave the group, and not when it has", (
        ("node/placement/reconciler.py", "return self._node.id not in {*record.replicas, *record.leaving}",
         "return self._node.id not in record.replicas"),
    ), shards=2, copies=3),
    Mutation("let-go-in-words", "a node says that it has let go of a shard, and has not", (
        ("node/placement/reconciler.py", "if self._has_unassigned_replica(shard_ctx, record):", "if False:"),
    ), shards=2, copies=3),
    Mutation("hears-before-it-lets-go", "a node takes entries of a shard again while it waits to let go of it", (
        ("node/placement/reconciler.py", "if shard_ctx.ready_loop.drop_pending:", "if False:"),
    ), shards=2, copies=1, only="former_holder long_jobs"),
    Mutation("only-voter-goes-on", "a node that is put back to when it alone held a shard leads it at once", (
        ("node/peers/amnesia.py", "return raft.is_alone and self._node.config.raft.is_alone", "return raft.is_alone"),
    ), shards=2, copies=1, only="former_holder"),
    Mutation("pool-out-of-order", "a pool's calls for one shard are executed in another order than they came in", (
        ("node/routing/pipeline_batcher.py", "sorted(range(len(shard_indexes)), key=", "sorted(range(len(shard_indexes))[::-1], key="),
    ), shards=3, only="crowd"),
    Mutation("pool-answers-early", "a client of a pool is answered when the shard of its first key is done", (
        ("node/routing/pipeline_batcher.py", "undone.isdisjoint(batch.shard_indexes[start:end])", "undone.isdisjoint(batch.shard_indexes[start:][:1])"),
    ), shards=3, only="crowd"),
    Mutation("pool-by-the-first-client", "the clients of a pool get the replies of the first one", (
        ("node/routing/pipeline_batcher.py", 'b"".join(batch.replies[start:end])', 'b"".join(batch.replies[: end - start])'),
    ), shards=3, only="crowd"),
)  # fmt: skip
