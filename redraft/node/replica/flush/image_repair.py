"""Takes a corrupt image out of use until it is rebuilt or replaced.

A flush, snapshot, scrub or backup may find the image corrupt. The memtable and the log are unaffected, so the node logs
an error, transfers leadership if possible, and rebuilds the image from memory in the next flush. The new image is
verified before it replaces the old one. If it is corrupt too, the disk is unusable and the node stops. Cold values
are copied from the old image; if one is unreadable, `replica_repair` takes over.

An image with spilled keys cannot be rebuilt from memory, so `replica_repair` takes over at once.

Images share files after a split. All that share a file with a corrupt image are rebuilt too.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from redraft.errors import CorruptDataError
from redraft.node.base.events import Event
from redraft.node.base.integrity import Integrity, image_name
from redraft.node.base.state import ShardState
from redraft.node.replica.flush.storage import ShardStorage
from redraft.node.replica.leadership import Leadership

log = logging.getLogger("redraft.flush")


class ImageRepair:
    """Handles the corruption of one shard's image."""

    def __init__(
        self,
        state: ShardState,
        repairs: Sequence[ImageRepair],
        leadership: Leadership,
        storage: ShardStorage,
        integrity: Integrity,
    ) -> None:
        """`repairs` lists the `ImageRepair` of each of the node's shards."""
        self._shard = state.shard
        self._repairs = repairs
        self._leadership = leadership
        self._storage = storage
        self._integrity = integrity
        self.needs_rebuild = False
        """Whether the image is corrupt and the next flush must rebuild it."""
        self.abandoned: Event[[]] = Event()
        """Nothing more may be written to the image."""

    def on_corrupt(self, error: CorruptDataError) -> None:
        """Schedule a rebuild of the corrupt image from memory, and transfer leadership."""
        if self.needs_rebuild:
            return
        keyspace = self._shard.keyspace
        if keyspace.has_spilled_keys():
            keyspace.cold_store.halt_replica(str(error))
            self.abandon_image(error)
            return
        # Log only the text: a retained log record would keep the image's iterators, and thus its files, open.
        log.error(
            "this node's image is corrupt: %s; transferring leadership and rebuilding the image from memory",
            str(error),
        )  # fmt: skip
        self.abandon_image(error)

    def on_shared_files_corrupt(self, error: CorruptDataError) -> None:
        """Rebuild this image because it shares files with another shard's corrupt image."""
        if self._shard.flushed:  # otherwise the replica has been dropped meanwhile
            self.on_corrupt(error)

    def abandon_image(self, error: CorruptDataError) -> None:
        """Abort any flush, and write no more to the corrupt image or to those that share its files."""
        if not self._shard.raft.is_alone:
            self._storage.mark_corrupt()
        self._integrity.on_corrupt(image_name(self._shard.group))
        self.stop_using_image()
        self._leadership.resign()
        if shared := self._storage.shared_files():
            for other in self._repairs:
                if shared & other._storage.shared_files():
                    other.on_shared_files_corrupt(error)

    def stop_using_image(self) -> None:
        """Abort any flush, and write no more to the image. A rebuild or a snapshot must replace it."""
        self.needs_rebuild = True
        self.abandoned.emit()

    def on_replaced(self) -> None:
        """Forget the failures of the previous image."""
        self.needs_rebuild = False
        self._shard.keyspace.cold_store.failures.readable = None
        self._integrity.on_replaced(image_name(self._shard.group))
