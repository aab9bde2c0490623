"""Detects shards whose changes do not reach this node in time.

A replica that is partitioned, halted or far behind looks like an idle one: its feed is silent. So a node with tracking
clients polls all leaders for their commit indexes, which wakes no quiesced shard. Once the feed has delivered such an
index, it is known to be complete up to the time of the question. The node must also have the leader's metadata version,
or it might be unaware that keys have moved to another shard.
"""

from __future__ import annotations

from functools import partial
from types import NoneType
from typing import NamedTuple

import msgspec

from redraft.ids import NodeId
from redraft.node.base.state import ShardState
from redraft.node.core import NodeCore
from redraft.node.pubsub.shard_feed import ShardFeed
from redraft.node.transport.queries import QueryKind

INTERVAL_NS = 500_000_000
MAX_LAG_NS = 2_000_000_000
"""A shard is lagging if its feed is not known to be complete up to this long ago."""


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """A node's metadata version, and the commit index of each shard that it leads, by shard index."""

    version: int
    commits: dict[int, int]


PROGRESS = QueryKind("tracking.progress", NoneType, Progress)


class _Poll(NamedTuple):
    asked_ns: int
    targets: dict[int, tuple[int, int]]
    """The commit index and the metadata version to reach, by shard index."""


class Freshness:
    """Compares the feed's positions with the leaders' commit indexes."""

    def __init__(self, node: NodeCore[ShardState], feed: ShardFeed) -> None:
        self._node = node
        self._feed = feed
        self._complete_ns: dict[int, int] = {}
        self._polls: list[_Poll] = []
        node.network.queries.serve(PROGRESS, self._progress)

    def start(self) -> None:
        """Begin with no lag, since nothing is cached yet."""
        self._complete_ns = dict.fromkeys(range(len(self._node.shards)), self._node.clock.monotonic_ns())

    def has_delivered(self, shard_index: int, log_index: int) -> bool:
        """Whether the feed has reported a shard's changes up to an entry."""
        if shard_index >= len(self._node.shards) or not self._feed.is_established(shard_index):
            return False
        return self._feed.position(shard_index) >= log_index

    def poll(self) -> None:
        """Ask all nodes for their progress."""
        node = self._node
        poll = _Poll(node.clock.monotonic_ns(), {})
        self._polls = [*self._polls[-MAX_LAG_NS // INTERVAL_NS :], poll]
        on_done = partial(self._on_answer, poll)
        for member in sorted(
            {node.id, *node.config.metadata.nodes}
        ):  # separately, so that a silent one delays no other
            self._node.network.queries.ask(PROGRESS, None, [member], on_done, timeout_ms=MAX_LAG_NS // 1_000_000)

    def is_lagging(self, shard_index: int) -> bool:
        """Whether changes of a shard may have gone unreported for longer than `MAX_LAG_NS`."""
        now_ns = self._node.clock.monotonic_ns()
        complete_ns = self._complete_ns.setdefault(shard_index, now_ns)
        for asked_ns, targets in self._polls:
            if asked_ns > complete_ns and shard_index in targets:
                commit, version = targets[shard_index]
                if self.has_delivered(shard_index, commit) and self._node.config.metadata.version >= version:
                    complete_ns = self._complete_ns[shard_index] = asked_ns
        return now_ns - complete_ns > MAX_LAG_NS

    def is_complete_after(self, shard_index: int, time_ns: int) -> bool:
        """Whether the last `is_lagging` found that the feed has reported all changes up to a later time."""
        return self._complete_ns[shard_index] > time_ns

    def _on_answer(self, poll: _Poll, answers: dict[NodeId, Progress]) -> None:
        for answer in answers.values():
            for shard_index, commit in answer.commits.items():  # a deposed leader may answer too
                poll.targets[shard_index] = max(poll.targets.get(shard_index, (0, 0)), (commit, answer.version))

    def _progress(self, _sender: NodeId, _question: None) -> Progress:
        led = [each for each in self._node.shards if each.is_effective_leader()]
        commits: dict[int, int] = {each.shard_index: each.shard.raft.commit_index for each in led}
        return Progress(self._node.config.metadata.version, commits)
