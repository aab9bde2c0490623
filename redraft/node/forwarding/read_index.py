"""Reads at a node that does not lead: from its own data, once they are known to be new enough.

Theory (Ongaro's thesis, section 6.4). A read is linearizable if it sees all that was acknowledged before it
began. What that is, only the leader can tell: so this node asks it, once a tick for all reads that came in meanwhile,
for a *read index*; the leader answers at once while it has a lease, or else after a round of heartbeats; and when this
node has applied that far, it executes the reads. The leader is spared the reads themselves.

Time is part of what is read, since a key is gone at its deadline for whoever reads. The log decides whether it is gone
(`shard`), so all replicas agree. But the leader has such a read wait for an entry, if a key is due by its clock: so its
time comes with the index, and a read that asks for such a key is passed on to it.

What many clients have sent alike is executed in one go (`crowd`).

Reads that nobody answers in time, or that wait for entries that do not come, are passed on to the leader like any other
command, as are those that stand with a write in one pipeline. One that may wait for its keys (XREAD) waits here. A read
that accepts stale data (`stale`, READONLY) is executed at once, by the time that this node takes it to be; it only
waits for the session's own writes.

Invariants: a session waits here with at most one run of reads, and is blocked meanwhile; a round is asked for only
after the reads in it have come in.

The file is long because it has both ends of a read index: the node that asks, and the leader that answers.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from redraft.commands import errors
from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.ids import Index, NodeId, Term
from redraft.node.base.events import Event
from redraft.node.base.read_permit import ALWAYS, Permission, Right
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import NO_REPLY, Blocked, Session
from redraft.node.dispatch.dispatcher import Router
from redraft.node.dispatch.forward_request import NOBODY, ForwardedRequest
from redraft.node.dispatch.read_batcher import Crowd, Reading
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.shard_clock import Clocks
from redraft.node.transport.outbox import Peers, ReadIndex
from redraft.raft.messages import AnyMessage, Append, Heartbeat
from redraft.raft.ready import ReadState
from redraft.resp.reply import NIL_ARRAY

PATIENCE_TICKS = 3
"""Raft ticks after which waiting reads are passed on."""
_STALE = Permission(Right.STALE, ALWAYS)


class Round:
    """Reads that wait for one index."""

    __slots__ = ("as_of", "index", "number", "reads", "sent_to", "ticks", "time_ms")

    def __init__(self, number: int, reads: list[Reading], as_of: int) -> None:
        self.number = number
        self.reads = reads
        self.as_of = as_of
        """The moment at which the index was asked for."""
        self.sent_to = NOBODY
        """The node that was asked, with the term and the shard's epoch of that time."""
        self.index: Index | None = None
        """The entry that must be applied first; None until the leader has answered."""
        self.time_ms: int | None = None
        """The leader's time, which decides whether keys have expired; None to use this node's own."""
        self.ticks = 0


