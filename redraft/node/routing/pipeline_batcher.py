"""Batches multi-shard pipelines from many clients into one run per shard.

A run of one command costs little more than a single call (`dispatcher`, `shard.batch`) and is forwarded as one request.
But a pipeline of 16 calls over 16 shards contains no runs. So a tick's calls with the same command, database and
protocol are collected across clients into a pipeline batch, which is partitioned by shard. As in `scatter_gather`, each
sub-request runs in a sub-session and takes the normal path to the leader; reads that can be served immediately need no
sub-session. A client is answered, in order, as soon as the shards of its own keys are done.

Clients see the same behavior as without batching: calls on one key keep their order, and pipelined calls on different
keys have no ordering guarantee.

For example, one client sends `GET a`, `GET b` and another `GET c`, `GET d`. If a and d are in one shard and b and c in
another, the two runs are `GET a`, `GET d` and `GET b`, `GET c`.

A client gets a private batch if its commands are mixed or slow, or if the sender matters: stale reads, an output buffer
limit, or a very low SLOWLOG threshold. A disconnected client's calls still execute if they share a sub-request with
another client's.

Invariants (`check`): a session is in at most one batch and is blocked meanwhile; a sub-session is idle or has one
sub-request.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict, deque
from functools import partial
from itertools import chain, repeat
from typing import NamedTuple

from redraft.commands.command import Command, Kind
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.clients.registry import HELD, Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import NO_REPLY, Session
from redraft.node.replica.proxy_sessions import TOO_LARGE
from redraft.node.routing.scatter_gather import is_done, join_replies, new_part
from redraft.node.shards.context import Side
from redraft.node.stats.recorder import Observer
from redraft.resp import budget
from redraft.resp.elements import so_many, so_many_values
from redraft.resp.encoder import encode, encode_each
from redraft.shard.entry import pack_all
from redraft.shard.executor import RUN_NS, too_large
from redraft.shard.shard import Shard

MOST_CALLS = 2000
"""A batch accepts no more clients at this many calls, about one time slice of work (`scheduler`)."""
MOST_BYTES = 1 << 20
"""Size limit of a shared batch of writes, since each sub-request becomes one request and one log entry."""
MOST_FREE = 2
"""Idle sub-sessions kept per shard, to avoid creating one for each sub-request."""
APART_MS = 1000
"""How long clients' reads are batched separately after a shared batch exceeded a reply size limit."""
_TOO_LARGE = b"-" + TOO_LARGE.encode()
_OVER_BUDGET = b"-%b\r\n" % budget.TOO_LARGE.encode()


class _Share(NamedTuple):
    place: int
    part: Session
    positions: list[int]
    """The positions of its calls in the batch."""


class _Pool:
    """Calls from one or more clients that are partitioned by shard together."""

    def __init__(self, command: Command | None, map_version: int, *, is_shared: bool) -> None:
        self.command = command
        """The command common to all calls; None if they differ."""
        self.map_version = map_version
        """The slot map version used to compute the shard indexes."""
        self.reads = command is not None and command.kind is Kind.DATA_READ
        """Whether it is known to hold reads only."""
        self.is_shared = is_shared
        self.commands: list[list[bytes]] = []
        self.size = 0
        """Approximate size of the writes in bytes, for a shared batch."""
        self.places: list[int] = []
        """The shard index of each call."""
        self.senders: list[Session] = []
        """The session that sent each call."""
        self.clients: list[tuple[Session, int, int]] = []
        """Unanswered clients, each with the start and end position of its calls."""
        self.shares: list[_Share] = []
        """The outstanding sub-requests."""
        self.replies: list[bytes] = []
        self.reply_bytes = 0
        """Total size of the replies collected from sub-sessions."""
        self.may_fail = False
        """Whether a reply may be an error."""

    def put(self, positions: list[int], replies: list[bytes]) -> None:
        """Store replies at their calls' positions."""
        deque(map(self.replies.__setitem__, positions, replies), maxlen=0)

    def has_room(self, size: int) -> bool:
        """Whether the batch can accept another client with `size` bytes of writes."""
        return len(self.commands) < MOST_CALLS and self.size + size <= MOST_BYTES

    def calls_at(self, positions: list[int]) -> list[tuple[Session, list[bytes]]]:
        """Return the commands at these positions, each with its sender."""
        return [(self.senders[position], self.commands[position]) for position in positions]


