"""Subscribes to the keyspace events of all other workloads, and checks each node's feed under any fault.

* All replicas derive the same events from an entry.
* A feed delivers entries in log order.
* Unless a feed reports an interruption, it delivers exactly the events of every entry that it passes.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any

from redraft.commands.events import Event
from redraft.features.feeds.shard_feed import ShardFeed
from redraft.features.feeds.source import of_kinds
from sim.machines.events import MS
from sim.workloads.pubsub import PubSubClient

if TYPE_CHECKING:
    from sim.workloads.clients import Clients

CLASSES = "g$lshzxe"
CHECK_NS = 200 * MS

ByEntry = dict[tuple[int, int], list[Event]]
"""Events by shard and log index."""


class EventListener(PubSubClient):
    """Starts and stops the feeds of random nodes by subscribing there."""

    def connected(self) -> None:
        self._ask(b"CONFIG", b"SET", b"notify-keyspace-events", b"E" + CLASSES.encode())
        self._ask(b"PSUBSCRIBE", b"__keyevent@*")

    def heard(self, reply: Any) -> None:
        if isinstance(reply, list) and reply[0] == b"pmessage":
            assert reply[2].startswith(b"__keyevent@")


class FeedAudit:
    """Compares one process's feed with what the replicas have applied."""

    def __init__(self, feed: ShardFeed, applied: ByEntry) -> None:
        self.feed = feed
        self._applied = applied
        self._captured: list[Event] = []
        self._delivered: ByEntry = defaultdict(list)
        self._checked: dict[int, int] = {}
        self._last: dict[int, int] = {}
        feed.source.captured.subscribe(lambda _shard, _index, events: self._captured.extend(events))
        feed.source.replaced.subscribe(lambda _shard: self._captured.clear())
        feed.source.applied.subscribe(self._on_applied)
        feed.established.subscribe(self._on_established)
        feed.changed.subscribe(self._on_changed)

    def _on_applied(self, shard: int, index: int) -> None:
        events, self._captured = of_kinds(self._captured, CLASSES), []
        assert self._applied.setdefault((shard, index), events) == events, f"replicas differ in entry {shard}/{index}"

    def _on_established(self, shard: int) -> None:
        """Forget earlier deliveries, except those of an entry in which the local replica halted. Its rest follows."""
        self._checked[shard] = self._last[shard] = position = self.feed.position(shard)
        continued = position + 1 if self.feed._cursors[shard].unfinished else None
        for entry in [entry for entry in self._delivered if entry[0] == shard and entry[1] != continued]:
            del self._delivered[entry]

    def _on_changed(self, shard: int, index: int, events: list[Event]) -> None:
        if shard in self._checked and self.feed.is_established(shard):
            assert index >= max(self._checked[shard] + 1, self._last[shard]), f"entry {shard}/{index} is out of order"
            self._last[shard] = index
            self._delivered[shard, index] += of_kinds(events, CLASSES)

    def check(self) -> int:
        """Check the entries that the feed has passed since the last call. Returns the number of events."""
        verified = 0
        for shard in filter(self.feed.is_established, self._checked):
            for index in range(self._checked[shard] + 1, self.feed.position(shard) + 1):
                delivered = self._delivered.pop((shard, index), [])
                if (shard, index) in self._applied:
                    assert delivered == self._applied[shard, index], f"wrong events for entry {shard}/{index}"
                    verified += len(delivered)
                self._checked[shard] = index
        return verified


class KeyspaceEventWorkload:
    """The listeners and audits of one run."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._applied: ByEntry = {}
        self._audits: dict[int, FeedAudit] = {}
        self.verified = 0
        """The number of delivered events that were compared."""

    def start(self) -> None:
        """Start the workload."""
        for number in range(3):
            EventListener(self._clients, f"event listener {number}").start()
        self._check(None)

    def _check(self, _: object) -> None:
        for machine in self._clients.cluster.up():
            audit = self._audits.get(machine.number)
            if audit is None or audit.feed is not machine.node.feeds.events:
                audit = self._audits[machine.number] = FeedAudit(machine.node.feeds.events, self._applied)
            self.verified += audit.check()
        self._clients.after(CHECK_NS, self._check)
