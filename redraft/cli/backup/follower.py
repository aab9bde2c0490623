"""Archiving the logs of all shards, in rounds.

A round makes a checkpoint, copies a bounded amount of every shard's log towards it in parallel, and then writes the
head. A busy or failing shard therefore delays the restorable time, but never keeps other shards from being archived.
While cuts are paused (`pacing`), a round only copies the logs.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

from redraft.cli.backup.objects import StoreError
from redraft.cli.backup.pacing import CutPacer
from redraft.cli.backup.records import Backup, Checkpoint, Head, Position, config_file
from redraft.cli.backup.segments import LogId, LogWriter, new_chain
from redraft.cli.backup.source import GapError, NoCheckpointError, Source
from redraft.cli.backup.store import Store, config_key, head_key
from redraft.errors import UserError
from redraft.raft.messages import Entry

ROUND_BYTES = 8 << 20
"""The approximate maximum that a round copies of one shard."""
PARALLEL_SHARDS = 16
MAX_PENDING = 64
IDLE_MS = 10_000
"""After this long without writes, the head is rewritten only at this interval."""


def start_chain(source: Source, store: Store) -> Head:
    """Start a chain at the current end of every log. Raises UserError."""
    checkpoint = source.checkpoint()
    positions = {shard: source.position(shard, index) for shard, index in checkpoint.indexes.items()}
    head = Head(source.cluster(), new_chain(), positions, checkpoint)
    store.write_head(head)
    return head


class Follower:
    """Extends one chain."""

    def __init__(self, source: Source, store: Store, head: Head, pacer: CutPacer | None = None) -> None:
        self._source, self._store = source, store
        self._cut_permission = pacer.attempt if pacer else lambda: nullcontext(enter_result=True)
        self.head = head
        """The last head known to be stored."""
        self._config = head.config
        self._user_index = 0
        """The last user change known to be in `_config`."""
        self._writers = {shard: self._writer(shard, position) for shard, position in head.positions.items()}
        self._pending: list[Checkpoint] = []
        self._is_verified = False
        """Whether the cluster's history was compared with the archive on the present connections."""
        self._active_ms = 0

    @property
    def is_behind(self) -> bool:
        """Whether the last round left a backlog."""
        return bool(self._pending)

    def step(self, newest: Backup | None = None) -> int:
        """Run one round and return the number of entries archived. `newest` is the chain's newest backup, whose images
        may be ahead of the archived log. Raises GapError, which ends the chain, or another UserError, after which the
        round can be retried."""
        try:
            return self._round(newest)
        except StoreError:
            raise
        except UserError:
            self._source.disconnect()
            self._is_verified, self._pending = False, []
            raise

    def _round(self, newest: Backup | None) -> int:
        images = [(copy.shard, copy.position()) for copy in newest.shards] if newest else []
        archived = [*self._positions().items(), *images]
        try:
            checkpoint, is_cut = self._source.log_ends(self._cut_permission())
        except NoCheckpointError as error:  # archive what is committed, before the nodes discard it
            lagging = {shard for shard, position in archived if error.indexes.get(shard, -1) < position.index}
            ends = {shard: error.indexes[shard] for shard in self._writers if shard not in lagging}
            for shard, position in archived:
                if shard in ends:
                    self._source.require(shard, position, ends)
            self._advance(ends)
            raise
        if not self._is_verified:
            for shard, position in archived:
                self._source.require(shard, position, checkpoint.indexes)
            self._is_verified = True
        if (user_index := self._source.last_user_change()) > self._user_index:
            self._store_metadata()
            self._user_index, self._active_ms = user_index, 0
        if not self._active_ms or checkpoint.indexes != self.head.checkpoint.indexes:
            self._active_ms = checkpoint.time_ms
        elif self._active_ms + IDLE_MS < checkpoint.time_ms < self.head.checkpoint.time_ms + IDLE_MS:
            return 0
        self._add_shards(checkpoint)
        if is_cut:
            self._pending = [*self._pending[:MAX_PENDING], checkpoint]
        return self._advance(checkpoint.indexes)

    def _advance(self, ends: dict[int, int]) -> int:
        behind = [(shard, end) for shard, end in ends.items() if self._writers[shard].position.index < end]
        with ThreadPoolExecutor(PARALLEL_SHARDS) as pool:
            copies = [pool.submit(self._copy, shard, end) for shard, end in behind]
        if errors := [error for copy in copies if (error := copy.exception())]:
            raise max(errors, key=lambda error: (isinstance(error, GapError), not isinstance(error, StoreError)))
        self._write_head()
        return sum(copy.result() for copy in copies)

    def _writer(self, shard: int, position: Position) -> LogWriter:
        return LogWriter(self._store, LogId(self.head.cluster, self.head.chain, shard), position)

    def _positions(self) -> dict[int, Position]:
        return {shard: writer.position for shard, writer in self._writers.items()}

    def _add_shards(self, checkpoint: Checkpoint) -> None:
        """Follow new shards from their first entry. They need no image: their logs hold the migrated keys."""
        new = sorted(checkpoint.indexes.keys() - self._writers.keys())
        if new or self._config is None:
            self._store_metadata()
            self._writers |= {shard: self._writer(shard, Position()) for shard in new}

    def _store_metadata(self) -> None:
        data = self._source.config()
        if self._config is None or len(data) >= self._config.size:  # a lagging node has only a prefix
            self._store.write(config_key(self.head.chain, config_file(data)), data)
            self._config = config_file(data)

    def _copy(self, shard: int, end: int) -> int:
        writer, entries, size = self._writers[shard], list[Entry](), 0
        position = writer.position
        while position.index < end and size < ROUND_BYTES:
            if not (found := self._source.read(shard, position)):
                self._source.wait_for(shard, end)
                if not (found := self._source.read(shard, position)):
                    raise UserError(f"entry {position.index + 1} of shard {shard} is unreadable at its node")
            entries += found[: end - position.index]
            size += sum(len(entry.data) for entry in found)
            position = Position.of(entries[-1])
        writer.add(entries)
        return len(entries)

    def _write_head(self) -> None:
        positions, key = self._positions(), head_key(self.head.chain)
        reached = [
            each for each in self._pending if all(positions[shard].index >= end for shard, end in each.indexes.items())
        ]
        if key not in self._store.objects.sizes(key):
            raise StoreError(f"{key} has disappeared from {self._store.name}")
        checkpoint = reached[-1] if reached else self.head.checkpoint
        head = Head(self.head.cluster, self.head.chain, positions, checkpoint, self._config)
        self._store.write_head(head)
        self.head, self._pending = head, [each for each in self._pending if each not in reached]
