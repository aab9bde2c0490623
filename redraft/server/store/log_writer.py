"""Making Readies durable: one write batch for all groups, one fsync, inline or in the persister thread.

Theory. `write` hands the entries to the log store, which the operating system then holds;
`sync` is the fsync. Acknowledgement needs both (`appendfsync always`). The fsync of a fast disk is shorter than what
a thread's return costs under the GIL, so it is awaited inline; on a slower disk it runs in one persister thread. The
choice follows a running mean of what fsyncs take, with hysteresis: over `SLOW_NS` inline moves to the thread, under
`FAST_NS` back; a node that does not lead is more patient.

The data of large entries have an fsync of their own (`storage.sideloaded`), which is always awaited inline. So they are
sideloaded only where fsyncs are fast enough for a node that does not lead, and that one holds no tick up for long.

`appendfsync everysec` and `no` acknowledge what only the operating system holds: a crash of the process loses
nothing, a power cut loses up to a second, or whatever the system had not written. A term and a vote are fsynced before
anything is said of them all the same, or a member could vote twice.

Invariants: at most one fsync at a time; after an error nothing is reported durable any more (an fsync that failed must
not be tried again: the pages it was for may be gone).
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Awaitable, Callable

import trio

from redraft.config.settings import Settings
from redraft.errors import RedraftError
from redraft.node.base.process_info import Fsyncs
from redraft.node.shards.ready_loop import Persist
from redraft.storage.log_store import GroupUpdate, LogStore

FAST_NS = 800_000
SLOW_NS = 2_000_000
PATIENT_FACTOR = 4
"""Both limits are so many times longer at a node that does not lead: what comes in meanwhile is mostly its leader's
next entries, which then share a log write; the way through the thread costs another wake-up and another tick."""
SLOW_WRITE_NS = 20_000_000
"""While writes take longer than this on average, no entry is sideloaded."""
MEAN_WEIGHT = 1 / 16
"""The weight of the newest fsync in the running mean."""
SYNC_SECONDS = 1.0
"""How long `everysec` leaves a write to the operating system."""


class Persistence:
    """The way from Ready to disk for one node; all methods but the thread's own are called on the node's thread."""

    def __init__(self, store: LogStore, settings: Settings) -> None:
        self._store = store
        self._settings = settings
        self.mean_ns = 0.0
        self._mean_write_ns = 0.0
        self.threaded = False
        """Whether fsyncs run in the thread for now."""
        self.fsyncs = 0
        self.durations = Fsyncs()
        self.last_ns = 0
        self._unsynced = False
        self._requests: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._pending: list[Persist] = []
        self._done = False
        self._error: RedraftError | None = None
        self._thread: threading.Thread | None = None

    def expect_us(self, fsync_us: float) -> None:
        """Take an fsync to last so long, until some were measured."""
        self.mean_ns = fsync_us * 1000
        self.threaded = self.mean_ns > SLOW_NS

    def write(self, persists: list[Persist], wake: Callable[[], None], *, patient: bool = False) -> bool:
        """Write what must be persisted. True: it is durable now. False: `finished` tells when, after `wake` was
        called from the persister thread. `patient`: the node does not lead. Raises StorageError."""
        needs_fsync = any(persist.needs_fsync(self._settings.appendfsync) for persist in persists)
        if needs_fsync:
            limit_ns = (FAST_NS if self.threaded else SLOW_NS) * (PATIENT_FACTOR if patient else 1)
            self.threaded = self.mean_ns > limit_ns
        updates = [GroupUpdate(group, ready.hard_state, ready.entries) for group, _, ready in persists]
        is_fast = self.mean_ns <= SLOW_NS * PATIENT_FACTOR and self._mean_write_ns <= SLOW_WRITE_NS
        started_ns = time.monotonic_ns()
        self._store.write(updates, may_wait=needs_fsync and is_fast)
        self._mean_write_ns += (time.monotonic_ns() - started_ns - self._mean_write_ns) * MEAN_WEIGHT
        self._unsynced = True
        if not needs_fsync:
            return True
        if not self.threaded:
            self.sync()
            return True
        self._pending = persists
        self._done = False
        if self._thread is None:
            self._thread = threading.Thread(target=self._work, name="persister", daemon=True)
            self._thread.start()
        self._requests.put(wake)
        return False

    def write_now(self, persists: list[Persist]) -> None:
        """Write and fsync, here (start-up). Raises StorageError."""
        self._store.write([GroupUpdate(group, ready.hard_state, ready.entries) for group, _, ready in persists])
        self.sync()

    def finished(self) -> bool:
        """Whether the write under way in the thread is durable. Raises the error it ended with."""
        if self._error is not None:
            raise self._error
        return self._done

    def take(self) -> list[Persist]:
        """The Readies that the thread has made durable."""
        persists, self._pending = self._pending, []
        return persists

    def sync(self) -> None:
        """Fsync now, here. Raises StorageError."""
        started_ns = time.monotonic_ns()
        self._unsynced = False  # before the fsync, which may miss what the node's thread writes meanwhile
        self._store.sync()
        self.last_ns = time.monotonic_ns() - started_ns
        self.durations.took(self.last_ns)
        self.mean_ns += (self.last_ns - self.mean_ns) * MEAN_WEIGHT
        self.fsyncs += 1

    def sync_if_needed(self) -> None:
        """Fsync what `everysec` and `no` left to the operating system; for a thread, once a second and at the end."""
        if self._unsynced:
            self.sync()

    async def sync_every_second(self, pause: Callable[[float], Awaitable[None]]) -> None:
        """Under `everysec`, fsync a second after a write; for ever. Raises StorageError.

        `pause` ends with a tick of Raft's clock. Such a tick soon follows each write, so `pause` serves to notice one.
        It cannot measure the second, since an idle node skips most ticks.
        """
        while True:
            if self._settings.appendfsync != "everysec":
                await pause(SYNC_SECONDS)
            elif self._unsynced:
                await trio.sleep(SYNC_SECONDS)
                await trio.to_thread.run_sync(self.sync_if_needed)
            else:
                await pause(0)

    def close(self) -> None:
        """End the thread."""
        if self._thread is not None:
            self._requests.put(None)
            self._thread.join()
            self._thread = None

    def statistics(self) -> dict[str, float]:
        """Figures for INFO."""
        return {
            "fsyncs": self.fsyncs,
            "fsync_last_us": self.last_ns // 1000,
            "fsync_mean_us": round(self.mean_ns / 1000, 1),
            "fsync_in_thread": int(self.threaded),
        }

    def _work(self) -> None:
        while (wake := self._requests.get()) is not None:
            try:
                self.sync()
            except RedraftError as error:
                self._error = error
            self._done = True
            wake()
