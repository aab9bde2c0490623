"""The state that an image holds: its position in the log, its digest, and whether it is readable."""

from __future__ import annotations

import hashlib
import time
from collections import deque
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import msgspec
from msgspec import structs

from redraft.errors import CorruptDataError
from redraft.keyspace.cold.lost_values import is_loss_record
from redraft.keyspace.keyspace import KeyspaceMeta
from redraft.keyspace.transactions import EMPTY_LEDGER, Ledger
from redraft.node.replica.flush.storage import ImageDigest
from redraft.raft.messages import SnapshotMeta
from redraft.shard.shard import FlushPoint
from redraft.storage.image import Image
from redraft.storage.image_records import (
    FORMAT,
    FORMAT_WITHOUT_KEY_INDEX,
    FORMAT_WITHOUT_PAGES,
    FORMAT_WITHOUT_SLOTS,
    ImageMeta,
)
from redraft.storage.scrub import RecordCheck
from redraft.values import codec
from redraft.values.btree.store import PageSource, PageStore, scanning_store
from redraft.values.packed import canonical, from_untrusted
from redraft.values.paged import header

YIELD_EVERY = 500
YIELD_SECONDS = 0.001
"""Worker threads sleep this long every `YIELD_EVERY` records, or the node's thread would wait 5 ms for the GIL."""
WORK_SECONDS = 0.003
"""Within a paged value they sleep after this long, since its pieces differ widely in size."""

_decode_point = msgspec.msgpack.Decoder(FlushPoint).decode


def meta_of(point: FlushPoint) -> ImageMeta:
    """Encode a flush point as a meta record."""
    keyspace = point.keyspace
    if keyspace.key_index is not None:
        form = FORMAT
    elif keyspace.has_pages:
        form = FORMAT_WITHOUT_KEY_INDEX
    else:
        form = FORMAT_WITHOUT_PAGES if keyspace.has_slots else FORMAT_WITHOUT_SLOTS
    return ImageMeta(form, point.applied.index, msgspec.msgpack.encode(point))


def point_of(path: Path, meta: ImageMeta) -> FlushPoint:
    """Decode the flush point in an image's meta record. Raises CorruptDataError."""
    try:
        return _decode_point(meta.state)
    except msgspec.MsgspecError as error:
        raise CorruptDataError(f"the image {path} has no readable state: {error}") from error


def digest_of(point: FlushPoint, records: Iterator[tuple[bytes, bytes]], read_page: PageSource) -> ImageDigest:
    """Hash an image's records in a worker thread. A paged value counts as its plain record."""
    store = scanning_store(read_page)
    named = point.keyspace.prefixes()
    # Older versions have no empty ledger, and the fields from the recorded replies on may differ between replicas.
    shared = structs.astuple(point.keyspace)[: KeyspaceMeta.__struct_fields__.index("replies")]
    fields = [each for each in shared if each != EMPTY_LEDGER]
    if isinstance(ledger := fields[-1], Ledger) and ledger == Ledger(*(older := structs.astuple(ledger)[:3])):
        fields[-1] = older  # below feature level 25, a ledger has only these fields
    if not (library := point.keyspace.library).indexes:  # nor has a library that field below level 29
        fields[fields.index(library)] = structs.astuple(library)[:4]
    else:  # nor a definition aliases below level 34
        indexes = {name: each if each.aliases else structs.astuple(each)[:2] for name, each in library.indexes.items()}
        fields[fields.index(library)] = *structs.astuple(library)[:4], indexes
    whole = hashlib.sha256(msgspec.msgpack.encode((point.applied, fields)))
    keys = 0
    for key, stored in records:
        if key[:4] in named:
            if header.is_header(stored):
                whole.update(b"%d %d " % (len(key), sum(map(len, _plain_pieces(stored, store)))) + key)
                deque(map(whole.update, _plain_pieces(stored, store)), maxlen=0)
            else:
                record = canonical(stored)
                whole.update(b"%d %d " % (len(key), len(record)) + key + record)
            keys += 1
            if keys % YIELD_EVERY == 0:
                time.sleep(YIELD_SECONDS)
    return ImageDigest(point, keys, whole.hexdigest())


def _plain_pieces(record: bytes, store: PageStore) -> Iterator[bytes]:
    value, deadline_ms = header.decode(record, store)
    woke_at = time.monotonic()
    for piece in codec.frozen_pieces(codec.freeze(value), deadline_ms):
        yield piece
        if time.monotonic() - woke_at > WORK_SECONDS:
            time.sleep(YIELD_SECONDS)
            woke_at = time.monotonic()


def with_verified_pages(
    point: FlushPoint, records: Iterable[tuple[bytes, bytes]], read_page: PageSource
) -> Iterator[tuple[bytes, bytes]]:
    """Pass on an image's records, each after all its pages were read. Raises CorruptDataError."""
    verification = page_verification(point, read_page)
    for key, record in records:
        if header.is_header(record):
            deque(verification(key, record) or (), maxlen=0)
        yield key, record


def validate_records(image: Image, point: FlushPoint) -> None:
    """Decode every live record of an image from another node, in a worker thread. Raises CorruptDataError."""
    live = point.keyspace.prefixes()
    with closing(image.verify()) as records:
        for key, record in records:
            if key[:4] in live and not (header.is_header(record) or is_loss_record(record)):
                from_untrusted(record)


def page_verification(point: FlushPoint, read_page: PageSource) -> RecordCheck:
    """A function that reads the pages of a record, if it has any, in steps.

    Checksums do not reveal a missing page. The records of a dropped database are exempt, since its pages go first.
    """
    live, store = point.keyspace.prefixes(), scanning_store(read_page)
    return lambda key, record: (
        header.verification(record, store) if key[:4] in live and header.is_header(record) else ()
    )


def verify_records(image: Image) -> None:
    """Read all records, rows and pages. Slow. Raises CorruptDataError, StorageError."""
    meta = image.meta()
    with closing(image.verify()) as records:
        deque(with_verified_pages(point_of(image.path, meta), records, image.get) if meta else records, maxlen=0)


def is_intact(image: Image) -> bool:
    """Whether `verify_records` finds no corruption. Raises StorageError for other failures."""
    try:
        verify_records(image)
    except CorruptDataError:
        return False
    return True


def point_of_snapshot(image: Image, expected: SnapshotMeta) -> FlushPoint:
    """The flush point of a snapshot. Raises CorruptDataError unless it is the expected one."""
    meta = image.meta()
    if meta is None:
        raise CorruptDataError("the snapshot is empty")
    point = point_of(image.path, meta)
    if point.applied.index != expected.index or point.applied.term != expected.term:
        raise CorruptDataError(f"the snapshot is at entry {point.applied.index} instead of {expected.index}")
    return point


def verify_checkpoint(directory: Path, expected: SnapshotMeta, *, yields: bool = True) -> None:
    """Verify the position, checksums and pages of an image before it is sent or installed. Raises CorruptDataError.

    `yields` releases the GIL periodically, as a worker thread must.
    """
    reads = count(1)

    def pace() -> None:
        if yields and next(reads) % YIELD_EVERY == 0:
            time.sleep(YIELD_SECONDS)

    def read_page(key: bytes) -> bytes | None:
        pace()
        return image.get(key)

    def scan() -> Generator[tuple[bytes, bytes]]:
        for each in image.verify():
            pace()
            yield each

    # An unfinished scan in a traceback would keep the files open.
    with closing(Image(directory)) as image, closing(scan()) as records:
        deque(with_verified_pages(point_of_snapshot(image, expected), records, read_page), maxlen=0)
