"""Seeded bugs in quiescence.

Two bugs never show in a history and have unit tests instead: an idle shard that fails to wake when a node is lost
(`tests/node/loop/test_quiescence.py`), and a sleeping node that miscounts ticks (`tests/node/loop/test_ticker.py`).
"""

from __future__ import annotations

from sim.mutation import Mutation

OF_REST = (
    Mutation("lease-at-rest", "who leads a shard that rests serves by a lease that is over", (
        ("node/replica/leadership.py", "        if now_ns >= self.lease_until_ns:",
         "        if now_ns >= self.lease_until_ns and not node.is_quiesced:  # type: ignore[attr-defined]"),
    ), shards=4, only="rest"),
    Mutation("promise-ends-with-rest", "who wakes has promised its leader nothing", (
        ("raft/member.py", "        self._promise.tick(ticks)\n        if self.leader",
         "        self._promise.ticks = 0\n        if self.leader"),
        ("raft/member.py", "self._deferred_vote = self._config.election_ticks, None", "self._deferred_vote = 0, None"),
    ), shards=4, only="rest"),
    Mutation("rests-without-all", "a member rests although it lacks entries", (
        ("raft/leader.py", "each.state is ProgressState.REPLICATE and each.match == each.commit_sent == last", "True"),
        ("raft/leader.py", "each.active and each.round >= self._waking_round", "each.active"),
        ("raft/member.py", "self.is_quiesced = has_all and not", "self.is_quiesced = not"),
    ), shards=4, only="break"),
    Mutation("first-rests-for-ever", "a first shard that rests does not wake when its leader is gone", (
        ("node/loop/quiescence.py", "if quiescible.is_quiesced and _follows(raft, (peer,)):",
         "if quiescible.is_quiesced and quiescible is not self._node and _follows(raft, (peer,)):"),
    ), only="rest"),
    Mutation("config-rests-for-ever", "a config group that rests does not wake when its leader is gone", (
        ("node/loop/quiescence.py", "if quiescible.is_quiesced and _follows(raft, (peer,)):",
         "if quiescible.is_quiesced and quiescible is not self.config and _follows(raft, (peer,)):"),
    )),
)  # fmt: skip
