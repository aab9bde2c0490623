"""Batches reads of the same command from many clients, which halves their cost.

Consecutive writes already form runs in the shard's batch (`shard.batch`). Reads are collected separately: on a follower
until the read index is known (`read_index`), on the leader until the tick has read all input (`take`). The read permit
is checked at execution time, never earlier.

Invariant (`check`): a queued session is blocked and is queued only once.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from operator import attrgetter

from redraft.commands.command import Command
from redraft.node.base.events import Event
from redraft.node.base.read_permit import OutdatedPermissionError, Permission
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import HELD, Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import Session
from redraft.node.replica.leadership import Leadership
from redraft.resp.encoder import encode_each

Reading = tuple[Session, list[list[bytes]], Command | None]
"""A session, its reads, and their common command if known."""
Kind = tuple[Command, int, int]
"""Batch key: command, database and protocol."""
_ARRIVAL = attrgetter("arrival")


class Crowd:
    """Collects one shard's reads and executes them in batches."""

    def __init__(
        self, node: NodeState[ShardState], state: ShardState, desk: Desk, leadership: Leadership, turns: Turns
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._desk = desk
        self._leadership = leadership
        self._turns = turns
        self.gathered: dict[Kind, list[Reading]] = {}
        """The reads that this node executes as the leader before the tick ends."""
        self.unbatched: Event[[list[Reading], Permission | None]] = Event()
        """These reads could not be batched and must be dispatched one by one."""

    def take(self, session: Session, commands: list[list[bytes]], command: Command) -> None:
        """Queue reads on the leader for batched execution in this tick."""
        Desk.hold(session)
        kind = (command, session.database, session.protocol)
        if (alike := self.gathered.get(kind)) is not None:
            alike.append((session, commands, command))
        else:
            self._state.visit()
            self.gathered[kind] = [(session, commands, command)]

    def execute(self) -> None:
        """Execute the queued reads."""
        gathered, self.gathered = self.gathered, {}
        self._desk.is_crowded = False
        permission = self._leadership.standing or self._leadership.permission()
        for kind, alike in gathered.items():
            left = self._execute_kind(kind, alike, permission) if permission is not None and self._node.plain else alike
            self.unbatched.emit(left, permission)

    def give_up(self) -> list[Reading]:
        """Remove and return the gathered reads, since their slots may have left this shard."""
        gathered, self.gathered = self.gathered, {}
        return [each for alike in gathered.values() for each in alike]

    def execute_alike(self, reads: Iterable[Reading], permission: Permission) -> list[Reading]:
        """Execute reads in batches. Returns those that must be executed separately."""
        left: list[Reading] = []
        kinds: dict[Kind, list[Reading]] = {}
        for reading in reads:
            session, commands, command = reading
            if command is None or (len(commands) > 1 and len(commands) > self._turns.next_look(command)):
                left.append(reading)
            else:
                kinds.setdefault((command, session.database, session.protocol), []).append(reading)
        for kind, alike in kinds.items():
            left += self._execute_kind(kind, alike, permission)
        return left

    def _execute_kind(self, kind: Kind, alike: list[Reading], permission: Permission) -> list[Reading]:
        """Execute the reads that share a batch key. Returns those that cannot be batched. Raises
        OutdatedPermissionError."""
        command, database, protocol = kind
        shard, answer = self._shard, self._desk.answer
        left = [each for each in alike if not each[0].plain or each[0].segments]
        if left:
            alike = [each for each in alike if each[0].plain and not each[0].segments]
            if not alike:
                return left
        sessions, runs, _ = zip(*alike, strict=True)
        if permission.as_of < (arrival := max(map(_ARRIVAL, sessions))):
            raise OutdatedPermissionError(permission, arrival)
        argvs = list(chain.from_iterable(runs))
        if shard.present.finds_due(command, argvs, database):
            return left + alike
        takers = list(zip(sessions, map(len, runs), strict=True))
        replies = encode_each(shard.read_for(takers, command, argvs, database), protocol)
        if len(replies) == len(takers):
            for session, reply in zip(sessions, replies, strict=True):
                answer(session, reply)
            return left
        position = 0
        for session, own in takers:
            answer(session, b"".join(replies[position : position + own]))
            position += own
        return left

    def check(self) -> None:
        """Assert the invariant."""
        sessions = [session for alike in self.gathered.values() for session, _, _ in alike]
        assert len(sessions) == len(set(sessions))
        assert all(session.blocked is HELD or session.closed for session in sessions)
