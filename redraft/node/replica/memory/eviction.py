"""Evicts chosen keys from one shard: the leader logs their deletion, and a follower asks the leader to.

Evictions are logged like client commands, never inside a transaction. An earlier in-flight write may remove the TTL of
a chosen key, so under a `volatile` policy REDRAFT EVICT skips keys without one. Until all nodes support that command,
`PEXPIREAT key 0 XX` is used instead, or UNLINK for other policies.

A request names the index at which its sender measured the excess. The leader deducts the later evictions that the
sender did not know of, so concurrent or repeated requests free the same excess only once.

Invariant: `taken` holds exactly the keys of the pending evictions, and no key is in two of them.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from itertools import takewhile
from typing import NamedTuple

from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.ids import NO_NODE, NodeId
from redraft.keyspace import database_memory
from redraft.keyspace.cold.store import ColdReadError
from redraft.levels import EVICTIONS
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections
from redraft.node.replica.access.watches import Watches
from redraft.node.replica.memory.eviction_candidates import DbKey, EvictionCandidates
from redraft.node.transport.messages import EvictionReply, EvictionRequest
from redraft.shard.batch import Batch
from redraft.slots import key_slot

REQUEST_TIMEOUT_MS = 1000
HISTORY_EVICTIONS = 1024
"""How many applied evictions a leader remembers. A requester that is further behind has to catch up first."""

Requester = tuple[NodeId, int]
"""A node and its request series."""


@dataclass(slots=True)
class Freed:
    """The memory that one logged eviction frees."""

    size_bytes: int
    known_bytes: dict[Requester, int]
    """How much of it each requester has asked for, or has had deducted from a request."""


class LoggedEviction(NamedTuple):
    """An eviction that this node has batched as the leader, and not yet applied."""

    batch: Batch
    db_keys: list[DbKey]
    freed: Freed
    logged_bytes: int
    """The size of the eviction commands in the log, which does not count as data growth."""
    replies: list[tuple[NodeId, EvictionRequest]]
    """The requests to answer once it is applied."""


@dataclass(slots=True)
class RequestedEviction:
    """An eviction that this node has asked the leader for, and not yet applied."""

    sizes: dict[DbKey, int]
    sent_ms: int
    index: int | None = None
    """The index in the leader's reply."""


