"""The state that an image holds: its position in the log, its digest, and whether it is readable."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec import structs

from redraft.errors import CorruptDataError
from redraft.keyspace.transactions import EMPTY_LEDGER, Ledger
from redraft.node.replica.flush.storage import ImageDigest
from redraft.raft.messages import SnapshotMeta
from redraft.shard.shard import FlushPoint
from redraft.storage.image import Image
from redraft.storage.image_records import FORMAT, FORMAT_WITHOUT_SLOTS, ImageMeta
from redraft.values.packed import canonical

YIELD_EVERY = 500
YIELD_SECONDS = 0.001
"""Worker threads sleep this long every `YIELD_EVERY` records, or the node's thread would wait 5 ms for the GIL."""

_decode_point = msgspec.msgpack.Decoder(FlushPoint).decode


def meta_of(point: FlushPoint) -> ImageMeta:
    """Encode a flush point as a meta record."""
    form = FORMAT if point.keyspace.has_slots else FORMAT_WITHOUT_SLOTS
    return ImageMeta(form, point.applied.index, msgspec.msgpack.encode(point))


def point_of(path: Path, meta: ImageMeta) -> FlushPoint:
    """Decode the flush point in an image's meta record. Raises CorruptDataError."""
    try:
        return _decode_point(meta.state)
    except msgspec.MsgspecError as error:
        raise CorruptDataError(f"the image {path} has no readable state: {error}") from error


def digest_of(point: FlushPoint, records: Iterator[tuple[bytes, bytes]]) -> ImageDigest:
    """Hash an image's records in a worker thread."""
    named = point.keyspace.prefixes()
    # Older versions have no empty ledger, and recorded replies may differ between replicas.
    fields = [each for each in structs.astuple(point.keyspace) if each not in (EMPTY_LEDGER, point.keyspace.replies)]
    if isinstance(ledger := fields[-1], Ledger) and ledger == Ledger(*(older := structs.astuple(ledger)[:3])):
        fields[-1] = older  # below feature level 25, a ledger has only these fields
    whole = hashlib.sha256(msgspec.msgpack.encode((point.applied, fields)))
    keys = 0
    for key, stored in records:
        if key[:4] in named:
            record = canonical(stored)
            whole.update(b"%d %d " % (len(key), len(record)) + key + record)
            keys += 1
            if keys % YIELD_EVERY == 0:
                time.sleep(YIELD_SECONDS)
    return ImageDigest(point, keys, whole.hexdigest())


def point_of_snapshot(image: Image, expected: SnapshotMeta) -> FlushPoint:
    """The flush point of a snapshot. Raises CorruptDataError unless it is the expected one."""
    meta = image.meta()
    if meta is None:
        raise CorruptDataError("the snapshot is empty")
    point = point_of(image.path, meta)
    if point.applied.index != expected.index or point.applied.term != expected.term:
        raise CorruptDataError(f"the snapshot is at entry {point.applied.index} instead of {expected.index}")
    return point


def verify_checkpoint(directory: Path, taken: SnapshotMeta) -> None:
    """Verify the result of `copy_to` in a worker thread. Raises CorruptDataError."""
    check_snapshot(directory, taken, yields=True)


def check_snapshot(path: Path, expected: SnapshotMeta, *, yields: bool = False) -> None:
    """Verify a snapshot or image by reading it all; `yields` yields the GIL periodically. Raises CorruptDataError."""
    image = Image(path)
    try:
        point_of_snapshot(image, expected)
        for number, _ in enumerate(image.items(), 1):
            if yields and number % YIELD_EVERY == 0:
                time.sleep(YIELD_SECONDS)
    finally:
        image.close()
