"""Sequences of internal commands (*words*) that a node puts into the logs of shards, and their answers.

Theory. Some things that concern two shards (a move of slots, and what is left of one) are a conversation: a word is put
into the log of one shard, wherever that is led, and what it was answered there decides on the next. So each is written
as *steps*, a generator that yields words and is sent answers; a `Talk` goes through them. The commands of a talk are
those of a session that has no connection.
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
"""The most internal commands that may be unanswered while the next one is sent."""


class FailedError(Exception):
    """A talk was broken off; the logs show how far it got."""


class Said(NamedTuple):
    """An internal command for the log of a shard."""

    group: GroupId
    argv: list[bytes]
    term: Term = Term(0)
    """The term in which this node must lead that shard, if nobody else may say it; else 0."""
    hears: Callable[[bytes], None] | None = None
    """Called with the answer, if the next command need not wait for it; may raise FailedError. The steps are then sent
    nothing."""


Steps = Generator[Said | None, bytes, None]
"""A generator that yields internal commands and is sent their answers. It yields None to wait for all answers."""


class Line:
    """Sends internal commands to a shard's leader, one after the other."""

    def __init__(self, node: NodeState[Side], desk: Desk, side: Side) -> None:
        self._desk = desk
        self._side = side
        self._session = Session(desk.new_id(), "", "", RequestParser(NO_LIMITS), node.steady_ms)
        self._session.is_guest, self._session.whole = True, self._session
        desk.parts[self._session.id] = self._session

    def say_here(self, argv: list[bytes], term: Term) -> None:
        """Put a word into the log of a shard that this node leads in a term. Raises FailedError if it does not."""
        if not leads(self._side, term):
            raise FailedError
        self._side.forwarding.add_internal(self._session, [argv])
        self._side.stir()

    def say(self, argv: list[bytes]) -> None:
        """Have a word put into the shard's log."""
        request = ForwardedRequest(self._session, [argv])
        request.is_internal = request.writes = True
        request.packed = pack_large(argv)
        self._side.forwarding.forward(request)
        self._side.stir()
        self._side.forwarding.step()  # at once: nothing else may wake this node before the next Raft tick

    def maybe_answer(self) -> bytes | None:
        """The answer to the last command, once it has come."""
        session = self._session
        if not session.out or session.blocked is not None or session.segments:
            return None
        answer = b"".join(session.out)
        session.out.clear()
        return answer

    def close(self) -> None:
        """Say nothing more."""
        self._desk.close(self._session)
        del self._desk.parts[self._session.id]


class Talk:
    """Goes through steps, as answers come."""

    def __init__(self, node: NodeState[Side], desk: Desk, steps: Steps, term: Term) -> None:
        """`term` is the term in which this node leads the shard that the talk is for."""
        self._node = node
        self._desk = desk
        self._steps, self.term = steps, term
        self._free: dict[GroupId, list[Line]] = {}
        """Lines on which nothing waits for an answer."""
        self._unanswered: deque[tuple[Said, Line]] = deque()
        """The words that are not answered yet, in order."""
        self._most_unanswered = MOST_UNANSWERED
        self._has_begun = False
        self.is_over = False

    def step(self) -> None:
        """Go on, as far as words were answered."""
        if self.is_over:
            return
        try:
            try:
                answer = self._maybe_answer()
            except FailedError as error:
                # What was said behind that word has failed as well.
                self._unanswered = deque((said._replace(hears=lambda _: None), line) for said, line in self._unanswered)
                self._say(self._steps.throw(error))
                return
            if answer is not None:
                said = self._steps.send(answer) if self._has_begun else next(self._steps)
                self._has_begun = True
                self._say(said)
                if not self._unanswered:  # it waits for all answers, and has them
                    self.step()
        except (StopIteration, FailedError) as end:
            log.debug("a talk with other shards is over: %r", end)
            self.close()

    def _maybe_answer(self) -> bytes | None:
        """The value to send to the steps now; None while they have to wait. Raises FailedError."""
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
        """Say nothing more."""
        self.is_over = True
        self._steps.close()
        for line in [*(line for free in self._free.values() for line in free), *(line for _, line in self._unanswered)]:
            line.close()
        self._free.clear()
        self._unanswered.clear()


def leads(side: Side, term: Term) -> bool:
    """Whether this node leads a shard in `term`. It need not have a lease: what it has put
    into the log may still be committed, so nothing is over before that is answered."""
    return side.shard.raft.leader is not None and side.shard.raft.term == term


def expect(answer: bytes, wanted: object = None) -> None:
    """Raise FailedError unless the answer is `wanted`, by default OK."""
    if answer != (ENCODED_OK if wanted is None else encode(wanted, 2)):
        raise FailedError(answer)
