"""Keeps the records of a node's replicas, in *segments* of one shard and term. The oldest are dropped first.

A shard's last segment is in memory. It is written when it is full or a flush begins, since a restart derives the
records of unflushed entries again. Nothing waits for these files: a missing one is a gap, which another replica fills
or which ends in a full copy.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from operator import attrgetter

import msgspec
from xxhash import xxh3_64_digest

from redraft.commands.unfinished import finished
from redraft.features.standby.stream.records import Page, Record
from redraft.keyspace.replication import ANY_TERM, WITHOUT_SLOTS, Point
from redraft.node.base.coroutines import Future, Task, in_steps
from redraft.node.base.jobs import Job
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections
from redraft.node.replica.flush.log_retention import PINNED_DIVISOR, RETAINED_DIVISOR
from redraft.node.replica.flush.storage import DerivedFiles

log = logging.getLogger("redraft.replication")

SEGMENT_BYTES, CACHED_BYTES, FILE_BYTES = 1 << 20, 32 << 20, 4096
MAX_UNFINISHED = 4
"""Further large values are encoded at once, which slows their writer and bounds the memory."""
OBJECT_BYTES = 270
"""The memory of a record beyond its encoded size."""
_CHECKSUM_BYTES = 8
_SUFFIX = ".effects1"
"""Names the format."""
_INDEX = attrgetter("log_index")


@dataclass(eq=False, slots=True)
class EffectSpan:
    """The records of consecutive entries."""

    shard: int
    after: Point
    last: Point
    size_bytes: int = FILE_BYTES
    number: int = 0
    """Its place among the node's closed segments."""
    records: list[Record] | None = None
    """None unless they are in memory."""

    @property
    def name(self) -> str:
        return "_".join(map(str, (self.number, *self.after, *self.last, self.size_bytes))) + _SUFFIX

    def continues(self, point: Point) -> bool:
        """Whether it has the entry after a point."""
        if point.term == WITHOUT_SLOTS or self.after.term == WITHOUT_SLOTS:
            return point == self.after != self.last  # such a segment has one entry
        own_term = self.after.term if point.log_index == self.after.log_index else self.last.term
        return self.after.log_index <= point.log_index < self.last.log_index and point.term in (own_term, ANY_TERM)