class Reads:
    """The reads that wait at one node, and the read indexes that others ask it for."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        clocks: Clocks,
        crowd: Crowd,
        desk: Desk,
        leadership: Leadership,
        needs_leader: Event[[ForwardedRequest]],
        peers: Peers,
        router: Router,
        slot_map: SlotMap,
        turns: Turns,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._clocks = clocks
        self._crowd = crowd
        self._desk = desk
        self._leadership = leadership
        self._needs_leader = needs_leader
        self._peers = peers
        self._router = router
        self._slot_map = slot_map
        self._turns = turns
        self.gathered: list[Reading] = []
        """Reads that have come since the leader was last asked."""
        self._rounds: dict[int, Round] = {}
        self._open_question = 0
        """The number of the question that is not answered yet; 0 for none."""
        self._next_number = 1
        self._remote_questions: dict[int, tuple[NodeId, int]] = {}
        """Which node has asked this one, which leads, and under what number, by the read index's context."""
        self._own_questions: dict[int, int] = {}
        """The moment at which this node, which leads, has asked a majority for its own sessions, by the context."""
        self.confirmed_as_of = -1
        """The latest of those moments whose read index has come back and is applied."""
        self._next_context = 1
        self._leader_commit = Index(0)

    # Reads of sessions here.

    def take(self, session: Session, commands: list[list[bytes]], command: Command | None = None) -> None:
        """Execute reads as soon as they may be; the session does nothing else until then. `command` is what all of them
        call, where that is known."""
        if command is None and self._may_wait(commands):
            blocked = Blocked(
                "leader",
                on_timeout=lambda: self._end(session, NIL_ARRAY),
                on_error=lambda: self._end(session, CommandError(errors.UNBLOCKED)),
            )
            self._desk.block(session, blocked)
        else:
            Desk.hold(session)
        self.gathered.append((session, commands, command))

    def _may_wait(self, commands: list[list[bytes]]) -> bool:
        """Whether the reads are a single command that may block on its keys."""
        return self._node.table.lookup_forwarded(commands[0]).blocks(commands[0])

    def _end(self, session: Session, reply: Any) -> None:
        """End a session's blocking read early, before it has begun."""
        for reads in (self.gathered, *[found.reads for found in self._rounds.values()]):
            reads[:] = [reading for reading in reads if reading[0] is not session]
        self._desk.unblock(session, reply)

    def ask(self) -> None:
        """Ask the leader about what came in. Called before the tick's frames leave."""
        if not self.gathered or self._open_question:
            return
        gathered, self.gathered = self.gathered, []
        if not self._peers.linked(self._shard.raft.leader_id):
            self._pass_on(gathered)
            return
        found, raft, group = self._new_round(gathered), self._shard.raft, self._shard.group
        epoch = self._slot_map.epoch_of(group)
        found.sent_to = (raft.leader_id, raft.term, epoch)
        self._open_question = found.number
        self._peers.ask_read_index(raft.leader_id, group, found.number, epoch)

    def _new_round(self, reads: list[Reading]) -> Round:
        found = self._rounds[self._next_number] = Round(self._next_number, reads, next(self._desk.moments))
        self._next_number += 1
        return found

    def on_read_index(self, answer: ReadIndex) -> None:
        """The leader has answered a question."""
        if answer.number == self._open_question:
            self._open_question = 0
        found = self._rounds.get(answer.number)
        if found is None:
            return
        if answer.refused:
            del self._rounds[answer.number]
            self._pass_on(found.reads, found.sent_to)
            return
        found.index, found.time_ms = answer.index, answer.time_ms
        self.step()

    def step(self) -> None:
        """More was applied, or may be read: execute what has waited for it."""
        applied = self._shard.applied.index
        for found in [each for each in self._rounds.values() if each.index is not None and each.index <= applied]:
            del self._rounds[found.number]
            if found.time_ms is None:
                self.execute_alone(found.reads, _STALE)
            else:
                self._execute(found.reads, found.time_ms, Permission(Right.INDEX, found.as_of))

    def read_now(self, session: Session, commands: list[list[bytes]]) -> None:
        """Execute reads on this node's data, once the session's own writes are applied here."""
        shard = self._shard
        write_index = session.written.get(shard.group, 0)
        if write_index <= shard.applied.index:
            self.execute_alone([(session, commands, None)], _STALE)
            return
        Desk.hold(session)
        found = self._new_round([(session, commands, None)])
        found.index = Index(write_index)
        if self._peers.linked(self._shard.raft.leader_id):
            # The leader reports its commit index as soon as it is asked.
            self._peers.ask_read_index(self._shard.raft.leader_id, self._shard.group, found.number)

    def _execute(self, reads: list[Reading], time_ms: int, permission: Permission) -> None:
        self._shard.present.set_clock(self._state.state_ms if self._state.serves else time_ms)
        if self._node.plain:
            reads = self._crowd.execute_alike(reads, permission)
        if not self._state.serves:
            present: list[Reading] = []
            for reading in reads:
                session, commands, _ = reading
                if not session.closed and self._find_due(session, commands):
                    self._forward(session, commands, NOBODY, waits_here=False)
                else:
                    present.append(reading)
            reads = present
        self.execute_alone(reads, permission)

    def execute_alone(self, reads: list[Reading], permission: Permission | None) -> None:
        """Execute what each session has sent as the router does it."""
        resumed: list[Session] = []
        for session, commands, _ in reads:
            if session.closed:
                continue
            waited = session.blocked is not None
            later = self._desk.set_backlog_aside(session)
            self._turns.begin()
            if permission is _STALE:  # keys expire by a clock that does not stand still with the state's
                with self._shard.present.as_of(self._state.state_ms):
                    self._router.route(session, commands, None, permission)
            else:
                self._router.route(session, commands, None, permission)
            session.backlog.extend(later)  # at once: the next one's script may ask who is owed replies (`busy`)
            if waited:  # else whoever is looking at what it has sent goes on
                resumed.append(session)
        for session in resumed:
            self._desk.resume(session)

    def _find_due(self, session: Session, commands: list[list[bytes]]) -> bool:
        return any(
            self._shard.present.finds_due(self._node.table.lookup_forwarded(argv), [argv], session.database)
            for argv in commands
        )

    def begin_again(self) -> None:
        """Slots have moved: route every waiting read again."""
        waiting = [each for found in self._rounds.values() for each in found.reads] + self.gathered
        waiting += self._crowd.give_up()
        self._rounds.clear()
        self.gathered, self._open_question = [], 0
        for session, commands, _ in waiting:
            if not session.closed:
                session.backlog.extendleft(reversed(commands))
                self._desk.unblock(session, NO_REPLY)

    def _pass_on(self, reads: list[Reading], refused_by: tuple[NodeId, Term, int] = NOBODY) -> None:
        for session, commands, _ in reads:
            if session.closed:
                continue
            if self._node.table.lookup_forwarded(commands[0]).needs_leader:
                self._forward(session, commands, refused_by, waits_here=True)
            else:  # it tells of this node
                self.execute_alone([(session, commands, None)], _STALE)

    def _forward(
        self, session: Session, commands: list[list[bytes]], refused_by: tuple[NodeId, Term, int], *, waits_here: bool
    ) -> None:
        request = ForwardedRequest(session, commands)
        request.may_wait = self._may_wait(commands)
        request.waits_here = request.may_wait and waits_here and self._shard.is_held
        if request.waits_here:  # it needs a read index again; the same node may well execute any other
            request.refused_by = refused_by
        self._needs_leader.emit(request)

    def tick(self) -> None:
        """A Raft tick: what has waited for too long is passed on."""
        for found in list(self._rounds.values()):
            found.ticks += 1
            if found.ticks >= PATIENCE_TICKS:
                self._drop(found)

    def needs_ticks(self) -> bool:
        """Whether reads wait for an answer, which only `tick` gives up, or for the tick that asks about them."""
        return bool(self._rounds or self.gathered)

    def _drop(self, found: Round) -> None:
        del self._rounds[found.number]
        if found.number == self._open_question:
            self._open_question = 0
        self._pass_on(found.reads)

    def on_lost(self, peer: NodeId) -> None:
        """A node has lost leadership, or its link is lost. It will not answer, and its own questions are dropped, since
        it may reuse their numbers after a restart."""
        for found in [each for each in self._rounds.values() if each.sent_to[0] == peer and each.index is None]:
            self._drop(found)
        self._remote_questions = {
            context: asked for context, asked in self._remote_questions.items() if asked[0] != peer
        }

    # A leader without a lease.

    def ask_majority(self) -> int:
        """Request a read index for what has come in by now. Returns the context with which it will come back."""
        context = self._new_context()
        self._own_questions[context] = next(self._desk.moments)
        self._shard.raft.read_index([context], self._node.monotonic_ms())
        return context

    def maybe_permission(self, read: ReadState) -> Permission | None:
        """The permission that an applied read index of `ask_majority` gives; None if the lead was lost meanwhile."""
        assert read.index <= self._shard.applied.index
        as_of = self._own_questions.pop(read.context, None)
        if as_of is None:
            return None
        self.confirmed_as_of = as_of
        return Permission(Right.INDEX, as_of)

    # What others ask.

    def _new_context(self) -> int:
        """A context number that no other read index request has used."""
        self._next_context += 1
        return self._next_context

    def on_question(self, sender: NodeId, number: int, epoch: int = 0) -> None:
        """A node asks for a read index, by an epoch of the shard."""
        node = self._node
        if 0 < epoch < node.config.table.epoch_of(self._shard.group):
            self._peers.send_read_index(sender, ReadIndex(number, refused=True, group=self._shard.group))
        elif self._leadership.permission() is not None:  # `serves` may be out of date after a rest
            self._answer(sender, number, self._shard.raft.commit_index)
        elif self._shard.raft.leader is not None:
            context = self._new_context()
            self._remote_questions[context] = (sender, number)
            self._shard.raft.read_index([context], node.monotonic_ms())
        else:
            self._peers.send_read_index(sender, ReadIndex(number, refused=True, group=self._shard.group))

    def on_read_states(self, reads: Iterable[ReadState]) -> list[ReadState]:
        """Read indexes were confirmed at this leader. Answers those that other nodes asked for, and returns the
        rest."""
        own = []
        for read in reads:
            if read.context in self._remote_questions:
                self._answer(*self._remote_questions.pop(read.context), read.index)
            else:
                own.append(read)
        return own

    def _answer(self, sender: NodeId, number: int, index: Index) -> None:
        shard = self._shard
        shard.raft.tell_commit()  # it can read when it has heard of the commit
        shard.present.set_clock(self._clocks.now_ms())
        answer = ReadIndex(number, index, shard.present.clock_ms, group=shard.group)
        self._peers.send_read_index(sender, answer)

    def on_leadership_lost(self) -> None:
        """This node no longer leads: read indexes that others have asked for will not come back."""
        for sender, number in self._remote_questions.values():
            refusal = ReadIndex(number, refused=True, group=self._shard.group)
            self._peers.send_read_index(sender, refusal)
        self._remote_questions.clear()
        self._own_questions.clear()

    # How far behind this node is.

    def on_raft_message(self, message: AnyMessage) -> None:
        """A message of the group has come; those from the leader carry its commit index."""
        if isinstance(message, Append | Heartbeat) and message.sender == self._shard.raft.leader_id:
            self._state.leader_heard_ns = self._node.clock.monotonic_ns()
            commit = message.commit if isinstance(message, Append) else message.whole_commit
            self._leader_commit = max(self._leader_commit, commit)

    def on_alive(self, silent_ms: int) -> None:
        """The leader sends no heartbeats during a rest, but was known to be alive `silent_ms` ago."""
        if self._state.leader_heard_ns:
            self._state.leader_heard_ns = self._node.clock.monotonic_ns() - silent_ms * 1_000_000

    def lag_entries(self) -> int:
        """Committed entries that are not applied here, as far as the leader has told."""
        return max(0, self._leader_commit - self._shard.applied.index)

    def lag_ms(self) -> int:
        """How long ago the leader was heard of; 0 where this node leads, -1 where it never was."""
        if self._shard.raft.leader is not None:
            return 0
        return self._state.leader_silent_ms()

    def check(self) -> None:
        """Assert the invariants."""
        waiting = [session for found in self._rounds.values() for session, _, _ in found.reads]
        waiting += [session for session, _, _ in self.gathered]
        assert len(waiting) == len(set(waiting))
        assert all(session.blocked is not None for session in waiting if not session.closed)
        assert not self._open_question or self._open_question in self._rounds
