"""MONITOR at the shared port of `--processes`.

A process with such monitors subscribes to its siblings, each of which then adds a proxy session to its own monitors and
relays the lines. A subscription ends with its link, so it is renewed periodically; that also reaches restarted
processes. A command that one sibling forwards to another is shown only by the first, which knows the client.
"""

from __future__ import annotations

from types import NoneType

from redraft.ids import NodeId
from redraft.node.base.state import NodeState, ShardState
from redraft.node.base.timers import Timer
from redraft.node.sessions.internal_sessions import new_internal_session
from redraft.node.sessions.origin import Origin, SessionKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import Session
from redraft.node.sessions.siblings import Siblings
from redraft.node.stats.recorder import StatsRecorder
from redraft.node.transport.queries import PeerQueries, QueryKind
from redraft.resp.reply import Status

SUBSCRIPTION = QueryKind("monitor-subscription", bool, NoneType)
LINE = QueryKind("monitor-line", bytes, NoneType)
RENEWAL_NS = 250_000_000


class SiblingMonitors:
    """Exchanges MONITOR lines with the sibling processes."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        recorder: StatsRecorder,
        siblings: Siblings,
        queries: PeerQueries,
    ) -> None:
        self._node = node
        self._registry = registry
        self._recorder = recorder
        self._siblings = siblings
        self._queries = queries
        self._proxies: dict[NodeId, Session] = {}
        self._renewal: Timer | None = None
        """Set while this process is subscribed."""
        queries.serve(SUBSCRIPTION, self._on_subscription)
        queries.serve(LINE, self._on_line)
        recorder.monitors_changed.subscribe(self._on_monitors_changed)
        recorder.monitored.subscribe(self._relay)

    def _shared_monitors(self) -> list[Session]:
        return list(filter(self._siblings.is_shared, self._recorder.monitors.values()))

    def _on_monitors_changed(self) -> None:
        if self._renewal is None and self._shared_monitors():
            self._subscribe()
        elif self._renewal is not None and not self._shared_monitors():
            self._renewal.cancel()
            self._renewal = None
            self._queries.tell(SUBSCRIPTION, False, self._siblings.nodes())

    def _subscribe(self) -> None:
        self._queries.tell(SUBSCRIPTION, True, self._siblings.nodes())
        self._renewal = self._registry.timers.at(self._node.clock.monotonic_ns() + RENEWAL_NS, self._subscribe)

    def _on_subscription(self, sender: NodeId, is_wanted: bool) -> None:
        if not is_wanted:
            self.drop_subscriber(sender)
        elif sender not in self._proxies:
            proxy = new_internal_session(self._registry, SessionKind.PROXY, Origin(sender), self._node.steady_ms)
            self._proxies[sender] = proxy
            self._recorder.add_monitor(proxy)

    def drop_subscriber(self, peer: NodeId) -> None:
        """Stop relaying to a sibling."""
        if peer in self._proxies:
            self._recorder.remove_monitor(self._proxies.pop(peer))

    def _relay(self, line: Status) -> None:
        if self._proxies:
            self._queries.tell(LINE, line.text, self._proxies)

    def _on_line(self, sender: NodeId, text: bytes) -> None:
        self._recorder.send_line(self._shared_monitors(), Status(text))
