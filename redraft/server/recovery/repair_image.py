"""Decides what `redraft repair` takes from a shard's image, and copies it. In order of preference:

1. The whole image, if all its records and pages are readable.
2. An earlier intact state, or none, from which the log rebuilds the rest without loss.
3. The newest readable version of each key (`storage.sst.merged`). The keys that are not proven current are named.

If the last case lacks the newest meta record, `repair_meta` replaces it.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Container, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from redraft.errors import CorruptDataError, StorageError
from redraft.ids import Index
from redraft.keyspace import idempotency
from redraft.keyspace.cold.lost_values import is_loss_record
from redraft.keyspace.image_keys import prefix_of
from redraft.keyspace.keyspace import KeyspaceMeta
from redraft.keyspace.spill.rebuild import IndexBuilder
from redraft.server.persistence.image_state import point_of, with_verified_pages
from redraft.server.persistence.shard_storage import DiskShardStorage
from redraft.server.recovery.repair_pages import PageSalvage
from redraft.shard.shard import FlushPoint
from redraft.storage.image_reader import ImageReader
from redraft.storage.image_records import FIRST_PART, PART_BYTES, ROWS_PREFIX, WAS_DISCARDED, decode_meta
from redraft.storage.loss_journal import read_losses
from redraft.storage.sst.file_order import FileOrder, order_files
from redraft.storage.sst.merged import Doubt, MergedImage, Record
from redraft.storage.sst.table import Gap, Table
from redraft.values import codec
from redraft.values.btree.store import page_key
from redraft.values.paged import header

LogCheck = Callable[[Index, FlushPoint | None], bool]
"""Whether the log is intact from after an index up to a flush point, or up to its own end if that is None."""


@dataclass
class ImageSource:
    """What is readable of an image."""

    point: FlushPoint | None = None
    """None if the shard starts empty."""
    records: Callable[[], Iterator[Record]] = lambda: iter(())
    pages: Callable[[], Iterator[Record]] = lambda: iter(())
    faults: list[str] = field(default_factory=list)
    gaps: list[tuple[Gap, str]] = field(default_factory=list)
    """The unreadable ranges, each with its cause."""
    losses: dict[bytes, bytes] = field(default_factory=dict)
    """The loss journal."""
    is_replayed: bool = False
    """Whether the log replaces the corrupt files."""
    lacks_meta: bool = False
    """Whether the newest meta record is lost. `point` is then from an older one, if any."""
    before_log: frozenset[Table] = frozenset()
    """With `lacks_meta`: the files known to hold no effect of an entry that is still in the log."""
    unverified: str = ""
    """Why keys outside the gaps may be outdated or lost too; empty if they cannot be."""

    def doubt_all(self, reason: str, suspect_prefixes: Container[bytes] = ()) -> None:
        """Mark every record as at least unverified, and those of some generations as possibly outdated."""
        records = self.records

        def doubted(record: Record) -> Record:
            floor = Doubt.POSSIBLE if record.key[:4] in suspect_prefixes else Doubt.UNVERIFIED
            return record._replace(doubt=max(record.doubt, floor))

        self.records, self.unverified = lambda: map(doubted, records()), reason

    def doubt_of_absent(self, key: bytes) -> Doubt:
        """The evidence that a key without a record existed at `point`."""
        if self.lacks_meta or any(gap.covers(key) for gap, _ in self.gaps):
            return Doubt.POSSIBLE
        return Doubt.UNVERIFIED if self.unverified else Doubt.NONE

    def lost_ranges(self) -> list[tuple[Gap, str]]:
        """The gaps that may have held live keys. Without the meta record, any generation may be live."""
        if self.lacks_meta:
            return [(gap, why) for gap, why in self.gaps if gap.low < FIRST_PART]
        prefixes = self.point.keyspace.prefixes() if self.point else ()
        return [(gap, why) for gap, why in self.gaps if any(gap.low[:4] <= each <= gap.high for each in prefixes)]


class SalvagedImage(NamedTuple):
    """The result of salvaging one image. Keys are image keys."""

    keys: int
    applied_index: Index
    """The applied index of the new image."""
    keyspace: KeyspaceMeta
    """Gives the keys the database numbers that they have after the log is replayed."""
    gaps: list[tuple[Gap, str]]
    lost: dict[bytes, str]
    """The lost keys whose names are known, each with the cause."""
    doubts: dict[bytes, Doubt]
    """The keys that are not proven current after the replay."""
    unverified: str
    """See `ImageSource.unverified`."""


def read_image(path: Path, log_start: Index, log_covers: LogCheck, stack: ExitStack) -> ImageSource:
    """Examine an image. The result is valid until `stack` closes. Raises OSError, StorageError."""
    source = ImageSource(losses=read_losses(path))
    error, is_behind_log = "", False
    try:
        with ImageReader(path) as image:
            meta = image.meta()
            is_behind_log = (meta.applied_index if meta else 0) < log_start
            source.point = None if meta is None else point_of(path, meta)
            for _ in chain(image.items(), image.pages()):
                pass
    except StorageError as failure:
        error = str(failure)
    if error == WAS_DISCARDED:
        return ImageSource(faults=[error], is_replayed=log_covers(Index(0), source.point))
    order = order_files(path, is_usable=not (error or is_behind_log))
    source.faults = [f"{table.path} {table.fault}" for table in order.tables if table.fault]
    if not (error or source.faults) and order.last_sequence is not None:
        source.faults = _page_faults(path, source.point)
        if source.faults and not source.losses and log_covers(Index(0), source.point):
            return ImageSource(faults=source.faults, is_replayed=True)
        source.records, source.pages = (partial(_intact, path, each) for each in (ImageReader.items, ImageReader.pages))
        return source
    source.faults = source.faults or [error or f"the manifest of {path} lacks the latest flushes"]
    merged = MergedImage(order, stack)
    source.point, is_current = _point(path, merged)
    is_whole = is_current and _is_complete(order)
    # A replay would execute the writes that failed on the values in a loss journal.
    if not (is_whole or source.losses):
        newest = source.point if is_current else None
        for earlier, point in _earlier_points(path, order):
            if _is_complete(earlier) and log_covers(point.applied.index, newest):
                intact = MergedImage(earlier, stack)
                return ImageSource(point, intact.records, intact.pages, source.faults, is_replayed=True)
        if log_covers(Index(0), source.point) and (is_current or log_covers(Index(0), None)):
            return ImageSource(faults=source.faults, is_replayed=True)
    source.records, source.pages, source.lacks_meta = merged.records, merged.pages, not is_current
    source.gaps = [(gap, f"{table.path.name} {table.fault}") for table in order.tables for gap in table.gaps]
    if source.lacks_meta:
        states = (each for each, point in _earlier_points(path, order) if point.applied.index <= log_start)
        source.before_log = next((frozenset(each.tables) for each in states), frozenset())
    if order.last_sequence is None:
        source.faults.append("the image's manifest is corrupt, so its files were ordered by their contents")
        source.unverified = "a missing file cannot be detected without the manifest"
    return source


def _page_faults(path: Path, point: FlushPoint | None) -> list[str]:
    """Why a paged value is unreadable although all checksums are right; empty if none is."""
    if point and point.keyspace.has_pages:
        with ImageReader(path) as image:
            try:
                deque(with_verified_pages(point, image.items(), image.page), maxlen=0)
            except CorruptDataError as error:
                return [f"{path}: {error}"]
    return []


def _is_complete(order: FileOrder) -> bool:
    return order.last_sequence is not None and all(table.is_complete for table in order.tables)


def _intact(path: Path, read: Callable[[ImageReader], Iterator[tuple[bytes, bytes]]]) -> Iterator[Record]:
    with ImageReader(path) as image:
        yield from (Record(key, value) for key, value in read(image))


def _point(path: Path, image: MergedImage) -> tuple[FlushPoint | None, bool]:
    """The newest readable flush point, and whether it is current."""
    if (record := image.meta()) and record.value:
        with suppress(CorruptDataError):
            return point_of(path, decode_meta(path, record.value)), record.doubt <= Doubt.UNVERIFIED
    return None, False


def _earlier_points(path: Path, order: FileOrder) -> Iterator[tuple[FileOrder, FlushPoint]]:
    for earlier in order.earlier_states():
        with ExitStack() as stack:
            point, is_current = _point(path, MergedImage(earlier, stack))
        if point and is_current:
            yield earlier, point


def copy_image(
    source: ImageSource, storage: DiskShardStorage, max_doubt: Doubt, on_record: Callable[[Record], None]
) -> tuple[int, dict[bytes, str]]:
    """Write the new image, without the records whose doubt exceeds `max_doubt`. Return the number of keys, and the lost
    ones. `on_record` gets each record, without its value if it is dropped. Raises OSError, StorageError."""
    point = source.point
    assert point is not None
    writer, prefixes = storage.writer(), point.keyspace.prefixes()
    lost = dict.fromkeys(sorted(source.losses), "the running node could not read its value")
    keys = 0
    headers = [
        record
        for record in source.records()
        if header.is_header(record.value or b"") and record.key[:4] in prefixes
        if record.key not in source.losses and record.doubt <= max_doubt
    ]
    pages = PageSalvage(source.pages, headers)
    readable = (record for record in source.records() if record.key not in source.losses)
    for record in heapq.merge(readable, [Record(*each) for each in sorted(source.losses.items())]):
        if record.key[:4] not in prefixes:
            continue
        if reason := _rejection(record, max_doubt, pages):
            lost[record.key] = reason
            on_record(record._replace(value=None))
            continue
        assert record.value is not None
        keys += 1
        on_record(record)
        if len(record.value) > PART_BYTES:
            for _ in writer.put_pieces(record.key, (record.value,)):
                pass
        else:
            writer.put(record.key, record.value)
    for number, page in pages.kept_pages():
        writer.put(page_key(number), page)
    point = replace(point, stamp="")  # the saved indexes may have other documents
    keyspace = replace(point.keyspace.without_key_index(), has_pages=point.keyspace.has_pages or bool(pages.whole))
    writer.finish(replace(point, keyspace=keyspace))
    if point.keyspace.key_index is not None or (source.lacks_meta and _has_rows(source)):
        _add_key_index(storage, replace(point, keyspace=keyspace))
    return keys, lost


def _has_rows(source: ImageSource) -> bool:
    return any(record.key.startswith(ROWS_PREFIX) for record in source.pages())


def _add_key_index(storage: DiskShardStorage, point: FlushPoint) -> None:
    """Index the new image, since its keys may not fit in memory. Raises StorageError."""
    generations = {
        prefix_of(generation, has_slots=True): generation
        for generation in (*point.keyspace.generations, idempotency.GENERATION)
    }
    builder = IndexBuilder(storage.read)

    def flush(keyspace: KeyspaceMeta) -> None:
        writer = storage.writer()
        builder.write(writer)
        writer.finish(replace(point, keyspace=keyspace))

    for key, record in storage.image.items():
        builder.add(generations[key[:4]], key, record)
        if builder.is_full:
            flush(point.keyspace)
    flush(replace(point.keyspace, key_index=builder.summaries()))


def _rejection(record: Record, max_doubt: Doubt, pages: PageSalvage) -> str:
    """Why a record is not kept; empty if it is."""
    if record.value is None:
        return "a part of its value is unreadable"
    if record.doubt > max_doubt:
        return "an unreadable write may have changed or deleted it (see --outdated)"
    if header.is_header(record.value):
        return "" if record.key in pages.whole else "a page of its value is unreadable"
    try:
        if not is_loss_record(record.value):
            codec.decode(record.value)
    except CorruptDataError as error:
        return str(error)
    return ""