class Evictor:
    """The pending evictions of one shard."""

    def __init__(
        self, node: NodeConnections[ShardState], state: ShardState, candidates: EvictionCandidates, watches: Watches
    ) -> None:
        self._node = node
        self.state = state
        self._shard = state.shard
        self.candidates = candidates
        self._peers = node.peers
        self._watches = watches
        self.taken: set[DbKey] = set()
        """The keys that must not be chosen again."""
        self.pending_bytes = 0
        """The memory that the pending evictions will free."""
        self.evicted_keys = 0
        self._logged: deque[LoggedEviction] = deque()
        self._history: deque[tuple[int, Freed]] = deque(maxlen=HISTORY_EVICTIONS)
        """The applied evictions of this term, with their indexes."""
        self._requested: dict[int, RequestedEviction] = {}
        self._requested_term = 0
        self._series = 0
        self._number = 0
        self._commands = {name: _own_command(node.table, name) for name in (b"redraft|evict", b"unlink", b"pexpireat")}

    def size_of(self, db_key: DbKey) -> int:
        """The memory that evicting a key frees; 0 if it does not exist."""
        keyspace = self._shard.keyspace
        key = db_key[1]
        if (database := keyspace.maybe_database(db_key[0])) is None:
            return 0
        try:
            size = database_memory.usage_bytes(database, key)
        except ColdReadError:
            return 0
        return size + keyspace.indexes.share_bytes(database, key) if size and keyspace.indexes.contents else size

    def incoming_bytes(self) -> int:
        """The estimated growth from the writes that this node has admitted and not yet applied."""
        if not self.state.is_ready_leader or self.candidates.duplicate_slots():
            return 0  # migrating keys need no quota; client writes count once they are applied
        written = sum([batch.logged_bytes for batch in self._shard.unapplied()])
        return max(0, written - sum([batch.logged_bytes for batch in self._logged]))

    def evict(self, sizes: dict[DbKey, int]) -> None:
        """Start evicting keys that this node chose."""
        if self.state.is_ready_leader:
            self._log(sizes, (NO_NODE, 0), is_volatile=self.candidates.is_volatile)
        else:
            self._request(sizes)

    def collect(self) -> None:
        """End the pending evictions that have been applied or lost."""
        while self._logged and self._logged[0].batch.applied:
            done = self._logged.popleft()
            self._release(done.db_keys, done.freed.size_bytes)
            if done.batch.index is not None:
                self.evicted_keys += len(done.db_keys)
                self._history.append((done.batch.index, done.freed))
            for sender, request in done.replies:
                self._reply(sender, request)
        if self._requested:
            self._collect_requested()

    def _release(self, db_keys: list[DbKey], size_bytes: int) -> None:
        self.taken.difference_update(db_keys)
        self.pending_bytes -= size_bytes

    # At a follower.

    def _request(self, sizes: dict[DbKey, int]) -> None:
        shard = self._shard
        if not self._requested:
            self._series = self._node.random.getrandbits(62)
            self._requested_term = shard.raft.term
        self._number += 1
        self._requested[self._number] = RequestedEviction(sizes, self._node.steady_ms)
        self.taken.update(sizes)
        size = sum(sizes.values())
        is_volatile = self.candidates.is_volatile
        self.pending_bytes += size
        request = EvictionRequest(
            shard.group, self._series, self._number, shard.applied.index, is_volatile, list(sizes), size
        )
        self._peers.send_eviction(shard.raft.leader_id, request, sum([len(key) for _, key in sizes]))

    def on_reply(self, reply: EvictionReply) -> None:
        """Record the index at which a request is complete."""
        if reply.series == self._series and reply.number in self._requested:
            self._requested[reply.number].index = reply.index

    def _collect_requested(self) -> None:
        shard = self._shard
        oldest = next(iter(self._requested.values()))
        is_lost = shard.raft.term != self._requested_term or self._node.steady_ms - oldest.sent_ms > REQUEST_TIMEOUT_MS
        for number, request in list(self._requested.items()):
            if is_lost or (request.index is not None and request.index <= shard.applied.index):
                del self._requested[number]
                self._release(list(request.sizes), sum(request.sizes.values()))

    # At the leader.

    def on_request(self, sender: NodeId, request: EvictionRequest) -> None:
        """Evict the keys that a follower chose. A request that this node cannot serve is left to time out."""
        leader = self._shard.raft.leader
        history = self._history
        if leader is None or not self.state.is_ready_leader or self.candidates.is_volatile > request.is_volatile:
            return
        self.collect()
        if request.applied_index >= (history[0][0] if len(history) == history.maxlen else leader.first_index - 1):
            requester = sender, request.series
            self._log(self._still_needed(requester, request), requester, is_volatile=request.is_volatile)
        if self._logged:
            self._logged[-1].replies.append((sender, request))
        else:
            self._reply(sender, request)

    def _still_needed(self, requester: Requester, request: EvictionRequest) -> dict[DbKey, int]:
        """The requested keys that remain after deducting the evictions that the requester did not know of."""
        unseen = [batch.freed for batch in self._logged]
        unseen += [
            freed for _, freed in takewhile(lambda each: each[0] > request.applied_index, reversed(self._history))
        ]
        wanted_bytes = request.size_bytes
        for freed in unseen:
            known_bytes = freed.known_bytes.get(requester, 0)
            deducted = min(wanted_bytes, freed.size_bytes - known_bytes)
            freed.known_bytes[requester] = known_bytes + deducted
            wanted_bytes -= deducted
        is_reduced = wanted_bytes < request.size_bytes
        sizes = {}
        frozen = self.candidates.frozen_slots()
        for db_key in request.keys:
            if (frozen and key_slot(db_key[1]) in frozen) or self.candidates.is_locked(db_key):
                continue
            if db_key not in self.taken and (size := self.size_of(db_key)):
                if is_reduced and 2 * wanted_bytes < size:  # rounded, since replicas estimate sizes differently
                    break
                sizes[db_key] = size
                wanted_bytes -= size
        return sizes

    def _reply(self, sender: NodeId, request: EvictionRequest) -> None:
        reply = EvictionReply(request.group, request.series, request.number, self._shard.applied.index)
        self._peers.send_eviction(sender, reply)

    def _log(self, sizes: dict[DbKey, int], requester: Requester, *, is_volatile: bool) -> None:
        """Add the deletion of the keys to the open batch."""
        self.state.activate()
        for number in sorted({number for number, _ in sizes}):
            db_keys = [db_key for db_key in sizes if db_key[0] == number]
            keys = [key for _, key in db_keys]
            if self._node.table.level >= EVICTIONS:
                name = b"redraft|evict"
                argvs = [[b"REDRAFT", b"EVICT", b"VOLATILE" if is_volatile else b"ANY", *keys]]
            elif is_volatile:
                name = b"pexpireat"
                argvs = [[b"PEXPIREAT", key, b"0", b"XX"] for key in keys]
            else:
                name = b"unlink"
                argvs = [[b"UNLINK", *keys]]
            command = self._commands[name]
            batch = self._shard.batch
            logged_bytes = 0
            for argv in argvs:
                logged_bytes -= self._shard.batch.logged_bytes
                batch = self._shard.add_write(None, command, argv, number)
                logged_bytes += batch.logged_bytes
                if self._watches.watchers:
                    self._watches.on_batched(command, argv, number, batch)
            size = sum([sizes[db_key] for db_key in db_keys])
            self._logged.append(LoggedEviction(batch, db_keys, Freed(size, {requester: size}), logged_bytes, []))
            self.taken.update(db_keys)
            self.pending_bytes += size

    def on_leadership_lost(self) -> None:
        """Discard the logged evictions, whose outcome this node will not learn."""
        for batch in self._logged:
            self._release(batch.db_keys, batch.freed.size_bytes)
        self._logged.clear()
        self._history.clear()

    def check(self) -> None:
        """Assert the invariants."""
        db_keys = [db_key for batch in self._logged for db_key in batch.db_keys]
        db_keys += [db_key for request in self._requested.values() for db_key in request.sizes]
        assert sorted(db_keys) == sorted(self.taken)
        assert bool(self.pending_bytes) == bool(self.taken)


def _own_command(table: CommandTable, name: bytes) -> Command:
    """A copy of a command for the node's own use, so that INFO does not count it among those of clients."""
    found = table.find(name)
    assert found is not None
    return found.copy()
