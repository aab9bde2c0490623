"""Read-only access to a shard's image (see `image`)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from rocksdict import ReadOptions

from redraft.storage.image_records import META_KEY, ImageMeta, after_records, decode_meta, records
from redraft.storage.mirror import Mirror


class ImageReader(Mirror):
    """An image that is open for reading only."""

    def __init__(self, path: Path) -> None:
        """Open the image at `path`. Raises StorageError, CorruptDataError."""
        super().__init__(path, "image")

    def meta(self) -> ImageMeta | None:
        """Return the meta record, or None before the first flush. Raises CorruptDataError."""
        with self.translate_errors():
            record = self.db.get(META_KEY)
        return None if record is None else decode_meta(self.path, record)

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """The records in the order of their keys, up to the first that cannot be read. Raises CorruptDataError."""
        with self.translate_errors():
            yield from records(self.db, ReadOptions)

    def page(self, key: bytes) -> bytes | None:
        """A page of a large value, or None. Raises CorruptDataError."""
        with self.translate_errors():
            record: bytes | None = self.db.get(key)
        return record

    def pages(self) -> Iterator[tuple[bytes, bytes]]:
        """Like `items`, for all that follows the records."""
        with self.translate_errors():
            yield from after_records(self.db.iter())
