"""Connections reserved for peers beyond `maxclients`.

Peers use the client port and identify themselves with their first command, so a cluster member at `maxclients` accepts
a few extra connections. Those that complete the peer handshake (`REDRAFT PEER`, `PROOF`) stay. Any other gets the
maxclients error on its first command, or after one second.
"""

from __future__ import annotations

from redraft.node.node import Node
from redraft.server.net.connection import Connection

RESERVED_PER_PEER = 2
"""Reserved connections per peer: one for its link and one for a snapshot."""
IDENTIFY_TIMEOUT_NS = 1_000_000_000


class ReservedConnections:
    """The connections beyond `maxclients` that have not yet identified themselves as nodes."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._until_ns: dict[Connection, int] = {}

    def has_capacity(self) -> bool:
        """Whether a reserved connection is available."""
        node = self._node
        self._forget_known()
        return not node.loading and len(self._until_ns) < RESERVED_PER_PEER * len(node.network.members.peer_addresses())

    def add(self, connection: Connection) -> None:
        """Track a connection accepted beyond `maxclients`."""
        connection.session.mark_over_limit()
        self._until_ns[connection] = self._node.clock.monotonic_ns() + IDENTIFY_TIMEOUT_NS

    def overdue(self) -> list[Connection]:
        """The connections that have not identified themselves as nodes in time."""
        if not self._until_ns:
            return []
        self._forget_known()
        now_ns = self._node.clock.monotonic_ns()
        return [connection for connection, until_ns in self._until_ns.items() if until_ns <= now_ns]

    def _forget_known(self) -> None:
        """Stop tracking connections that have proved to be nodes or have closed."""
        for connection in [each for each in self._until_ns if each.session.link is not None or each.session.closed]:
            del self._until_ns[connection]
