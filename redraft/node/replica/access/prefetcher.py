"""Reads cold records in background jobs while the disk is slow, and stages them (`keyspace.cache.staging`).

The requests of a tick are read together. Prefetching is only an optimization: a record that was not predicted, was
unreadable or has been dropped again is read synchronously by its command. A caller therefore waits once and then
proceeds, which guarantees progress with any budget.

A request may name rows of the key index (`ColdRows`). Once they are read ahead, it continues with the keys that they
list.

Staged and in-flight records stay within `limit_bytes`, except for a single larger request, which is read alone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial

from redraft.keyspace.cache.staging import Staging
from redraft.keyspace.cache.value_cache import ValueCache
from redraft.keyspace.cold.store import ColdDatabase, ColdKey, ColdRows
from redraft.node.base.coroutines import Future
from redraft.node.base.jobs import READ_THREADS, Jobs
from redraft.node.base.scheduler import Scheduler

MIN_STAGED_BYTES, MAX_STAGED_BYTES, STAGED_DIVISOR = 4 << 20, 16 << 20, 8
"""Staged records may take this fraction of the budget, within these bounds."""
LOOKAHEAD_BYTES = 1 << 20
"""How far to read ahead in a pipeline or in the log."""
MIN_JOB_KEYS = 8
"""The smallest batch that is worth a thread of its own."""
IDLE_TICKS = 20
"""Raft ticks without reads after which the staged records are freed."""


@dataclass(slots=True)
class _Request:
    keys: list[ColdKey]
    size_bytes: int
    on_ready: Callable[[], None]
    may_fail: bool
    unread: int = 0
    listings: list[Callable[[], Sequence[ColdKey]]] = field(default_factory=list)
    """The `then` of its rows."""


class _Read:
    """One job's keys, all of one database."""

    def __init__(self, database: ColdDatabase, keys: list[ColdKey]) -> None:
        self._store = database.cold_store
        self._generation = database.generation
        self.keys = keys
        self.records: list[bytes | None] = []
        self.took_ns = 0

    def run(self) -> None:
        began = self._store.latency.mark()
        self.records = self._store.read_all(self._generation, [db_key.key for db_key in self.keys])
        self.took_ns = self._store.latency.disk_ns(began, may_await_gil=True)


class _ReadAhead:
    """One job's rows."""

    def __init__(self, rows: ColdRows) -> None:
        self.rows = rows
        self.reached = rows.end

    def run(self) -> None:
        self.reached = self.rows.database.cold_store.read_ahead(self.rows)


