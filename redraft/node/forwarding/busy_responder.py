"""Answers other nodes while a script exceeds `busy-reply-threshold`.

The script blocks the tick, so Raft messages cannot be processed. Forwarded client commands can still be rejected: they
are removed from incoming frames and answered with BUSY, or executed if they kill the script. Read index requests are
refused, which makes the asking node forward those reads. The rest of each frame is deferred until the script has ended
(`IncomingLink.intercept`).

Invariant: a request that was answered here is never executed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import repeat
from typing import Any

from msgspec import structs

from redraft.commands import errors
from redraft.commands.table import CommandTable
from redraft.commands.traits import UNWATCHES
from redraft.errors import CommandError
from redraft.ids import FIRST_SHARD_GROUP, NodeId
from redraft.node.peers.inbound import IncomingLink
from redraft.node.replica.access.proxy_sessions import NO_LIMITS
from redraft.node.scripts.busy_script import BusyScript, is_kill, names_function
from redraft.node.sessions.gather import Gatherer
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.transport.messages import ClockReport
from redraft.node.transport.outbox import Answer, Frame, Outbox, ReadIndex, Request, refusal
from redraft.resp.encoder import encode
from redraft.resp.parser import RequestParser
from redraft.resp.reply import OK


class BusyResponder:
    """Handles peer traffic from within a long script."""

    def __init__(
        self,
        busy: BusyScript,
        peers: Outbox,
        registry: SessionRegistry,
        table: CommandTable,
        clock_report: Callable[[], ClockReport],
        gatherer: Gatherer,
    ) -> None:
        self._gatherer = gatherer
        self._busy = busy
        self._peers = peers
        self._registry = registry
        self._table = table
        self._clock_report = clock_report

    def receive(self, link: IncomingLink, data: bytes) -> None:
        """Take bytes from a peer. After the script, the caller must call `link.receive`, even without new bytes."""
        link.intercept(data, partial(self._answer_frame, link.peer))

    def take_frames(self) -> list[tuple[NodeId, bytes]]:
        """The frames to send now, including the replies that were complete before the script began."""
        if not self._busy.is_read_only:  # a read-only script runs in the middle of its caller's request
            self._registry.answer_proxies()
        return self._peers.take_busy_frames(self._clock_report, self._busy.refusal())

    def _answer_frame(self, peer: NodeId, frame: Frame) -> Frame:
        """Answer the client requests of a frame, and return the rest of it."""
        if not self._peers.linked(peer):
            return frame
        for number, group in zip(
            frame.read_index_requests, frame.read_index_groups or repeat(FIRST_SHARD_GROUP), strict=False
        ):
            self._peers.send_read_index(peer, ReadIndex(number, refused=True, group=group))
        deferred = [rest for request in frame.requests if (rest := self.answer(peer, request)) is not None]
        queries = [query for query in frame.queries if not self._gatherer.serve_while_busy(peer, query)]
        return structs.replace(
            frame,
            requests=deferred,
            queries=queries,
            read_index_requests=[],
            read_index_groups=[],
            read_index_epochs=[],
        )

    def answer(self, peer: NodeId, request: Request) -> Request | None:
        """Answer a request if it is a client's. Returns what remains to be processed after the script."""
        if request.has_multi:
            self._peers.send_answer(peer, refusal(request))
            return None
        commands = [] if request.is_internal else RequestParser(NO_LIMITS).feed(request.commands)
        if not commands:
            return request
        if request.transaction:
            replies = [errors.exec_aborted_by(CommandError(self._busy.refusal()))]
        else:
            replies = [self._reply(argv) for argv in commands]
        data = b"".join(encode(reply, 2) for reply in replies)  # errors and OK are the same in RESP2 and RESP3
        self._peers.send_answer(peer, Answer(request.session, request.number, data, group=request.group))
        if request.transaction or any(map(self._unwatches, commands)):
            return structs.replace(request, commands=b"")  # closes the proxy session, and with it its watches
        return None

    def _reply(self, argv: list[bytes]) -> Any:
        if not is_kill(argv):
            return OK if self._unwatches(argv) else CommandError(self._busy.refusal())
        try:
            self._busy.kill(is_function=names_function(argv))
        except CommandError as error:
            return error.as_reply()
        return OK

    def _unwatches(self, argv: list[bytes]) -> bool:
        try:
            return UNWATCHES in self._table.lookup_forwarded(argv).traits
        except CommandError:
            return False
