"""A copy of an image in a dict; implements `node.replica.flush.storage.Checkpoint`."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

from redraft.errors import StorageError
from redraft.node.replica.flush.storage import CheckpointContents
from redraft.shard.shard import FlushPoint
from redraft.storage.image_records import FIRST_PART


class MemoryCheckpoint:
    def __init__(self, point: FlushPoint | None, records: dict[bytes, bytes]) -> None:
        if point is None:
            raise StorageError("the image is empty")
        self._point, self._records, self.index = point, dict(sorted(records.items())), point.applied.index
        self._is_deleted = False

    def _items(self) -> list[tuple[bytes, bytes]]:
        return [item for item in self._records.items() if item[0] < FIRST_PART]

    def verify(self) -> None:
        assert not self._is_deleted

    def point(self) -> FlushPoint:
        return self._point

    def open(self) -> AbstractContextManager[CheckpointContents]:
        self.verify()
        return nullcontext(CheckpointContents(self._point, self._items, self._records.get, self.verify))

    def delete(self) -> None:
        self._is_deleted = True
