"""Encodes a shard's checkpoint as RDB records. The functions run in a worker thread, and raise StorageError."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing
from pathlib import Path

from redraft.commands.dump_contents import content_of
from redraft.commands.dump_pieces import features_in, pieces_of
from redraft.errors import StorageError
from redraft.keyspace.cold.lost_values import is_loss_record, loss_message
from redraft.keyspace.image_keys import key_of, slot_of
from redraft.keyspace.lazy_free import LazyFreeQueue
from redraft.node.sessions.sync_request import RdbContents
from redraft.rdb import file_writer
from redraft.rdb.contents import has_expired
from redraft.rdb.encode import encode
from redraft.rdb.file import OMITTED
from redraft.rdb.formats import Feature, Format, features_of, oldest_format
from redraft.server.store.image_state import point_of
from redraft.shard.shard import FlushPoint
from redraft.slots import key_slot
from redraft.storage.image import Image
from redraft.values import codec
from redraft.values.paged import header
from redraft.values.pages.paged import Paged
from redraft.values.pages.store import scanning_store
from redraft.values.value import AnyValue

YIELD_EVERY = 100
YIELD_SECONDS = 0.001
"""The thread sleeps this long every `YIELD_EVERY` keys, or the node's thread would wait 5 ms for the GIL."""
FREED_MEMBERS = 1000
"""How many members of a large value are freed at once."""
SKIPPED_PER_KEY = 10
"""Skipping this many keys takes about as long as encoding one."""


def point_in(directory: Path) -> FlushPoint:
    """A checkpoint's flush point."""
    with closing(Image(directory)) as image:
        meta = image.meta()
        assert meta is not None
        return point_of(directory, meta)


def required_format(directories: Iterable[Path], now_ms: int) -> Format:
    """The oldest format that holds the checkpoints' data."""
    features: set[Feature] = set()
    for directory in directories:
        for _, _, value, _ in _keys(directory, (codec.TAG_EXPIRING_HASH, codec.TAG_STREAM, codec.TAG_PAGED)):
            features |= features_in(value, now_ms)
            del value
    return oldest_format(features)


def records(directory: Path, parts: RdbContents, rdb_format: Format, now_ms: int) -> Iterator[bytes]:
    """Yield a checkpoint's records, and then AUX records that count what the format could not hold."""
    if parts.functions:
        yield from map(file_writer.library, point_in(directory).keyspace.library.functions.values())
    omitted: Counter[Feature] = Counter()
    last = None
    for number, key, value, deadline_ms in _keys(directory) if parts.keys else ():
        if number != last:
            yield file_writer.database(number)
            last = number
        if isinstance(value, Paged):
            omitted.update(features_in(value, now_ms) - rdb_format.features)
            for position, piece in enumerate(pieces_of(value, rdb_format, now_ms)):
                yield piece if position else file_writer.key(key, deadline_ms, piece)
        elif not has_expired(content := content_of(value, now_ms)):
            if features := features_of(content):
                omitted.update(features - rdb_format.features)
            yield file_writer.key(key, deadline_ms, encode(content, rdb_format))
        value = content = None  # type: ignore[assignment]
    for feature, count in sorted(omitted.items()):
        yield file_writer.note(OMITTED + feature.encode(), b"%d" % count)


def _keys(directory: Path, tags: Collection[int] = ()) -> Iterator[tuple[int, bytes, AnyValue, int | None]]:
    """Yield the database, name, value and deadline of all keys, or of those with the given type tags. The caller must
    drop each value before it takes the next, so that it can be freed incrementally."""
    keyspace = point_in(directory).keyspace
    numbers, has_slots = keyspace.numbers(), keyspace.has_slots
    hidden = frozenset() if keyspace.ownership is None else keyspace.ownership.hidden
    lazy_free, work = LazyFreeQueue(), 0
    with closing(Image(directory)) as image:
        store = scanning_store(image.get)
        for image_key, record in image.items():
            work += 1
            if work >= YIELD_EVERY * SKIPPED_PER_KEY:
                time.sleep(YIELD_SECONDS)
                work = 0
            if tags and record and record[0] & codec.TYPE_MASK not in tags:
                continue
            number = numbers.get(image_key[:4])
            key = key_of(image_key, has_slots=has_slots)
            if number is None or (hidden and (slot_of(image_key) if has_slots else key_slot(key)) in hidden):
                continue  # a flushed database, an idempotency record, or another shard's key
            if is_loss_record(record):
                raise StorageError(f"database {number}: {loss_message(key)}")
            value, deadline_ms = header.decode(record, store)
            yield number, key, value, deadline_ms
            work += SKIPPED_PER_KEY
            lazy_free.retire(value)
            del value
            while lazy_free:  # free incrementally, so that other threads can take the GIL
                lazy_free.free_some(FREED_MEMBERS)
