"""Executes a long sequence of generated writes for a client, such as those of DEBUG POPULATE.

The writes take the normal request path in sub-sessions, so they are routed, replicated and limited like any others.
They are sent in rounds, which bounds memory and lets other clients run. The sequence is therefore not atomic.
"""

from __future__ import annotations

from collections.abc import Iterator

from redraft.errors import CommandError
from redraft.node.clients.internal_sessions import new_internal_session
from redraft.node.clients.session import Blocked, Session, SessionKind
from redraft.node.routing.scatter_gather import is_done
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices
from redraft.resp.reply import OK
from redraft.slots import key_slot

ROUND_CALLS = 2000
ROUND_BYTES = 1 << 20
POLL_NS = 1_000_000


class BulkWriter:
    """Blocks a session until all writes are done, then replies OK. Stops at the first error and replies with it."""

    def __init__(self, node: NodeServices[ShardContext], session: Session, calls: Iterator[list[bytes]]) -> None:
        """Each call has its only key as the first argument, and a one-line reply."""
        self._node = node
        self._registry = node.registry
        self._session = session
        self._calls = calls
        self._parts: dict[int, Session] = {}
        """The current round's sub-sessions, by shard index."""

    def start(self) -> None:
        """Block the session and send the first round."""
        self._registry.block(self._session, Blocked("bulk", on_cancel=self._close_parts))
        self._send_round()

    def _send_round(self) -> None:
        size = 0
        for count, argv in enumerate(self._calls, 1):
            shard_index = self._node.slot_map.owners[key_slot(argv[1])]
            (self._parts.get(shard_index) or self._open_part(shard_index)).backlog.append(argv)
            size += sum(map(len, argv))
            if count == ROUND_CALLS or size >= ROUND_BYTES:
                break
        if self._parts:
            self._poll()
        else:
            self._registry.unblock(self._session, OK)

    def _open_part(self, shard_index: int) -> Session:
        node, registry = self._node, self._registry
        part = new_internal_session(registry, SessionKind.SUB_REQUEST, self._session.origin_at(node.id), node.steady_ms)
        part.inherit_from(self._session, shard_index, node.slot_map.version)
        self._parts[shard_index] = registry.sub_sessions[part.id] = part
        registry.woken[part] = None
        return part

    def _poll(self) -> None:
        if self._session.closed:
            return
        parts = self._parts.values()
        if any(part.killed for part in parts):  # output buffer limit exceeded
            self._registry.disconnect(self._session)
        elif all(map(is_done, parts)):
            self._end_round()
        else:
            self._registry.timers.at(self._node.clock.monotonic_ns() + POLL_NS, self._poll)

    def _end_round(self) -> None:
        replies = b"".join(data for part in self._parts.values() for data in part.out).splitlines()
        self._close_parts()
        if error := next((reply for reply in replies if reply.startswith(b"-")), None):
            self._registry.unblock(self._session, CommandError(error[1:].decode("latin-1")))
        else:
            self._send_round()

    def _close_parts(self) -> None:
        while self._parts:
            _, part = self._parts.popitem()
            self._registry.close(part)
            del self._registry.sub_sessions[part.id]
