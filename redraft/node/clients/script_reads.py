"""Tells a tracking client's node which keys its scripts read. The report precedes the script's reply."""

from __future__ import annotations

from types import NoneType

from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.node.base.events import Event
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import Session
from redraft.node.transport.queries import PeerQueries, QueryKind

SCRIPT_READS = QueryKind("tracking.script-reads", tuple[int, list[bytes]], NoneType)
"""The id of a session at the receiver, and keys."""


def tracked_keys(command: Command, argv: list[bytes]) -> list[bytes]:
    """The keys that a call other than a script makes a client track (Redis: trackingRememberKeys)."""
    if "readonly" not in command.flags or not command.has_keys:
        return []
    try:
        return [argv[at] for at in command.key_positions(argv)]
    except CommandError:
        return []


class ScriptReads:
    """Sends and receives the reports."""

    def __init__(self, node_id: NodeId, registry: SessionRegistry, queries: PeerQueries) -> None:
        self._node_id = node_id
        self._registry = registry
        self._queries = queries
        self.is_used = False
        """Whether any session has asked for reports. Until then, a script need not look up its caller."""
        self.received: Event[[int, list[bytes]]] = Event()
        """A script of the local client with this id has read these keys."""
        queries.serve(SCRIPT_READS, self._on_report)

    def _on_report(self, _sender: NodeId, report: tuple[int, list[bytes]]) -> None:
        session_id, keys = report
        if session_id in self._registry.clients:
            self.received.emit(session_id, keys)
        elif (proxy := next((each for each in self._registry.proxies if each.id == session_id), None)) is not None:
            self.report(proxy, keys)  # its script has followed migrated keys, and the reply takes this route too

    def set_wanted(self, session: Session, is_wanted: bool) -> None:
        """Start or stop reporting for a client or its proxy session."""
        session.reports_reads = is_wanted
        self.is_used |= is_wanted

    def report(self, caller: Session, keys: list[bytes]) -> None:
        """Report keys that a session's running script reads."""
        origin = caller.origin_at(self._node_id)
        self._queries.tell(SCRIPT_READS, (origin.client, keys), [origin.node])
