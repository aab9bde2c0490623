"""Estimates the commands per second of each key prefix, and finds the hottest keys.

A node times about a hundred of its clients' requests per second anyway (`stats.request_sampler`). After a query, it
also counts their keys, for a minute. A script counts as one command, on the keys that it declares.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from heapq import nlargest
from types import NoneType

from redraft.common.key_prefix import key_prefix
from redraft.common.usage import MAX_KEYS, HotKey, PrefixRows, PrefixTraffic, TrafficSample
from redraft.errors import CommandError
from redraft.features.monitoring.everyone import ask_everyone
from redraft.ids import NodeId
from redraft.node.node import Node
from redraft.node.sessions.client_info import is_redis_client
from redraft.node.sessions.pause import changes_data
from redraft.node.sessions.session import Session
from redraft.node.transport.queries import QueryKind
from redraft.shard.hot_keys import Metric

RUN_NS = 60_000_000_000
INSPECTED_CALLS = 8
"""This many calls of a pipeline stand for all of them."""
INSPECTED_KEYS = 16
REPORTED_KEYS = 10 * MAX_KEYS
"""More than are shown, because a key's traffic may be spread over the nodes."""

TRAFFIC_SAMPLE = QueryKind("traffic-sample", NoneType, TrafficSample)
"""Returns the result of the current run, and starts one if there is none."""


def gather_traffic(node: Node, on_done: Callable[[TrafficSample], object]) -> None:
    """Pass the merged samples of all nodes and gateways to `on_done`. Its `seconds` are those of the shortest run."""
    ask_everyone(node, TRAFFIC_SAMPLE, None, lambda samples: on_done(_merge([*samples.values()])))


def _merge(samples: list[TrafficSample]) -> TrafficSample:
    rates: Counter[tuple[int, bytes]] = Counter()
    for sample in samples:
        rates.update({(hot.database, hot.key): hot.commands for hot in sample.hottest})
    return TrafficSample(
        seconds=min((sample.seconds for sample in samples), default=0),
        prefixes=[row for sample in samples for row in sample.prefixes],
        hottest=nlargest(MAX_KEYS, (HotKey(rate, *name) for name, rate in rates.items())),
        sampled_requests=sum(sample.sampled_requests for sample in samples),
    )


class TrafficSampler:
    """Answers the query of this module."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._run: _Run | None = None
        node.network.queries.serve(TRAFFIC_SAMPLE, self._report)

    def _report(self, sender: NodeId, question: None) -> TrafficSample:
        node = self._node
        if self._run is None:
            self._run = _Run(node)
            node.stats.requests.sample_listeners[self] = self._run.on_sample
            node.registry.timers.at(node.clock.monotonic_ns() + RUN_NS, self._stop)
        return self._run.result()

    def _stop(self) -> None:
        self._run = None
        self._node.stats.requests.sample_listeners.pop(self, None)


class _Run:
    """The counts since a query has started the sampling."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._began_ns = node.clock.monotonic_ns()
        self._prefixes = PrefixRows(PrefixTraffic)
        self._keys = Metric()
        """The commands on each key. Its name is preceded by its database and a colon."""
        self._requests = 0

    def on_sample(self, session: Session, calls: list[list[bytes]], weight: int) -> None:
        """Count a request that stands for `weight` requests."""
        if session.is_internal or not (calls and session.authenticated and is_redis_client(session)):
            return
        self._requests += 1
        # The first inspected call varies, so that each position in a repeated pipeline gets its share.
        stride = math.ceil(len(calls) / INSPECTED_CALLS)
        for argv in calls[self._requests % stride :: stride]:
            command = self._node.table.maybe_called(argv)
            if command is not None and command.accepts(len(argv)) and "pubsub" not in command.flags:
                with suppress(CommandError):
                    keys = {argv[position] for position in command.key_positions(argv)[:INSPECTED_KEYS]}
                    self._count(session.database, argv, keys, weight * stride, is_write=changes_data(command))

    def _count(self, database: int, argv: list[bytes], keys: Iterable[bytes], calls: int, *, is_write: bool) -> None:
        prefixes = {key_prefix(key) for key in keys}
        for prefix in prefixes:
            row = self._prefixes.row(database, prefix)
            share = calls / len(prefixes)  # so that the rows add up to the commands
            row.commands += share
            row.writes += share * is_write
            row.request_bytes += share * sum(map(len, argv))
        for key in keys:
            self._keys.charge([b"%d:%b" % (database, key)], calls)

    def result(self) -> TrafficSample:
        """The rates so far."""
        seconds = (self._node.clock.monotonic_ns() - self._began_ns) / 1e9
        if not seconds:
            return TrafficSample(0)
        hottest = []
        for name, calls in Counter(self._keys.by_key).most_common(REPORTED_KEYS):
            database, _, key = name.partition(b":")
            hottest.append(HotKey(calls / seconds, int(database), key))
        prefixes = [
            PrefixTraffic(
                row.database, row.prefix, row.commands / seconds, row.writes / seconds, row.request_bytes / seconds
            )
            for row in self._prefixes.rows()
        ]
        return TrafficSample(seconds, prefixes, hottest, self._requests)
