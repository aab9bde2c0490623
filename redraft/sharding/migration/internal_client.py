"""Lets a multi-step job submit internal commands to the shards' logs.

A slot migration, its cleanup and slot recovery each send a command to a shard's leader, and choose the next one from
the reply. They are coroutines that await the methods of `ShardLogs`, and run as a `LogJob`. That is a `PacedTask`: it
sends at most one command for each call of `step`, which is how `manager.py` throttles it. The commands are issued by
internal sessions, which have no connection.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from redraft.ids import GroupId, Term
from redraft.node.base.coroutines import Future, PacedTask, Steps, next_step
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.state import NodeState
from redraft.node.dispatch.forward_request import INTERNAL, ForwardedRequest
from redraft.node.sessions.internal_sessions import new_internal_session
from redraft.node.sessions.origin import Origin, SessionKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.shard_context import ShardContext
from redraft.resp.encoder import ENCODED_OK, encode
from redraft.resp.parser import pack_large
from redraft.sharding.migration.commit_delay import CommitDelay

log = logging.getLogger("redraft.cluster")

MAX_UNANSWERED = 6
"""Maximum number of pipelined internal commands awaiting a reply."""


class JobFailedError(Exception):
    """A job was aborted; the shard logs record how far it got. Its argument, if any, is the reply that ended it."""


class InternalCommand(NamedTuple):
    """An internal command for the log of a shard."""

    group: GroupId
    argv: list[bytes]
    term: Term = Term(0)
    """If nonzero, the command must not be forwarded, and this node must lead the shard in this term."""


class InternalClient:
    """Sends internal commands to a shard's leader, one at a time."""

    def __init__(self, node: NodeState[ShardContext], registry: SessionRegistry, shard_ctx: ShardContext) -> None:
        self._registry = registry
        self._shard_ctx = shard_ctx
        self._session = new_internal_session(registry, SessionKind.NODE, Origin(node.id), node.steady_ms)
        self._session.parent = self._session
        registry.sub_sessions[self._session.id] = self._session

    def submit_locally(self, argv: list[bytes], term: Term) -> None:
        """Submit a command locally. Raises JobFailedError unless this node leads the shard in `term`."""
        if not leads(self._shard_ctx, term):
            raise JobFailedError
        self._shard_ctx.forwarder.add_internal(self._session, [argv])
        self._shard_ctx.activate()

    def submit(self, argv: list[bytes]) -> None:
        """Submit a command to the shard's leader, forwarding it if necessary."""
        request = ForwardedRequest(self._session, [argv], INTERNAL, pack_large(argv), writes=True)
        self._shard_ctx.forwarder.forward(request)
        self._shard_ctx.activate()
        self._shard_ctx.forwarder.step()  # send now: the node might otherwise sleep until the next Raft tick

    def has_answer(self) -> bool:
        """Whether the reply to the last command has arrived."""
        session = self._session
        return bool(session.out) and session.blocked is None and not session.segments

    def maybe_answer(self) -> bytes | None:
        """Return the reply to the last command, or None if it is pending."""
        session = self._session
        if not self.has_answer():
            return None
        answer = b"".join(session.out)
        session.out.clear()
        return answer

    def close(self) -> None:
        """Close the internal session."""
        self._registry.close(self._session)
        self._session.parent = None  # ends a reference cycle


OnReply = Callable[[bytes], None]
"""Takes the encoded reply to a command. It may raise JobFailedError."""


def ignore_reply(reply: bytes) -> None:
    """The `OnReply` of a command whose failure does not matter."""


class _Unanswered(NamedTuple):
    """A command that has been sent, and whose reply has not been handled."""

    group: GroupId
    client: InternalClient
    on_reply: OnReply


