"""Repairs a replica that cannot read a cold value, and so cannot rebuild its image from its own data.

If the shard has other voters, the replica *halts*: it gives up leadership, and stops applying, flushing and serving.
Its keyspace may be left in the middle of an entry. It still votes and stores entries, so the group keeps its fault
tolerance. Its heartbeat replies request a snapshot, which replaces the image and the keyspace but not the log.

The only replica of a shard continues without the value (`keyspace.cold.lost_values`) and rebuilds its image. It
compacts the log up to the new image, because a new replica that replayed older entries would still have the value and
diverge. For the same reason a sole voter stops if a learner has the data. It also stops if it has spilled keys, because
it cannot rebuild the image then. `redraft repair` can.

A read can fail inside any command, so `_on_unreadable` only records the failure and `step` acts on it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from redraft.errors import CorruptDataError
from redraft.ids import NodeId
from redraft.keyspace.cache.replacement import unload
from redraft.keyspace.cold.lost_values import loss_record
from redraft.keyspace.cold.marker import ChangeSet, Cold
from redraft.keyspace.cold.store import NO_GENERATION
from redraft.keyspace.image_keys import image_key
from redraft.node.base.events import Event
from redraft.node.base.integrity import Integrity
from redraft.node.base.state import NodeState, ShardState
from redraft.node.replica.flush.flusher import Flusher
from redraft.node.replica.flush.storage import ShardStorage
from redraft.node.replica.leadership import Leadership
from redraft.raft.messages import SnapshotMeta
from redraft.raft.quorum import VoteResult, vote_result
from redraft.values import codec

log = logging.getLogger("redraft.flush")


class ReplicaRepair:
    """Handles the failed cold reads of one replica."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        flusher: Flusher,
        leadership: Leadership,
        storage: ShardStorage,
        integrity: Integrity,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._flusher = flusher
        self._leadership = leadership
        self._storage = storage
        self._integrity = integrity
        self._failures = self._shard.keyspace.cold_store.failures
        self._failures.handler = self._on_unreadable
        self._reason = ""
        """The cause of a failure that `step` has not acted on."""
        self._unjournaled: dict[bytes, bytes] = {}
        """The loss records that `step` must make durable before a write is answered, by image key."""
        self.is_active = False
        """Whether a repair is in progress, so that `step` must be called."""
        self.started: Event[[]] = Event()
        """`step` must be called without delay."""
        self.halted: Event[[]] = Event()
        """The replica has halted, so waiting reads must go elsewhere."""
        flusher.completing.subscribe(self.step)
        flusher.rebuilt.subscribe(self._on_rebuilt)
        if storage.load_error:
            if self._shard.raft.is_alone:
                raise CorruptDataError(storage.load_error)
            self._reason = storage.load_error
            self.is_active = True
            self._shard.halt()

    def _on_unreadable(self, generation: int, key: bytes, reason: str) -> bool:
        raft = self._shard.raft
        is_lost = raft.is_alone and not raft.is_halted
        if not raft.is_halted and self._shard.keyspace.has_spilled_keys():
            self._storage.mark_corrupt()  # a restart would not find the corruption by itself
        if is_lost and self._shard.keyspace.has_spilled_keys():
            raise CorruptDataError(f"shard {self._shard.group} has keys that are only in its corrupt image: {reason}")
        if not (raft.is_halted or (is_lost and self._failures.lost)):
            self._reason = reason
            self.is_active = True
            self.started.emit()
        if is_lost:
            self._require_no_other_copy()
            self._integrity.lost_values += generation != NO_GENERATION
            self._journal(generation, key)
        else:
            self._shard.halt()
        return is_lost

    def _require_no_other_copy(self) -> None:
        raft = self._shard.raft
        peers = [member for member in raft.conf.members() if member != raft.id]
        if any(raft.leader is None or raft.leader.followers[peer].match for peer in peers):
            raise CorruptDataError(
                f"shard {self._shard.group}: its only voter cannot read a value that a learner may have; run redraft "
                "recover with the directories of both"
            )

    def step(self) -> None:
        """Act on a new failure. Raises CorruptDataError if the replica cannot be repaired."""
        if not self.is_active:
            return
        reason = self._reason
        self._reason = ""
        raft = self._shard.raft
        if raft.is_halted:
            if reason:
                self._withdraw(reason)
            if raft.is_alone:
                raise CorruptDataError(f"shard {self._shard.group}: the image is corrupt, and no other voter is left")
            if self._flusher.gap_end:
                raise CorruptDataError(f"shard {self._shard.group}: both the image and the log are corrupt")
        elif self._failures.lost:
            self._require_no_other_copy()
            if reason:
                self._accept_loss(reason)
            if self._unjournaled:
                self._storage.record_losses(self._unjournaled)
                self._unjournaled = {}
        else:
            self.is_active = False

    def unload_readable(self) -> None:
        """Keep cold reads within the budget during a rebuild. The cache unloads nothing to a corrupt image, but these
        records are known to be intact."""
        if not (self._flusher.is_rebuilding and self._shard.flush is not None):
            return
        keyspace = self._shard.keyspace
        readable = self._failures.readable
        self._failures.readable = []
        if readable:
            for database in keyspace.parts():
                changes = ChangeSet(database.dirty, database.dirty_strings, database.dirty_slots)
                keyspace.remeasure(database)
                for generation, key in readable:
                    if generation == database.generation and not changes.includes(key):
                        unload(database, key)

    # With other replicas.

    def _withdraw(self, reason: str) -> None:
        log.error("shard %d: a value is unreadable: %s; waiting for a snapshot", self._shard.group, reason)
        self._shard.raft.step_down()
        self._leadership.refresh()
        self._flusher.repair.abandon_image(CorruptDataError(reason))
        if not self._node.loading:
            self.halted.emit()

    def make_way_for(self, meta: SnapshotMeta, is_reachable: Callable[[NodeId], bool]) -> bool:
        """Halt a replica that needs a snapshot, so that its image can be discarded. Returns whether it may be now."""
        shard = self._shard
        flusher = self._flusher
        is_busy = flusher.gap_end or shard.raft.has_pending_snapshot or shard.raft.is_alone
        if is_busy or shard.raft.leader is not None or not shard.flushed:
            return False
        others = {member: member != shard.raft.id and is_reachable(member) for member in meta.conf.members()}
        if vote_result(meta.conf, others) is not VoteResult.WON:
            return False
        if not shard.raft.is_halted and meta.index > shard.raft.last_index:
            self.is_active = True
            self.started.emit()
            shard.halt()
            flusher.repair.stop_using_image()
            self.halted.emit()
        return shard.raft.is_halted and not flusher.uses_image()  # halting ends a long pass of the reclaimer

    def can_install(self) -> bool:
        """Whether a snapshot has arrived from which the halted replica can resume now."""
        index = self._state.prepared_snapshot
        return (
            index is not None
            and self._shard.raft.can_resume_at(index)
            and not (self._flusher.uses_image() or self._node.is_repairing_log)
        )

    def prepare_image_for(self, peer: NodeId) -> bool:
        """On the leader: return whether the image is recent enough for a peer, which may have halted. If not, start a
        flush; the peer repeats its request."""
        shard = self._shard
        leader = self._shard.raft.leader
        progress = None if leader is None else leader.followers.get(peer)
        index = 0 if progress is None else progress.repair_index
        if shard.flushed < index <= shard.applied.index and not self._flusher.in_progress:
            self._flusher.request()
        return index <= shard.flushed

    # Without other replicas.

    def _accept_loss(self, reason: str) -> None:
        log.error(
            "shard %d: values are lost, because no other replica has them: %s; the corrupt image is kept in %s",
            self._shard.group, reason, self._storage.preserve_image(),
        )  # fmt: skip
        if not self._flusher.repair.needs_rebuild:
            self._failures.recorded.clear()  # any running flush is discarded
            self._flusher.repair.on_corrupt(CorruptDataError(reason))
        self._compact_log()

    def _on_rebuilt(self) -> None:
        failures = self._failures
        if not failures.lost:
            return
        log.error(
            "shard %d: %d values are lost; commands that need them fail until their keys are overwritten or deleted",
            self._shard.group, len(failures.recorded),
        )  # fmt: skip
        self._compact_log()
        if late := failures.lost - failures.recorded:
            # The new image may have these values, so a replay from it would execute writes that failed.
            self._flusher.repair.on_corrupt(CorruptDataError("a value was lost during the rebuild"))
        failures.recorded = set()
        failures.lost = {peer for peer in sorted(late) if self._journal(*peer)}
        self.step()

    def _journal(self, generation: int, key: bytes) -> bool:
        """Queue a loss for the journal. Returns False if the key has been overwritten or deleted."""
        for database in self._shard.keyspace.parts():
            if database.generation == generation and isinstance(marker := database.resident(key), Cold):
                name = image_key(generation, key, has_slots=database.cold_store.has_slots)
                self._unjournaled[name] = codec.with_deadline(loss_record(marker), database.deadline(key))
                return True
        return False

    def _compact_log(self) -> None:
        if self._shard.flushed >= self._shard.raft.first_index:
            self._storage.compact_log(self._shard.flushed)
