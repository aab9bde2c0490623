"""One hour of a node's statistics, for the charts on the web page.

Every node samples, since any other may serve the page. Sampling reads counters that exist anyway, and nothing is sent
until a page asks (`cluster_activity`). Administrative commands are left out, because peers and the archiver use them.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import NamedTuple

import msgspec

from redraft.common.activity import INTERVAL_SECONDS, MAX_SAMPLES
from redraft.common.request_latency import Latencies, merge_latencies
from redraft.features.monitoring.members import peer_lags
from redraft.ids import NodeId
from redraft.node.node import Node
from redraft.node.sessions.census import Trait
from redraft.node.shard_context import ShardContext
from redraft.node.stats.command_stats import called
from redraft.node.stats.slowlog import MIN_BYTES

Buckets = dict[int, int]
"""A sparse histogram: the key b counts durations in [2**(b-1), 2**b)."""


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """One node during one interval."""

    interval: int
    commands_per_second: float
    """This node's contribution to the cluster's rate. A forwarded command counts only at the node that executes it."""
    command_ns: Buckets
    fsync_us: Buckets
    tick_us: Buckets
    rss_bytes: int
    lag_entries: int
    clients: int
    requests: dict[str, Latencies] = {}
    handled_per_second: float | None = None
    """The commands that this node has executed or forwarded. Older versions do not report it."""


class _Counters(NamedTuple):
    time_ns: int
    commands: int
    handled_commands: int
    command_ns: Counter[int]
    fsync_us: Counter[int]
    tick_us: Counter[int]
    requests: dict[str, Latencies]


_decode = msgspec.json.Decoder(Sample).decode


def cluster_time_ms(node: Node) -> int:
    """Return the Unix time according to the majority's clocks."""
    return node.clock.now_ms() - node.network.clock_offsets.offset_ms


def interval_at(time_ms: int) -> int:
    """Return the number of the last interval that has ended by a Unix time."""
    return time_ms // (INTERVAL_SECONDS * 1000)


class History:
    """A ring buffer of a node's samples."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._samples: deque[bytes] = deque(maxlen=MAX_SAMPLES)
        """Encoded and padded, because long-lived small objects would keep the memory of deleted keys allocated."""
        self._interval = interval_at(cluster_time_ms(node))
        self._counters = self._read_counters()
        self._lagging: dict[ShardContext, int] = {}
        """The lags in the Raft tick `_sampled_at`. One can end while its shard is idle, but none can begin."""
        self._sampled_at = 0
        node.stats.recorder.was_reset.subscribe(self._on_reset)

    def tick(self) -> None:
        """Take a sample if an interval has ended. Call this at least once a second."""
        interval = interval_at(cluster_time_ms(self._node))
        if interval > self._interval:
            self._samples.append(msgspec.json.encode(self._sample(interval)).ljust(MIN_BYTES))
        elif interval < self._interval:  # the clock was set back
            for _ in self.after(interval):
                self._samples.pop()
        self._interval = interval

    def after(self, interval: int) -> list[Sample]:
        """Return the samples of later intervals, newest first."""
        return list(takewhile(lambda sample: sample.interval > interval, map(_decode, reversed(self._samples))))

    def _sample(self, interval: int) -> Sample:
        node, before = self._node, self._counters
        now = self._counters = self._read_counters()
        census = node.registry.census.totals()
        seconds = max(1.0, (now.time_ns - before.time_ns) / 1e9)
        return Sample(
            interval,
            (now.commands - before.commands) / seconds,
            now.command_ns - before.command_ns,
            now.fsync_us - before.fsync_us,
            now.tick_us - before.tick_us,
            node.process.rss_bytes(),
            self._max_lag(),
            census.clients - census.traits[Trait.HTTP],
            {kind: each - before.requests[kind] for kind, each in now.requests.items()},
            (now.handled_commands - before.handled_commands) / seconds,
        )

    def _max_lag(self) -> int:
        node, raft = self._node, self._node.network.members.status_group()[1]
        shards, self._lagging = dict.fromkeys([*node.ticking_since(self._sampled_at), *self._lagging]), {}
        self._sampled_at = node.raft_ticks
        for each in [each for each in shards if each.shard_index not in node.retired]:
            if lag := self._max_of(
                {**peer_lags(node, [each]), node.id: each.shard.has_data * each.reads.lag_entries()}
            ):
                self._lagging[each] = lag
        followers = () if raft.leader is None else raft.leader.followers.items()
        lag = self._max_of({peer: raft.last_index - each.match for peer, each in followers if each.match})
        return max([lag, *self._lagging.values()])

    def _max_of(self, lags: dict[NodeId, int]) -> int:
        return max([0, *[lag for node, lag in lags.items() if not self._node.network.members.is_removed(node)]])

    def _read_counters(self) -> _Counters:
        node = self._node
        return _Counters(
            node.clock.monotonic_ns(),
            node.stats.recorder.distinct_commands(),
            node.stats.recorder.handled_commands(),
            _total(
                [command.statistics.latency_buckets for command in called(node.table) if "admin" not in command.flags]
            ),
            _total([node.process.fsyncs.log2_buckets]),
            _total([node.stats.counters.tick_histogram]),
            node.stats.requests.totals(),
        )

    def _on_reset(self) -> None:
        """Restart the interval at CONFIG RESETSTAT, which is about to zero the command statistics."""
        self._counters = self._read_counters()._replace(
            commands=0, handled_commands=0, command_ns=Counter(), requests=merge_latencies([])
        )


def _total(histograms: Iterable[Sequence[int]]) -> Counter[int]:
    return Counter(dict(enumerate(map(sum, zip(*histograms, strict=True)))))