class ShardLogs:
    """One job's way to the shards' logs. Replies are handled in the order of their commands.

    Each `async` method may raise the JobFailedError with which an earlier command's `OnReply` has rejected its reply.
    """

    def __init__(self, node: NodeState[ShardContext], registry: SessionRegistry) -> None:
        self._node = node
        self._registry = registry
        self._free: dict[GroupId, list[InternalClient]] = {}
        """Idle internal clients, by shard."""
        self._unanswered: deque[_Unanswered] = deque()
        self.delay = CommitDelay()
        self._sent_ms: dict[InternalClient, int] = {}
        """When each command was sent whose round trip is not recorded yet."""

    async def call(self, command: InternalCommand) -> bytes:
        """Send a command, and return its encoded reply."""
        replies: list[bytes] = []
        self._submit(command, replies.append)
        await self.drain()
        return replies[0]

    async def send(self, command: InternalCommand, on_reply: OnReply) -> None:
        """Pipeline a command. Returns in a later step, once fewer than `MAX_UNANSWERED` commands are in flight."""
        self._submit(command, on_reply)
        await self._await_replies(MAX_UNANSWERED - 1)

    async def drain(self) -> None:
        """Wait until all commands so far are answered."""
        if self._unanswered:
            await self._await_replies(0)

    async def wait_for(self, future: Future[None]) -> None:
        """Wait for something other than a reply, and then handle the replies that have arrived meanwhile."""
        if not future.is_done:
            await future
            self._handle_replies()

    async def _await_replies(self, max_unanswered: int) -> None:
        """Wait for at least one step, so that the throttle admits each command separately."""
        while True:
            await next_step()
            self._handle_replies()
            if len(self._unanswered) <= max_unanswered:
                return

    def _handle_replies(self) -> None:
        while self._unanswered:
            oldest = self._unanswered[0]
            reply = oldest.client.maybe_answer()
            if reply is None:
                return
            self._unanswered.popleft()
            self._free.setdefault(oldest.group, []).append(oldest.client)
            try:
                oldest.on_reply(reply)
            except JobFailedError:
                # The commands that were pipelined after the failed one fail too.
                self._unanswered = deque(later._replace(on_reply=ignore_reply) for later in self._unanswered)
                raise

    def _submit(self, command: InternalCommand, on_reply: OnReply) -> None:
        free = self._free.get(command.group)
        if free:
            client = free.pop()
        else:
            client = InternalClient(self._node, self._registry, self._node.shards[shard_index_of(command.group)])
        self._unanswered.append(_Unanswered(command.group, client, on_reply))
        self._sent_ms[client] = self._node.steady_ms
        if command.term:
            client.submit_locally(command.argv, command.term)
        else:
            client.submit(command.argv)

    def time_answers(self, *, is_throttled: bool) -> None:
        """Record the round trips that have ended. Unthrottled commands do not count: they wait for each other."""
        if not is_throttled:
            self._sent_ms.clear()
        for client in [client for client in self._sent_ms if client.has_answer()]:
            self.delay.record(self._node.steady_ms - self._sent_ms.pop(client))

    def count_unanswered(self) -> int:
        """The number of commands in flight."""
        return sum([not command.client.has_answer() for command in self._unanswered])

    def close(self) -> None:
        """Close the internal sessions."""
        for clients in self._free.values():
            for client in clients:
                client.close()
        for command in self._unanswered:
            command.client.close()
        self._free.clear()
        self._sent_ms.clear()
        self._unanswered.clear()


class LogJob(PacedTask[None]):
    """A job that sends its commands through `logs`, which it closes when it ends."""

    def __init__(self, run: Callable[[], Coroutine[Any, Any, None]], logs: ShardLogs, term: Term) -> None:
        """The first step calls `run`. `term` is the term in which this node leads the job's shard."""
        super().__init__(_started_later(run))
        self.logs = logs
        self.term = term

    def step(self) -> None:
        """Continue the job if the replies that it needs have arrived. A failure just ends it."""
        try:
            super().step()
        except JobFailedError as error:
            log.debug("multi-step job failed: %r", error)
            self.set(None)
        if self.is_done:
            self.close()

    def close(self) -> None:
        super().close()
        self.logs.close()


def _started_later(run: Callable[[], Coroutine[Any, Any, None]]) -> Steps[None]:
    """A throttled job may never get a step, and Python warns about a coroutine that is dropped before its first."""
    yield from run().__await__()


def leads(shard_ctx: ShardContext, term: Term) -> bool:
    """Whether this node leads the shard in `term`. No lease is required: its proposals may still commit, so the
    job must keep waiting for them."""
    return shard_ctx.shard.raft.leader is not None and shard_ctx.shard.raft.term == term


def expect(answer: bytes, wanted: object = None) -> None:
    """Raise JobFailedError unless the answer is `wanted`, by default OK."""
    if answer != (ENCODED_OK if wanted is None else encode(wanted, 2)):
        raise JobFailedError(answer)
