"""Derives a session's stage from the state of the node at one instant."""

from __future__ import annotations

from collections.abc import Iterable
from operator import itemgetter

from redraft.common.request_latency import FSYNC, LOCKS, OTHER, REPLICATION
from redraft.ids import GroupId
from redraft.node.base.slot_map import shard_index_of
from redraft.node.clients.registry import HELD
from redraft.node.clients.session import Session
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices
from redraft.node.transactions.attempt import Attempt
from redraft.node.transactions.coordinator import Coordinator
from redraft.node.transactions.operation import Operation


class Waits:
    """What sessions wait for at this node. It caches, so it is valid only until the node does more work."""

    def __init__(self, node: NodeServices[ShardContext], coordinator: Coordinator, *, is_persisting: bool) -> None:
        self._node = node
        self._registry = node.registry
        self._coordinator = coordinator
        self._log_stage = FSYNC if is_persisting else REPLICATION
        self._coordinated: dict[Session, Attempt | Operation] = {}
        if coordinator.queue or coordinator.attempts:
            attempts = [each for each in coordinator.attempts.values() if not each.has_replied]
            self._coordinated.update({each.session: each for each in coordinator.queue})
            self._coordinated.update({operation.session: each for each in attempts for operation in each.operations})
        self._parts: list[tuple[Session, set[Session]]] | None = None

    def _parts_of(self, session: Session) -> list[Session]:
        """The unfinished sub-sessions that carry a session's commands."""
        if self._parts is None:
            parts = self._registry.sub_sessions.values()
            self._parts = [(each, self.clients_of(each.id)) for each in parts if not each.is_done()]
        return [each for each, clients in self._parts if session in clients]

    def clients_of(self, session_id: int) -> set[Session]:
        """The sessions whose commands a session carries: its own, its parent's or those of a batch."""
        registry = self._registry
        if (calls := registry.batched_calls.get(session_id)) is not None:
            senders: set[Session] = {*map(itemgetter(0), calls())}
            return senders.union(*[self.clients_of(each.id) for each in senders & {*registry.sub_sessions.values()}])
        session = registry.clients.get(session_id) or registry.sub_sessions.get(session_id)
        return set() if session is None else {session.parent or session}

    def is_coordinated(self, session: Session) -> bool:
        """Whether a session waits for a cross-shard operation."""
        return session in self._coordinated

    def stage_of(self, session: Session) -> str:
        """A session's stage. It is OTHER while another node has its commands."""
        if session.segments:
            return self._log_stage
        if session.blocked is None:
            return OTHER
        if session.blocked.kind == "lock":
            return LOCKS
        if self.is_coordinated(session):
            return self._operation_stage(self._coordinated[session])
        if session.blocked is HELD and any(each.reads.has_reader(session) for each in self._node.awake):
            return REPLICATION
        if self._registry.sub_sessions and session.id not in self._registry.sub_sessions:
            return _first_known(map(self.stage_of, self._parts_of(session)))
        return OTHER

    def stage_of_shard(self, group: GroupId) -> str:
        """The stage of a commit that this node may be logging in a shard."""
        return self._log_stage if self._node.shards[shard_index_of(group)].shard.has_writes() else OTHER

    def _operation_stage(self, work: Attempt | Operation) -> str:
        if isinstance(work, Operation):
            running = self._coordinator.attempts.values()
            return LOCKS if any(work.keys.conflicts(each.locks.keys) for each in running) else OTHER
        locks = work.locks
        if work.ballot is not None:
            return _first_known(self.stage_of_shard(each.group) for each in locks.claims.values())
        if locks.extending or locks.claims.keys() - locks.grants.keys():
            return LOCKS
        return REPLICATION if work.must_poll else OTHER


def _first_known(stages: Iterable[str]) -> str:
    return next((each for each in stages if each != OTHER), OTHER)