class Prefetcher:
    """The prefetch requests of all shards of a node."""

    def __init__(self, cache: ValueCache, jobs: Jobs, scheduler: Scheduler) -> None:
        self._cache = cache
        self._jobs = jobs
        self.latency = cache.latency
        self.staging = Staging()
        self.queued: deque[_Request] = deque()
        self.ready: list[Callable[[], None]] = []
        """The callbacks of completed requests."""
        self._in_flight: dict[ColdKey, list[_Request]] = {}
        self._in_flight_bytes = 0
        self.running: dict[_Read | _ReadAhead, None] = {}
        """The unfinished jobs."""
        self.is_disk_hung = False
        """Whether a synchronous read would block the event loop indefinitely."""
        self._idle_ticks = 0
        self._schedule_start = scheduler.background.task(self.start, lambda: self.queued and not self._in_flight)
        self._schedule_notify = scheduler.begin.task(self.notify, lambda: self.ready)
        self._schedule_tick = scheduler.deferrable_tick.task(self.tick)

    @property
    def is_active(self) -> bool:
        """Whether there are cold values, and reading them inline would be slow."""
        return bool(self._cache.cold_databases) and (self.latency.is_slow or self.is_disk_hung)

    @property
    def limit_bytes(self) -> int:
        return max(MIN_STAGED_BYTES, min(MAX_STAGED_BYTES, self._cache.limit_bytes // STAGED_DIVISOR))

    def defers(self, keys: Iterable[ColdKey], on_ready: Callable[[], None], *, may_fail: bool = False) -> bool:
        """Return whether the caller should wait for these keys. If so, a later tick begins by calling `on_ready`. With
        `may_fail` that also happens when the disk hangs, and the caller must then not read them."""
        return self.is_active and self._enqueue(keys, on_ready, may_fail=may_fail)

    def read(self, keys: Iterable[ColdKey]) -> Future[None]:
        """Like `defers`, for a job that awaits the result."""
        is_read = Future[None]()
        if not self.defers(keys, partial(is_read.set, None)):
            is_read.set(None)
        return is_read

    def _enqueue(self, keys: Iterable[ColdKey], on_ready: Callable[[], None], *, may_fail: bool) -> bool:
        wanted: list[ColdKey] = []
        size = 0
        max_bytes = max(self.limit_bytes, self._cache.limit_bytes // STAGED_DIVISOR)
        for cold in keys:
            if not cold.is_staged():
                if wanted and size + cold.size_bytes > max_bytes:
                    break
                wanted.append(cold)
                size += cold.size_bytes
        if wanted:
            self.queued.append(_Request(wanted, size, on_ready, may_fail))
            self._schedule_start()
        return bool(wanted)

    def start(self) -> None:
        """Start jobs for as many queued requests as fit. Half the limit is left to records that await their use."""
        by_database: dict[ColdDatabase, list[ColdKey]] = {}
        limit = self.limit_bytes
        while self.queued and (not self._in_flight or self._in_flight_bytes + self.queued[0].size_bytes <= limit // 2):
            request = self.queued.popleft()
            for wanted in request.keys:
                cold = wanted if isinstance(wanted, ColdRows) else self.staging.reserve(wanted)
                if cold is None or cold.is_read:
                    continue
                if cold not in self._in_flight:
                    self._in_flight[cold] = []
                    self._in_flight_bytes += cold.size_bytes
                    if isinstance(cold, ColdRows):
                        self._start_read_ahead(cold)
                    else:
                        by_database.setdefault(cold.database, []).append(cold)
                self._in_flight[cold].append(request)
                request.unread += 1
            request.keys.clear()
            if not request.unread:
                self._finish(request)
        self.staging.shrink(limit - self._in_flight_bytes)
        for database, keys in by_database.items():
            step = max(MIN_JOB_KEYS, -(-len(keys) // READ_THREADS))
            for first in range(0, len(keys), step):
                read = _Read(database, keys[first : first + step])
                self.running[read] = None
                self._jobs.add(read.run, partial(self._on_read, read), is_read=True)

    def _start_read_ahead(self, rows: ColdRows) -> None:
        read = _ReadAhead(rows)
        self.running[read] = None
        self._jobs.add(read.run, partial(self._on_read_ahead, read), is_read=True)

    def set_disk_hung(self, *, is_hung: bool) -> None:
        """Record the state of the disk. If it hangs, end the waits that may fail."""
        self.is_disk_hung = is_hung
        for waiting in (self.queued, *self._in_flight.values()) if is_hung else ():
            for request in waiting:
                if request.may_fail:
                    self.ready.append(request.on_ready)
                    self._schedule_notify()
                    request.on_ready = lambda: None
                    request.may_fail = False

    def _on_read(self, read: _Read) -> None:
        self._on_job_done(read)
        self.latency.record(read.took_ns, len(read.keys), sum(map(len, filter(None, read.records))))
        for cold, record in zip(read.keys, read.records, strict=True):
            self.staging.add(cold, record)
            self._on_arrived(cold)

    def _on_read_ahead(self, read: _ReadAhead) -> None:
        self._on_job_done(read)
        rows = read.rows
        rows.database.cold_store.rows_read_ahead.add(rows.key, read.reached, rows.end, self.latency.monotonic_ns())
        for request in self._in_flight[rows]:
            request.listings.append(rows.then)
        self._on_arrived(rows)

    def _on_job_done(self, read: _Read | _ReadAhead) -> None:
        self._schedule_tick()
        if self.queued:
            self._schedule_start()
        del self.running[read]
        self._idle_ticks = 0

    def _on_arrived(self, cold: ColdKey) -> None:
        self._in_flight_bytes -= cold.size_bytes
        for request in self._in_flight.pop(cold):
            request.unread -= 1
            if not request.unread:
                self._finish(request)

    def _finish(self, request: _Request) -> None:
        self.ready.append(partial(self._continue, request) if request.listings else request.on_ready)
        self._schedule_notify()

    def _continue(self, request: _Request) -> None:
        """Request the keys that the rows of a request list, unless it would now fail."""
        keys = (cold for listing in request.listings for cold in listing())
        if (request.may_fail and self.is_disk_hung) or not self._enqueue(
            keys, request.on_ready, may_fail=request.may_fail
        ):
            request.on_ready()

    def notify(self) -> None:
        """Call back the completed requests."""
        ready = self.ready
        self.ready = []
        for on_ready in ready:
            on_ready()

    def tick(self) -> None:
        """Free the staged records once reads have ceased."""
        self._idle_ticks += 1
        if self._idle_ticks >= IDLE_TICKS:
            self.staging.shrink(0)
        else:
            self._schedule_tick()
