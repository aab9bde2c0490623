"""Runs multi-step operations that submit internal commands to shard logs.

Cross-shard operations, such as slot migration and its cleanup, send a command to a shard's leader and choose the next
one from the reply. Each is written as a generator that yields commands and receives replies; `Talk` drives it. The
commands are issued by internal sessions, which have no connection.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator
from typing import NamedTuple

from redraft.ids import GroupId, Term
from redraft.node.base.slot_map import place_of
from redraft.node.base.state import NodeState
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import Session
from redraft.node.dispatch.forward_request import ForwardedRequest
from redraft.node.replica.proxy_sessions import NO_LIMITS
from redraft.node.shards.context import Side
from redraft.resp.encoder import ENCODED_OK, encode
from redraft.resp.parser import RequestParser, pack_large

log = logging.getLogger("redraft.cluster")

MOST_UNANSWERED = 6
"""Maximum number of pipelined internal commands awaiting a reply."""


class FailedError(Exception):
    """An operation was aborted; the shard logs record how far it got."""


class Said(NamedTuple):
    """An internal command for the log of a shard."""

    group: GroupId
    argv: list[bytes]
    term: Term = Term(0)
    """If nonzero, the command must not be forwarded, and this node must lead the shard in this term."""
    hears: Callable[[bytes], None] | None = None
    """Reply callback of a pipelined command; may raise FailedError. If set, the generator continues without the
    reply."""


Steps = Generator[Said | None, bytes, None]
"""A generator that yields internal commands and is sent their answers. It yields None to wait for all answers."""


class Line:
    """Sends internal commands to a shard's leader, one at a time."""

    def __init__(self, node: NodeState[Side], desk: Desk, side: Side) -> None:
        self._desk = desk
        self._side = side
        self._session = Session(desk.new_id(), "", "", RequestParser(NO_LIMITS), node.steady_ms)
        self._session.is_guest, self._session.whole = True, self._session
        desk.parts[self._session.id] = self._session

    def say_here(self, argv: list[bytes], term: Term) -> None:
        """Submit a command locally. Raises FailedError unless this node leads the shard in `term`."""
        if not leads(self._side, term):
            raise FailedError
        self._side.forwarding.add_internal(self._session, [argv])
        self._side.stir()

    def say(self, argv: list[bytes]) -> None:
        """Submit a command to the shard's leader, forwarding it if necessary."""
        request = ForwardedRequest(self._session, [argv])
        request.is_internal = request.writes = True
        request.packed = pack_large(argv)
        self._side.forwarding.forward(request)
        self._side.stir()
        self._side.forwarding.step()  # send now: the node might otherwise sleep until the next Raft tick

    def maybe_answer(self) -> bytes | None:
        """Return the reply to the last command, or None if it is pending."""
        session = self._session
        if not session.out or session.blocked is not None or session.segments:
            return None
        answer = b"".join(session.out)
        session.out.clear()
        return answer

    def close(self) -> None:
        """Close the internal sessions."""
        self._desk.close(self._session)
        del self._desk.parts[self._session.id]


class Talk:
    """Drives a multi-step operation as replies arrive."""

    def __init__(self, node: NodeState[Side], desk: Desk, steps: Steps, term: Term) -> None:
        """`term` is the term in which this node leads the operation's shard."""
        self._node = node
        self._desk = desk
        self._steps, self.term = steps, term
        self._free: dict[GroupId, list[Line]] = {}
        """Idle internal clients, by shard."""
        self._unanswered: deque[tuple[Said, Line]] = deque()
        """Commands awaiting a reply, in send order."""
        self._most_unanswered = MOST_UNANSWERED
        self._has_begun = False
        self.is_over = False

    def step(self) -> None:
        """Advance the operation if the replies that it needs have arrived."""
        if self.is_over:
            return
        try:
            try:
                answer = self._maybe_answer()
            except FailedError as error:
                # The commands pipelined after the failed one fail too; ignore their replies.
                self._unanswered = deque((said._replace(hears=lambda _: None), line) for said, line in self._unanswered)
                self._say(self._steps.throw(error))
                return
            if answer is not None:
                said = self._steps.send(answer) if self._has_begun else next(self._steps)
                self._has_begun = True
                self._say(said)
                if not self._unanswered:  # it asked to wait for all replies, and none is pending
                    self.step()
        except (StopIteration, FailedError) as end:
            log.debug("multi-step operation ended: %r", end)
            self.close()

    def _maybe_answer(self) -> bytes | None:
        """Return the next value to send to the generator, or None if it must wait. Raises FailedError."""
        unanswered = self._unanswered
        while unanswered and (answer := unanswered[0][1].maybe_answer()) is not None:
            said, line = unanswered.popleft()
            self._free.setdefault(said.group, []).append(line)
            if said.hears is None:
                return answer
            said.hears(answer)
        return (
            b""
            if len(unanswered) < self._most_unanswered and not (unanswered and unanswered[-1][0].hears is None)
            else None
        )

    def _say(self, said: Said | None) -> None:
        self._most_unanswered = MOST_UNANSWERED if said is not None else 1
        if said is None:
            return
        free = self._free.get(said.group)
        line = free.pop() if free else Line(self._node, self._desk, self._node.sides[place_of(said.group)])
        self._unanswered.append((said, line))
        if said.term:
            line.say_here(said.argv, said.term)
        else:
            line.say(said.argv)

    def close(self) -> None:
        """Close the internal sessions."""
        self.is_over = True
        self._steps.close()
        for line in [*(line for free in self._free.values() for line in free), *(line for _, line in self._unanswered)]:
            line.close()
        self._free.clear()
        self._unanswered.clear()


def leads(side: Side, term: Term) -> bool:
    """Whether this node leads the shard in `term`. No lease is required: its proposals may still commit, so the
    operation must keep waiting for them."""
    return side.shard.raft.leader is not None and side.shard.raft.term == term


def expect(answer: bytes, wanted: object = None) -> None:
    """Raise FailedError unless the answer is `wanted`, by default OK."""
    if answer != (ENCODED_OK if wanted is None else encode(wanted, 2)):
        raise FailedError(answer)