class EffectLog:
    """The segments of all local replicas, also of those that have since left."""

    def __init__(self, node: NodeConnections[ShardState]) -> None:
        self._node, self._jobs = node, node.jobs.series("effects")
        self._files: dict[int, DerivedFiles] = {}
        self._closed: dict[int, list[EffectSpan]] = {}
        self._open: dict[int, EffectSpan] = {}
        self._cached: dict[EffectSpan, int] = {}
        """The closed segments that have their records, with their memory, least recently used first."""
        self._unfinished: set[EffectSpan] = set()
        """The closed segments whose last record is being encoded."""
        self._number = self.size_bytes = self._cached_bytes = 0
        self.added_bytes = 0
        """The size of all segments that this process has closed."""
        self.is_needed: Callable[[EffectSpan], bool] = lambda _: False
        """Whether a connected follower has yet to read a segment."""
        self.on_dropped: Callable[[], None] = lambda: None
        node.disk.became_short.subscribe(self.trim)

    def add_shard(self, shard: int, files: DerivedFiles) -> None:
        """Find a shard's files."""
        self._files[shard], found = files, []
        for name in files.names():
            with suppress(ValueError):
                number, index, term, last_index, last_term, size = map(int, name.removesuffix(_SUFFIX).split("_"))
                found.append(EffectSpan(shard, Point(index, term), Point(last_index, last_term), size, number))
                self._number, self.size_bytes = max(self._number, number), self.size_bytes + size
        self._closed[shard] = sorted(found, key=attrgetter("number"))

    # Writing.

    def begin(self, shard: int, point: Point) -> None:
        """Continue a shard after a point."""
        self.end(shard)
        self._open[shard] = EffectSpan(shard, point, point, records=[])

    def append(self, shard: int, point: Point, record: Record | None, steps: Generator[None] | None = None) -> None:
        """Add a shard's next entry. For `steps`, see `EffectRecorder.unfinished`."""
        if (segment := self._open[shard]).last.term != point.term:
            self.save(shard)
            segment = self._open[shard]
        segment.last = point
        if record is not None:
            assert segment.records is not None
            segment.records.append(record)
            if steps is not None and len(self._unfinished) >= MAX_UNFINISHED:
                finished(steps)
            elif steps is not None:
                self._unfinished.add(segment)
                task = Task(self._node, in_steps(self._node, steps))
                task.on_done = partial(self._on_finished, segment, task)
            segment.size_bytes += record.size_bytes()
            if segment.size_bytes >= SEGMENT_BYTES or steps or record.last_epoch or segment.after.term == WITHOUT_SLOTS:
                self.begin(shard, record.end)

    def _on_finished(self, segment: EffectSpan, task: Task[None]) -> None:
        self._unfinished.remove(segment)
        if segment.records is not None and task.result is not None:
            self._drop(segment)
        elif segment.records is not None:
            segment.size_bytes += (size := segment.records[-1].size_bytes())
            self._on_closed(segment, size)

    def save(self, shard: int) -> None:
        """Start to write all records of a shard."""
        if (segment := self._open.get(shard)) is not None:
            self.begin(shard, segment.last)

    def end(self, shard: int) -> None:
        """Like `save`, when no entry follows."""
        if (segment := self._open.pop(shard, None)) is None or segment.last == segment.after:
            return
        segment.number = self._number = self._number + 1
        self._closed[shard].append(segment)
        self._on_closed(segment, segment.size_bytes)

    def _on_closed(self, segment: EffectSpan, added_bytes: int) -> None:
        self.size_bytes, self.added_bytes = self.size_bytes + added_bytes, self.added_bytes + added_bytes
        if segment not in self._unfinished:
            self._jobs.add(partial(self._write_job, segment))
        self.trim()

    def _write_job(self, segment: EffectSpan) -> Job | None:
        def write() -> None:
            data = msgspec.msgpack.encode(records)
            self._files[segment.shard].write(segment.name, [xxh3_64_digest(data), data])

        records = segment.records
        return None if records is None else self._job(write, partial(self._cache, segment))

    def _job(self, action: Callable[[], None], on_done: Callable[[], None]) -> Job:
        failures = []

        def run() -> None:
            try:
                action()
            except (OSError, MemoryError, msgspec.DecodeError) as error:
                failures.append(str(error) or "out of memory")

        def done() -> None:
            if failures:
                text = "cannot use a file of the outgoing stream, so a follower that lags may need a full copy: %s"
                self._node.log_throttle.warning(log, "effects", text, failures[0])
            on_done()

        return Job(run, done)

    def _cache(self, segment: EffectSpan) -> None:
        if segment.records is None:
            return
        self._uncache(segment)
        self._cached[segment] = segment.size_bytes + OBJECT_BYTES * len(segment.records)
        self._cached_bytes += self._cached[segment]
        while self._cached_bytes > CACHED_BYTES:
            self._uncache(oldest := next(iter(self._cached)))
            oldest.records = None

    def _uncache(self, segment: EffectSpan) -> None:
        self._cached_bytes -= self._cached.pop(segment, 0)

    # Retention.

    def retained_bytes(self) -> int:
        """The size of all records, including those that have yet to be written."""
        return self.size_bytes + sum([each.size_bytes - FILE_BYTES for each in self._open.values()])

    def limit_bytes(self) -> int:
        """As much as the Raft logs keep."""
        wanted = self._node.settings.log_retain_bytes + self._node.settings.flush_log_bytes
        return min(wanted, (self._node.disk.free_bytes + self.size_bytes) // RETAINED_DIVISOR)

    def trim(self) -> None:
        """Drop the oldest segments beyond the limit. As for a snapshot, a follower may hold back as much as a new copy
        would cost."""
        if self.size_bytes <= (limit := self.limit_bytes()):
            return
        data_bytes = sum([each.shard.keyspace.memory_bytes() for each in self._node.shards])
        pinned = min(limit + data_bytes, (self._node.disk.free_bytes + self.size_bytes) // PINNED_DIVISOR)
        shards = set()
        while self.size_bytes > limit - limit // 32:
            oldest = min([each[0] for each in self._closed.values() if each], key=attrgetter("number"))
            if self.size_bytes <= pinned and not self._node.disk.is_short and self.is_needed(oldest):
                break
            self._drop(oldest)
            shards.add(oldest.shard)
        for shard in sorted(shards):
            self._jobs.add(partial(self._delete_job, shard))
        self.on_dropped()

    def clear(self, shard: int) -> None:
        """Drop all records of a shard."""
        self._open.pop(shard, None)
        if self._closed[shard]:
            for segment in [*self._closed[shard]]:
                self._drop(segment)
            self._jobs.add(partial(self._delete_job, shard))

    def _drop(self, segment: EffectSpan) -> None:
        self._closed[segment.shard].remove(segment)
        self._uncache(segment)
        self.size_bytes, segment.records = self.size_bytes - segment.size_bytes, None

    def _delete_job(self, shard: int) -> Job:
        return self._job(partial(self._files[shard].retain, {each.name for each in self._closed[shard]}), lambda: None)

    # Reading.

    def is_last(self, shard: int, point: Point) -> bool:
        """Whether a point is that of a replica which is recording."""
        if (segment := self._open.get(shard)) is None:
            return False
        return point == segment.last or (point == (segment.last.log_index, ANY_TERM) and segment.last.term > 0)

    async def maybe_read(self, shard: int, point: Point, max_bytes: int) -> Page | None:
        """About `max_bytes` of the records after a point. None if the next entry is unknown."""
        page = Page([], point)
        while max_bytes > 0 and not self.is_last(shard, page.end):
            segment, later_bytes = self._find(shard, page.end)
            if segment is None:
                return None if page.end == point else page
            if segment in self._unfinished:
                break
            if (records := segment.records) is None and (records := await self._maybe_load(segment)) is None:
                continue
            first = end = 0 if page.end == segment.after else bisect_right(records, page.end.log_index, key=_INDEX)
            if segment.size_bytes <= max_bytes:  # an estimate saves a call per record
                end = len(records)
                max_bytes -= (segment.size_bytes - FILE_BYTES) * (end - first) // (end or 1)
            while end < len(records) and max_bytes > 0:
                max_bytes, end = max_bytes - records[end].size_bytes(), end + 1
            page.records += records[first:end]
            is_at_record = end < len(records) or (records and records[-1].last_epoch)
            page.end, max_bytes = records[end - 1].end if is_at_record else segment.last, max_bytes - FILE_BYTES
            page.remaining_bytes = later_bytes + (segment.size_bytes - FILE_BYTES) * (len(records) - end) // (
                len(records) or 1
            )
        if self.is_last(shard, page.end):
            page.end, page.remaining_bytes = self._open[shard].last, 0
        else:
            page.has_more = True
        return page

    def _find(self, shard: int, point: Point) -> tuple[EffectSpan | None, int]:
        """The newest segment that continues a point, and the size of the later ones."""
        later_bytes = 0
        for segment in chain(filter(None, [self._open.get(shard)]), reversed(self._closed.get(shard, ()))):
            if segment.continues(point):
                return segment, later_bytes
            later_bytes += segment.size_bytes - FILE_BYTES
        return None, 0

    async def _maybe_load(self, segment: EffectSpan) -> list[Record] | None:
        """Drops the segment if it is unreadable."""
        found, done = list[list[Record]](), Future[None]()

        def read() -> None:
            data = memoryview(self._files[segment.shard].read(segment.name))
            if xxh3_64_digest(data[_CHECKSUM_BYTES:]) != data[:_CHECKSUM_BYTES]:
                raise OSError(f"{segment.name} is corrupt")
            found.append(msgspec.msgpack.decode(data[_CHECKSUM_BYTES:], type=list[Record]))

        self._jobs.add(partial(self._job, read, partial(done.set, None)))
        await done
        if segment in self._closed[segment.shard]:
            if not found:
                self._drop(segment)
                return None
            segment.records = found[0]
            self._cache(segment)
        return found[0] if found else None
