"""Finds out whether a split would relieve a saturated leader, from how clients send their calls.

Only a client's own node or gateway sees that, since forwarding combines the calls of many clients. Each classifies the
requests that it samples anyway (`stats.request_sampler`), and only while some leader keeps asking.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from enum import StrEnum
from types import NoneType

from redraft.commands.command import Kind
from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.node.core import NodeCore
from redraft.node.sessions.session import Session
from redraft.node.shards.context import ShardContext
from redraft.node.transport.queries import QueryKind
from redraft.slots import key_slot

MAX_GROUPED_SHARE = 0.02
"""With more such calls, a split costs more than it saves."""
MAX_DIRECT_SHARE = 0.25
"""The same for the leader's own clients. It would still serve their connections, and forward half of their calls."""
MAX_INSPECTED = 8
"""The calls of a pipeline, and the keys of a call, that are examined."""
IDLE_CHECKS = 3
"""Sampling for a leader ends after this many checks without its query."""

TRAFFIC = QueryKind("client-traffic", NoneType, dict[str, int])
"""Returns the calls of each `Traffic` since the sender last asked."""


class Traffic(StrEnum):
    """The kinds of calls that a split affects differently."""

    GROUPED = "grouped"
    """In a pipeline, transaction or script, or with keys in several slots. It may become a cross-shard operation."""
    MOVABLE = "movable"
    """Forwarded, or from a client that chooses nodes by slot. It would go to the new leader."""
    DIRECT = "direct"
    """From a client that stays at its node."""


class TrafficSurvey:
    """Asks and answers."""

    def __init__(self, node: NodeCore[ShardContext]) -> None:
        self._node = node
        self._calls: dict[NodeId, Counter[str]] = {}
        self._idle_checks: dict[NodeId, int] = {}
        node.network.queries.serve(TRAFFIC, self._report)

    def ask(self, on_relievable: Callable[[], object]) -> None:
        """Call `on_relievable` if a split would help this node with the calls since it last asked."""
        node = self._node

        def decide(answers: dict[NodeId, dict[str, int]]) -> None:
            own = Counter(answers.pop(node.id, {}))
            calls = sum(map(Counter, answers.values()), own)
            direct, movable = own[Traffic.DIRECT], calls[Traffic.MOVABLE]
            is_divisible = calls[Traffic.GROUPED] <= MAX_GROUPED_SHARE * calls.total()
            if is_divisible and direct < MAX_DIRECT_SHARE * (direct + movable):
                on_relievable()

        node.network.queries.ask(TRAFFIC, None, [*node.config.metadata.nodes, *node.peers.gateways()], decide)

    def expire(self) -> None:
        """Stop sampling for the leaders that no longer ask. Call this at every check."""
        self._idle_checks = {each: count + 1 for each, count in self._idle_checks.items() if count < IDLE_CHECKS}
        self._calls = {each: self._calls[each] for each in self._idle_checks}
        if not self._calls:
            self._node.stats.requests.on_sample = None

    def _report(self, sender: NodeId, question: None) -> dict[str, int]:
        found = dict(self._calls.get(sender, {}))
        self._calls[sender], self._idle_checks[sender] = Counter(), 0
        self._node.stats.requests.on_sample = self._on_sample
        return found

    def _on_sample(self, session: Session, commands: list[list[bytes]], weight: int) -> None:
        if kind := self._classify(session, commands):
            for asker, calls in self._calls.items():
                stays = kind is Traffic.MOVABLE and asker == self._node.id and not self._chooses_nodes(session)
                calls[Traffic.DIRECT if stays else kind] += weight * len(commands)

    def _chooses_nodes(self, session: Session) -> bool:
        return session.gets_redirects(self._node.settings) or self._node.clients.cluster_clients.includes(session)

    def _classify(self, session: Session, commands: list[list[bytes]]) -> Traffic | None:
        """Return None for a request that uses no keys."""
        node = self._node
        for argv in commands[:MAX_INSPECTED] if session.authenticated else ():
            try:
                command = node.table.lookup([*argv])  # it rewrites the name of a renamed command
                slots = {key_slot(argv[position]) for position in command.key_positions(argv)[:MAX_INSPECTED]}
            except CommandError:
                continue
            if not (slots or command.runs_script):
                continue
            if command.runs_script or len(commands) > 1 or len(slots) > 1 or session.multi is not None:
                return Traffic.GROUPED
            owner = node.slot_map.owners[slots.pop()]  # a new shard may not be open yet
            is_local = command.kind is Kind.DATA_READ and owner < len(node.shards) and node.shards[owner].shard.is_held
            return Traffic.DIRECT if is_local and not self._chooses_nodes(session) else Traffic.MOVABLE
        return None
