"""The record format of an image.

A key starts with a generation (see `keyspace.image_keys`), which is below 2³¹. A record longer than `PART_BYTES` is
*split*: its key stores only the part count, and the parts are separate records that sort after all others.

```
generation, key                                  a record, or 0x40 and its part count (4 bytes)
generation | 0x80000000, key', 00 00, number     a part; key' escapes 00 as 00 ff, which keeps a key's parts
                                                 adjacent and preserves key order; the number has 4 bytes
ff ff ff fd, generation, ...                     a row of the key index (`keyspace.spill.rows`)
ff ff ff fe, number                              a page of a large value (`values.btree`); the number has 8 bytes
ff ff ff ff ff ff ff ff                          the meta record
```
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from io import BytesIO
from pathlib import Path

import msgspec
from rocksdict import Rdict, RdictIter, ReadOptions

from redraft.errors import CorruptDataError

META_KEY = b"\xff" * 8
FORMAT = 4
"""The image format with a key index."""
FORMAT_WITHOUT_KEY_INDEX = 3
"""The first in which values may be stored in pages."""
FORMAT_WITHOUT_PAGES = 2
"""The first in which keys are prefixed with their slot."""
FORMAT_WITHOUT_SLOTS = 1
PART_BYTES = 1 << 18
"""Part size of split records. It keeps a flush step, including encoding, within 2 ms for a million members."""
SPLIT = struct.Struct(">BI")
SPLIT_TAG = 0x40
SPLIT_MARK = bytes((SPLIT_TAG,))
"""First byte of a split record's placeholder, distinct from all type tags (`values.codec`)."""
DISCARDED = b"\0", SPLIT.pack(SPLIT_TAG, 1)
"""The first record of an image that gave way to a snapshot. Its part is missing, so no version can load the image."""
WAS_DISCARDED = "the image was outdated, and was discarded to make room for a snapshot"
FIRST_PART = b"\x80"
"""Lower bound of the key range for parts, rows, pages and the meta record."""
ROWS_PREFIX = b"\xff\xff\xff\xfd"


class ImageMeta(msgspec.Struct, frozen=True, array_like=True):
    """An image's meta record: its format, log index and shard state."""

    format: int
    applied_index: int
    """The last log entry whose effect is in the image."""
    state: bytes
    """Shard state other than keys, opaque to this layer."""
    split: list[tuple[bytes, int]] = []
    """The keys of split records, and how many parts they have."""


_decoder = msgspec.msgpack.Decoder(ImageMeta)


def decode_meta(path: Path, record: bytes) -> ImageMeta:
    """The meta record of the image at `path`. Raises CorruptDataError."""
    try:
        meta = _decoder.decode(record)
    except msgspec.MsgspecError as error:
        raise CorruptDataError(f"the image {path} has no readable meta record: {error}") from error
    if not FORMAT_WITHOUT_SLOTS <= meta.format <= FORMAT:
        raise CorruptDataError(f"the image {path} has the format {meta.format}; this version reads up to {FORMAT}")
    return meta


def records(db: Rdict, options: Callable[[], ReadOptions]) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over a snapshot of an image's records in key order, reassembling split ones. Raises CorruptDataError for
    a missing part; RocksDB errors are not translated."""
    return _records(db.iter(options()), db.iter(options()))


def _records(iterator: RdictIter, parts: RdictIter) -> Iterator[tuple[bytes, bytes]]:
    iterator.seek_to_first()
    key, value, step, valid = iterator.key, iterator.value, iterator.next, iterator.valid
    while valid():
        image_key, record = key(), value()
        if image_key >= FIRST_PART:
            break
        if record[:1] == SPLIT_MARK:
            record = assemble_record(parts, image_key, record)
        yield image_key, record
        step()
    # Corruption ends iteration early and is reported only here.
    iterator.status()


def after_records(iterator: RdictIter, rows_per_step: int = 1) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the parts, the rows, the pages and the meta record. Each row that is yielded is followed by
    `rows_per_step` - 1 entries that are only read. RocksDB errors are not translated."""
    iterator.seek(FIRST_PART)
    step, valid = iterator.next, iterator.valid
    while valid():
        yield (key := iterator.key()), iterator.value()
        for _ in range(rows_per_step if key.startswith(ROWS_PREFIX) else 1):
            if valid():
                step()
    iterator.status()


def find(iterator: RdictIter, key: bytes) -> bytes | None:
    """A record that is not split, in an iterator's snapshot. RocksDB errors are not translated."""
    iterator.seek(key)
    if iterator.valid():
        return bytes(iterator.value()) if iterator.key() == key else None
    iterator.status()
    return None


def assemble_record(parts: RdictIter, key: bytes, record: bytes) -> bytes:
    """Return `record`, reassembled through the iterator `parts` if it is split. Raises CorruptDataError; RocksDB errors
    are not translated."""
    if record[:1] != SPLIT_MARK:
        return record
    if (key, record) == DISCARDED:
        raise CorruptDataError(WAS_DISCARDED)
    if len(record) != SPLIT.size:
        raise CorruptDataError("a split image record has an invalid part count")
    _, count = SPLIT.unpack(record)
    found = BytesIO()  # joining a list would hold the record twice
    parts.seek(part_key(key, 0))
    for number in range(count):
        if not parts.valid() or parts.key() != part_key(key, number):
            parts.status()
            raise CorruptDataError(f"an image record is missing part {number + 1} of {count}")
        found.write(parts.value())
        parts.next()
    return found.getvalue()


def part_key(key: bytes, number: int) -> bytes:
    """The key of a part of a split record."""
    return bytes((key[0] | 0x80,)) + key[1:4] + key[4:].replace(b"\0", b"\0\xff") + b"\0\0" + number.to_bytes(4, "big")
