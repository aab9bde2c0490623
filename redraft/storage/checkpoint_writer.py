"""The image of a shard that was split off: a checkpoint of the source's image, without the ranges of other slots.

Theory. Nobody knows which of the new shard's records the checkpoint has, since the source's image may be of any entry.
So the writer is given all records in order, as for an empty image, and reads the checkpoint beside them. It writes a
record that is missing or differs, and drops whatever stands between two records: a few keys one by one, more of them
as a range. The result is right whatever the checkpoint holds; the more it has of the records, the less is written.

At the end the dropped ranges are compacted, or each snapshot and each backup of the shard would carry them. That
rewrites the files at the edges of a range, and the newest ones, which span all slots, with the whole level below them.
The others stay hard links; in a small image there may be none.

Nothing here is atomic: the checkpoint must not be a shard's image before it is finished (`server.store.shard_storage`).
"""

from __future__ import annotations

from rocksdict import RdictIter

from redraft.errors import DamagedDataError
from redraft.storage.image import Image, ImageWriter
from redraft.storage.image_records import FIRST_PART, META_KEY, SPLIT_MARK, ImageMeta, part_key
from redraft.storage.rocks import translate

FEW_KEYS = 32
"""So many keys between two records are deleted one by one. Many dropped ranges would slow each read."""
FEW_RANGES = 8
"""More ranges are compacted together with what lies between them, or one file would be rewritten again and again."""


class CheckpointWriter(ImageWriter):
    """Makes a checkpoint hold the records that it is given, and no others. Where the checkpoint is damaged, `finish`
    raises DamagedDataError, as it does for any image."""

    def __init__(self, checkpoint: Image) -> None:
        """Raises StorageError, DamagedDataError."""
        super().__init__(checkpoint)
        self._split = {}
        self._dropped: list[tuple[bytes, bytes]] = []
        """The ranges that `finish` deletes."""
        self._damage = ""
        with self._told():
            self._found: RdictIter | None = self._db.iter()
            """Stands at the first record behind the last one that was set; None after damage, `finish` or `abort`."""
            self._found.seek_to_first()

    def put_all(self, keys: list[bytes], values: list[bytes]) -> None:
        """Set records. Raises StorageError."""
        for key, value in zip(keys, values, strict=True):
            self._set(key, value)

    def delete(self, key: bytes) -> None:
        """A record that is not set is dropped anyhow."""

    def _set(self, key: bytes, value: bytes) -> None:
        found = self._found
        if found is None:
            return
        try:
            if self._drop_up_to(found, key):
                is_same = found.value() == value
                found.next()
                if is_same and value[:1] != SPLIT_MARK:  # else parts might come with an empty file of records
                    return
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing narrower; all of it is raised again
            self._fail(error)
        super()._set(key, value)

    def _put_part(self, key: bytes, value: bytes) -> None:
        try:
            if self._found is None or self._db.get(key) == value:
                return
        except Exception as error:  # noqa: BLE001 - as above
            self._fail(error)
        super()._put_part(key, value)

    def _drop_up_to(self, found: RdictIter, end: bytes) -> bool:
        """Drop the records before a key; return whether the checkpoint has that key."""
        for _ in range(FEW_KEYS):
            if not found.valid():
                found.status()  # an iterator that meets damage ends early, and says so only here
                return False
            if (key := found.key()) >= end:
                return bool(key == end)
            del self._writer[key]
            found.next()
        self._drop_range(found, key, end)
        return bool(found.valid() and found.key() == end)

    def _drop_range(self, found: RdictIter, first: bytes, end: bytes) -> None:
        """Drop the records from one key up to but not including another, if there are any, and go on behind them."""
        found.seek(first)
        if found.valid() and found.key() < end:
            self._dropped.append((first, end))
            found.seek(end)
        found.status()

    def _fail(self, error: Exception) -> None:
        """Keep damage for `finish`, and raise any other error."""
        told = translate(f"reading the checkpoint {self._image.path}", error)
        if not isinstance(told, DamagedDataError):
            raise told from error
        self._found, self._damage = None, str(told)

    def finish(self, meta: ImageMeta) -> None:
        """Drop what is left, and make the records and `meta` durable. Slow. Raises StorageError, DamagedDataError."""
        if self._found is not None:
            try:
                self._drop_rest(self._found)
            except Exception as error:  # noqa: BLE001 - as above
                self._fail(error)
        self._found = None  # it would keep the files that the compaction replaces
        if self._damage:
            raise DamagedDataError(self._damage)
        with self._told():
            # One at a time: a file with the tombstones of two ranges would overlap all files that lie between them.
            for ranges in [[each] for each in self._dropped] if len(self._dropped) <= FEW_RANGES else [self._dropped]:
                self._delete(ranges)
        super().finish(meta)

    def _delete(self, ranges: list[tuple[bytes, bytes]]) -> None:
        """Delete ranges, which are in order, and give their room back."""
        for first, end in ranges:
            self._db.delete_range(first, end)
        self._db.flush()
        self._db.compact_range(ranges[0][0], ranges[-1][1])

    def _drop_rest(self, found: RdictIter) -> None:
        """Drop the records behind the last one, and all parts but those of the split records that were set."""
        self._drop_up_to(found, FIRST_PART)
        first = FIRST_PART
        for key, count in self._split.items():
            self._drop_range(found, first, part_key(key, 0))
            first = part_key(key, count)
        self._drop_range(found, first, META_KEY)

    def abort(self) -> None:
        """Forget what was written, in the place of `finish`. The checkpoint is of no use any more."""
        self._found = None
        super().abort()
