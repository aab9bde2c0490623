"""Linearizable follower reads using ReadIndex (Ongaro's thesis, section 6.4), on both follower and leader.

A read must see every write acknowledged before it began. Once per tick, the follower requests a read index for all
reads that have arrived. The leader replies immediately if it holds a lease, otherwise after a heartbeat round. Once the
follower has applied that index it executes the reads, in batches (`read_batcher`), which offloads the leader.

Expiry is decided by the log (`shard`), so all replicas agree. A read of a key that has expired by the leader's clock
must wait for a new entry. The leader therefore sends its time with the index, and such reads are forwarded to it.

Reads are also forwarded if the index or the entries do not arrive in time, or if they are pipelined with a write. A
blocking read (XREAD) blocks locally. A stale read (`stale`, READONLY) uses the local estimate of the time and waits
only for the session's own writes.

Invariants: a session has at most one group of reads waiting and is blocked meanwhile; a round is requested only after
its reads have arrived.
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
"""Raft ticks after which waiting reads are forwarded to the leader."""
_STALE = Permission(Right.STALE, ALWAYS)


class Round:
    """Reads waiting for the same read index."""

    __slots__ = ("as_of", "index", "number", "reads", "sent_to", "ticks", "time_ms")

    def __init__(self, number: int, reads: list[Reading], as_of: int) -> None:
        self.number = number
        self.reads = reads
        self.as_of = as_of
        """The sequence number at which the index was requested."""
        self.sent_to = NOBODY
        """(node, term, shard epoch) of the request."""
        self.index: Index | None = None
        """The entry that must be applied first; None until the leader has answered."""
        self.time_ms: int | None = None
        """The leader's time, which decides whether keys have expired; None to use this node's own."""
        self.ticks = 0


class Reads:
    """Tracks local reads waiting for a read index, and answers other nodes' read index requests."""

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
        """Reads received since the last read index request."""
        self._rounds: dict[int, Round] = {}
        self._open_question = 0
        """Number of the outstanding read index request; 0 for none."""
        self._next_number = 1
        self._remote_questions: dict[int, tuple[NodeId, int]] = {}
        """On the leader: sender and request number of each remote request, by read index context."""
        self._own_questions: dict[int, int] = {}
        """On the leader: sequence number of each request made for local sessions, by context."""
        self.confirmed_as_of = -1
        """Sequence number of the latest local request whose read index is confirmed and applied."""
        self._next_context = 1
        self._leader_commit = Index(0)

    # Local reads.

    def take(self, session: Session, commands: list[list[bytes]], command: Command | None = None) -> None:
        """Queue reads for the next round and block the session. `command` is their common command, if known."""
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
        """Unblock a blocking read that is still waiting for its read index."""
        for reads in (self.gathered, *[found.reads for found in self._rounds.values()]):
            reads[:] = [reading for reading in reads if reading[0] is not session]
        self._desk.unblock(session, reply)

    def ask(self) -> None:
        """Request a read index for the queued reads. Called before the tick's frames are sent."""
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
        """Handle the leader's read index reply."""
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
        """Execute the rounds whose read index has been applied."""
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
        """Execute each session's reads separately, through the dispatcher."""
        resumed: list[Session] = []
        for session, commands, _ in reads:
            if session.closed:
                continue
            waited = session.blocked is not None
            later = self._desk.set_backlog_aside(session)
            self._turns.begin()
            if permission is _STALE:  # expire keys by the current time, not the last entry's
                with self._shard.present.as_of(self._state.state_ms):
                    self._router.route(session, commands, None, permission)
            else:
                self._router.route(session, commands, None, permission)
            session.backlog.extend(later)  # now: a later session's script may check for pending replies
            if waited:  # else the caller is still dispatching this session
                resumed.append(session)
        for session in resumed:
            self._desk.resume(session)

    def _find_due(self, session: Session, commands: list[list[bytes]]) -> bool:
        return any(
            self._shard.present.finds_due(self._node.table.lookup_forwarded(argv), [argv], session.database)
            for argv in commands
        )

    def begin_again(self) -> None:
        """Reroute all waiting reads after a slot map change."""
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
            else:  # it reports on this node (INFO)
                self.execute_alone([(session, commands, None)], _STALE)

    def _forward(
        self, session: Session, commands: list[list[bytes]], refused_by: tuple[NodeId, Term, int], *, waits_here: bool
    ) -> None:
        request = ForwardedRequest(session, commands)
        request.may_wait = self._may_wait(commands)
        request.waits_here = request.may_wait and waits_here and self._shard.is_held
        if request.waits_here:  # it needs another read index; other reads may go to the same node
            request.refused_by = refused_by
        self._needs_leader.emit(request)

    def tick(self) -> None:
        """Forward reads that have waited too long. Called on each Raft tick."""
        for found in list(self._rounds.values()):
            found.ticks += 1
            if found.ticks >= PATIENCE_TICKS:
                self._drop(found)

    def needs_ticks(self) -> bool:
        """Whether any reads are waiting; ticks are needed to request their index or time them out."""
        return bool(self._rounds or self.gathered)

    def _drop(self, found: Round) -> None:
        del self._rounds[found.number]
        if found.number == self._open_question:
            self._open_question = 0
        self._pass_on(found.reads)

    def on_lost(self, peer: NodeId) -> None:
        """Handle a peer's loss of leadership or link. Rounds awaiting its reply are forwarded. Its own requests are
        dropped, since it may reuse their numbers after a restart."""
        for found in [each for each in self._rounds.values() if each.sent_to[0] == peer and each.index is None]:
            self._drop(found)
        self._remote_questions = {
            context: asked for context, asked in self._remote_questions.items() if asked[0] != peer
        }

    # A leader without a lease.

    def ask_majority(self) -> int:
        """Request a read index covering all input received so far. Returns its context."""
        context = self._new_context()
        self._own_questions[context] = next(self._desk.moments)
        self._shard.raft.read_index([context], self._node.monotonic_ms())
        return context

    def maybe_permission(self, read: ReadState) -> Permission | None:
        """Return the read permit for an applied index from `ask_majority`; None if leadership was lost since."""
        assert read.index <= self._shard.applied.index
        as_of = self._own_questions.pop(read.context, None)
        if as_of is None:
            return None
        self.confirmed_as_of = as_of
        return Permission(Right.INDEX, as_of)

    # Requests from followers.

    def _new_context(self) -> int:
        """A context number that no other read index request has used."""
        self._next_context += 1
        return self._next_context

    def on_question(self, sender: NodeId, number: int, epoch: int = 0) -> None:
        """Handle a read index request. `epoch` is the shard epoch known to the sender."""
        node = self._node
        if 0 < epoch < node.config.table.epoch_of(self._shard.group):
            self._peers.send_read_index(sender, ReadIndex(number, refused=True, group=self._shard.group))
        elif self._leadership.permission() is not None:  # the cached flag may be stale after quiescence
            self._answer(sender, number, self._shard.raft.commit_index)
        elif self._shard.raft.leader is not None:
            context = self._new_context()
            self._remote_questions[context] = (sender, number)
            self._shard.raft.read_index([context], node.monotonic_ms())
        else:
            self._peers.send_read_index(sender, ReadIndex(number, refused=True, group=self._shard.group))

    def on_read_states(self, reads: Iterable[ReadState]) -> list[ReadState]:
        """Answer the confirmed read indexes that peers requested, and return the local ones."""
        own = []
        for read in reads:
            if read.context in self._remote_questions:
                self._answer(*self._remote_questions.pop(read.context), read.index)
            else:
                own.append(read)
        return own

    def _answer(self, sender: NodeId, number: int, index: Index) -> None:
        shard = self._shard
        shard.raft.tell_commit()  # the follower needs the commit index before it can read
        shard.present.set_clock(self._clocks.now_ms())
        answer = ReadIndex(number, index, shard.present.clock_ms, group=shard.group)
        self._peers.send_read_index(sender, answer)

    def on_leadership_lost(self) -> None:
        """Refuse the pending read index requests of peers, and drop the local ones."""
        for sender, number in self._remote_questions.values():
            refusal = ReadIndex(number, refused=True, group=self._shard.group)
            self._peers.send_read_index(sender, refusal)
        self._remote_questions.clear()
        self._own_questions.clear()

    # Replication lag.

    def on_raft_message(self, message: AnyMessage) -> None:
        """Record the arrival time and commit index of a message from the leader."""
        if isinstance(message, Append | Heartbeat) and message.sender == self._shard.raft.leader_id:
            self._state.leader_heard_ns = self._node.clock.monotonic_ns()
            commit = message.commit if isinstance(message, Append) else message.whole_commit
            self._leader_commit = max(self._leader_commit, commit)

    def on_alive(self, silent_ms: int) -> None:
        """Record that a quiesced leader, which sends no heartbeats, was alive `silent_ms` ago."""
        if self._state.leader_heard_ns:
            self._state.leader_heard_ns = self._node.clock.monotonic_ns() - silent_ms * 1_000_000

    def lag_entries(self) -> int:
        """Return the number of entries known to be committed but not applied locally."""
        return max(0, self._leader_commit - self._shard.applied.index)

    def lag_ms(self) -> int:
        """Return the time since the last contact with the leader; 0 on the leader, -1 if there was none."""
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
