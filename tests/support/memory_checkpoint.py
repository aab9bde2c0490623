"""A copy of an image in a dict; implements `node.replica.flush.storage.Checkpoint`."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

from redraft.errors import StorageError
from redraft.node.replica.flush.storage import CheckpointContents
from redraft.shard.shard import FlushPoint


class MemoryCheckpoint:
    def __init__(self, point: FlushPoint | None, records: dict[bytes, bytes]) -> None:
        if point is None:
            raise StorageError("the image is empty")
        self._point, self._records, self.index = point, dict(sorted(records.items())), point.applied.index
        self._is_deleted = False

    def verify(self) -> None:
        assert not self._is_deleted

    def point(self) -> FlushPoint:
        return self._point

    def open(self) -> AbstractContextManager[CheckpointContents]:
        self.verify()
        return nullcontext(CheckpointContents(self._point, self._records.items, self._records.get, self.verify))

    def delete(self) -> None:
        self._is_deleted = True