class Pools:
    """Collects, partitions and completes a node's pipeline batches."""

    def __init__(
        self,
        node: NodeState[Side],
        desk: Desk,
        limits: MemoryLimits,
        observer: Observer,
        slot_map: SlotMap,
        turns: Turns,
    ) -> None:
        self._node = node
        self._desk = desk
        self._limits = limits
        self._observer = observer
        self._slot_map = slot_map
        self._turns = turns
        self.gathered: list[_Pool] = []
        """Batches that have not been dispatched yet."""
        self.has_writes = False
        """Whether an undispatched batch may contain writes."""
        self.under_way: list[_Pool] = []
        self._open: dict[tuple[Command, int, int], _Pool] = {}
        """Undispatched batches that more clients may join, by command, database and protocol."""
        self._free: defaultdict[int, list[Session]] = defaultdict(list)
        self._apart_until_ms = 0

    def may_share(self, session: Session, command: Command | None, argv: list[bytes]) -> bool:
        """Whether a client's run, starting with `argv`, may share a batch with other clients."""
        node = self._node
        if command is None or self._observer.slow_ns < RUN_NS or node.settings.output_limit_normal.hard_bytes:
            return False
        if command.kind is not Kind.DATA_READ:
            return command.goes_with_others(argv)
        is_stale = session.reads_stale or node.settings.read_consistency == "stale"
        return "fast" in command.flags and not is_stale and node.steady_ms >= self._apart_until_ms

    def take(
        self, session: Session, command: Command | None, commands: list[list[bytes]], places: list[int], size: int = 0
    ) -> None:
        """Queue a fast-path client's calls for the shards in `places`, and block it until they are answered. `command`
        is their common command or None; `size` is their size in bytes, if known."""
        Desk.hold(session)
        if command is not None and self.may_share(session, command, commands[0]):
            kind = (command, session.database, session.protocol)
            size = 0 if command.kind is Kind.DATA_READ else size or sum(map(len, chain.from_iterable(commands)))
            pool = self._open.get(kind)
            if pool is None or not pool.has_room(size) or pool.map_version != self._slot_map.version:
                pool = self._open[kind] = self._new_pool(command, is_shared=True)
            pool.size += size
        else:
            pool = self._new_pool(command, is_shared=False)
        start = len(pool.commands)
        pool.commands += commands
        pool.places += places
        pool.senders += [session] * len(commands)
        pool.clients.append((session, start, start + len(commands)))
        if command is not None:
            session.last_command = command

    def _new_pool(self, command: Command | None, *, is_shared: bool) -> _Pool:
        self.gathered.append(pool := _Pool(command, self._slot_map.version, is_shared=is_shared))
        self.has_writes = self.has_writes or not pool.reads
        return pool

    def begin(self) -> None:
        """Dispatch the queued batches, and answer the clients that complete immediately."""
        gathered, self.gathered, self.has_writes = self.gathered, [], False
        self._open.clear()
        self._desk.is_crowded = False
        for pool in gathered:
            if self._node.plain and pool.map_version == self._slot_map.version:
                self._divide(pool)
            else:
                self._give_back(pool)
        self.answer_finished()

    def _give_back(self, pool: _Pool) -> None:
        """Return a batch's calls to their clients' backlogs for rerouting. None of them may have had an effect."""
        for session, start, end in pool.clients:
            if not session.closed:
                session.backlog.extendleft(reversed(pool.commands[start:end]))
                self._desk.unblock(session, NO_REPLY)
        pool.clients = []

    def _divide(self, pool: _Pool) -> None:
        places = pool.places
        order = sorted(range(len(places)), key=places.__getitem__)  # stable, so calls for one key keep their order
        pool.replies = [b""] * len(order)
        self.under_way.append(pool)
        self._turns.begin()
        arrival, start, most_read = next(self._desk.moments), 0, 0
        if pool.command is not None and pool.reads and pool.is_shared:
            most_read = self._turns.next_look(pool.command) * len(pool.clients)
        while start < len(order):
            place = places[order[start]]
            end = bisect_right(order, place, start, key=places.__getitem__)
            positions, start = order[start:end], end
            side, commands = self._node.sides[place], list(map(pool.commands.__getitem__, positions))
            if not side.is_visited:
                side.look_at_clock()
            permission = side.leadership.standing or side.leadership.permission()
            if permission is None or len(commands) > most_read or not _read(pool, side.shard, commands, positions):
                part = self._part(pool, place)
                part.arrival = arrival
                if pool.is_shared:
                    self._desk.batched_calls[part.id] = partial(pool.calls_at, positions)
                pool.shares.append(_Share(place, part, positions))
                side.router.route(part, commands, None if pool.reads else pack_all(commands), permission)
        if not pool.shares:
            self.under_way.remove(pool)
        if most_read:
            self._answer(pool)

    def _part(self, pool: _Pool, place: int) -> Session:
        first = pool.clients[0][0]
        free = self._free[place]
        part = free.pop() if free else new_part(self._desk, self._node.steady_ms)
        part.stand_in_for(first, place, pool.map_version)
        if pool.is_shared:
            part.written = {}
        self._desk.parts[part.id] = part
        return part

    def answer_finished(self) -> None:
        """Answer the clients whose shards are all done."""
        for pool in list(self.under_way):
            done = [share for share in pool.shares if is_done(share.part) or share.part.killed]
            if not done:
                continue
            pool.shares = [] if len(done) == len(pool.shares) else [each for each in pool.shares if each not in done]
            for share in done:
                self._collect(pool, share)
                self._let_go(share)
            self._answer(pool)
            if not pool.shares:
                self.under_way.remove(pool)

    def _collect(self, pool: _Pool, share: _Share) -> None:
        """Store a sub-request's replies in its batch."""
        data = b"".join(share.part.out)
        share.part.out.clear()
        if not pool.clients:
            return
        pool.reply_bytes += len(data)
        is_over = self._limits.replies.exceeds_limit(pool.reply_bytes)
        if (
            pool.is_shared
            and pool.reads
            and (share.part.killed or data.startswith(_TOO_LARGE) or is_over or _OVER_BUDGET in data)
        ):
            pool.replies = []
            self._apart_until_ms = self._node.steady_ms + APART_MS
            self._give_back(pool)
        elif share.part.killed:  # output buffer limit exceeded
            for session, _, _ in pool.clients:
                if not session.closed:
                    self._desk.hang_up(session)
            pool.clients = []
        else:
            pool.put(share.positions, (so_many_values if pool.reads else so_many)(data, len(share.positions)))
            if is_over:
                self._drop_excess(pool, share)
            pool.may_fail = pool.may_fail or data.startswith(b"-") or b"\n-" in data
            if pool.is_shared and not pool.reads:
                _note_written(pool, share)

    def _drop_excess(self, pool: _Pool, share: _Share) -> None:
        """Replace a sub-request's last replies with errors until the batch fits the reply limit. Each leader has
        limited only its own replies."""
        for position in reversed(share.positions):
            size = len(pool.replies[position])
            if size > budget.SMALL_REPLY_BYTES and self._limits.replies.exceeds_limit(pool.reply_bytes):
                command = self._node.table.maybe_called(pool.commands[position])
                if command is not None and not command.keeps_reply:
                    pool.replies[position] = encode(too_large(command), 2)
                    pool.reply_bytes -= size

    def _let_go(self, share: _Share) -> None:
        desk, part, free = self._desk, share.part, self._free[share.place]
        del desk.parts[part.id]
        desk.batched_calls.pop(part.id, None)
        if part.killed or len(free) >= MOST_FREE:
            desk.close(part)
            return
        desk.outgoing.pop(part, None)
        desk.woken.pop(part, None)
        part.out.clear()
        part.whole = part  # an idle sub-session must not keep its last client alive
        free.append(part)

    def _answer(self, pool: _Pool) -> None:
        desk, waiting = self._desk, []
        undone = {share.place for share in pool.shares}
        for client in pool.clients:
            session, start, end = client
            if session.closed:
                continue
            if undone and not undone.isdisjoint(pool.places[start:end]):
                waiting.append(client)
            elif pool.may_fail:
                desk.finish(session, join_replies(desk, session, pool.replies[start:end]))
            else:
                desk.answer(session, b"".join(pool.replies[start:end]))
        pool.clients = waiting

    def forget(self, session: Session) -> None:
        """After a session closes, cancel the unstarted work of sub-requests that no client is waiting for."""
        if session.blocked is not HELD or session.is_guest:
            return
        desk = self._desk
        for pool in self.under_way:
            for share in [each for each in pool.shares if all(pool.senders[at].closed for at in each.positions)]:
                pool.shares.remove(share)
                desk.batched_calls.pop(share.part.id, None)
                desk.close(desk.parts.pop(share.part.id))
        self.under_way = [pool for pool in self.under_way if pool.shares]

    def check(self) -> None:
        """Assert the invariants."""
        pools = [*self.gathered, *self.under_way]
        sessions = [session for pool in pools for session, _, _ in pool.clients]
        assert len(sessions) == len(set(sessions))
        assert all(session.blocked is HELD or session.closed for session in sessions)
        busy = [share.part for pool in pools for share in pool.shares]
        free = [part for parts in self._free.values() for part in parts]
        assert len({*busy, *free}) == len(busy) + len(free)
        assert all(part.id in self._desk.parts for part in busy)
        assert not any(part.out or part.is_owed() or part in self._desk.outgoing for part in free)


def _read(pool: _Pool, shard: Shard, commands: list[list[bytes]], positions: list[int]) -> bool:
    """Execute reads directly, as `read_batcher` does, unless a key has expired. Returns whether it did."""
    command, first = pool.command, pool.clients[0][0]
    if command is None or shard.present.finds_due(command, commands, first.database):
        return False
    takers = list(zip(map(pool.senders.__getitem__, positions), repeat(1)))
    pool.put(positions, encode_each(shard.read_for(takers, command, commands, first.database), first.protocol))
    return True


def _note_written(pool: _Pool, share: _Share) -> None:
    """Copy a sub-session's last write indexes to the clients with calls in its sub-request."""
    for group, index in share.part.written.items():
        for session in map(pool.senders.__getitem__, share.positions):
            if index > session.written.get(group, 0):
                session.written[group] = index
