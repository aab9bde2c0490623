"""Scheduling continuous archiving: log rounds, periodic backups, pruning and audits.

Rounds run in the calling thread. Everything slow runs as one background task at a time, so neither starves the other.
The archiver resumes the newest backup's chain. If that is impossible, or an audit finds the chain damaged, it reports a
gap and starts a new chain with a new backup. Other failures are retried, those of the store with exponential backoff.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import ExitStack
from functools import partial
from typing import Protocol

from redraft.cli.backup.capture import BackupWriter
from redraft.cli.backup.coverage import Coverage, coverage
from redraft.cli.backup.follower import Follower, start_chain
from redraft.cli.backup.objects import InUseError, StoreError
from redraft.cli.backup.pacing import CutPacer
from redraft.cli.backup.pruning import prune
from redraft.cli.backup.records import Backup, Head
from redraft.cli.backup.source import GapError, Source
from redraft.cli.backup.store import IncompatibleError, Store, head_key
from redraft.errors import RedraftError, UserError

ROUND_SECONDS = 1.0
MAX_BACKOFF_SECONDS = 8.0
"""Kept short, because nodes retain only a limited log."""
MAX_TASK_BACKOFF_SECONDS = 300.0
AUDIT_SECONDS = 10.0
AUDIT_DUTY = 0.01
"""The maximum share of time spent listing a large archive."""


class Reporter(Protocol):
    """Receives progress reports, possibly from two threads."""

    def on_copying(self, shard: int, done: int, total: int) -> None:
        """`done` of a shard's `total` bytes are stored."""

    def on_taken(self, backup: Backup, copied: int, seconds: float) -> None:
        """A backup is complete; `copied` bytes were new."""

    def on_archived(self, until_ms: int, count: int, trouble: str) -> None:
        """A round has archived `count` entries. `until_ms` is the latest restorable time, or 0 if that is not known
        yet. `trouble` describes any remaining problem."""

    def on_gap(self, message: str) -> None:
        """The archive has a gap, within which no time can be restored."""

    def on_waiting(self, message: str) -> None:
        """A round has failed and will be retried. `message` is empty during the grace period."""


def in_thread(task: Callable[[], None]) -> Future[None]:
    """Run a task in a thread that does not delay the process's exit."""
    future = Future[None]()

    def run() -> None:
        try:
            task()
            future.set_result(None)
        except Exception as error:  # noqa: BLE001 - raised again by Future.result
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


class _Chain:
    """The state of the chain being extended. A background task modifies only the instance that it was started with."""

    def __init__(self, follower: Follower, backup: Backup | None) -> None:
        self.follower = follower
        self.backup = backup
        self.covered: Coverage | None = None
        self.needs_scan = self.needs_pruning = True
        self.is_abandoned = False


class _Failures:
    """Consecutive failures of one activity. A split, a replica move or an election causes a few."""

    def __init__(self, grace_seconds: float) -> None:
        self._grace_seconds = grace_seconds
        self._since: float | None = None

    def add(self, error: RedraftError, now: float) -> str:
        """Return the message to report; empty while the cluster may only be changing."""
        self._since = now if self._since is None else self._since
        is_from_cluster = isinstance(error, UserError) and not isinstance(error, StoreError)
        return "" if is_from_cluster and now - self._since < self._grace_seconds else str(error)

    def clear(self) -> None:
        """Record a success."""
        self._since = None


class BackupScheduler:
    """Takes backups of a cluster and archives its logs. `source` must not be the one that `writer` uses."""

    def __init__(
        self,
        store: Store,
        source: Source,
        writer: BackupWriter,
        reporter: Reporter,
        *,
        keep: int,
        grace_seconds: float = 0,
        spawn: Callable[[Callable[[], None]], Future[None]] = in_thread,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`keep` is the number of backups to keep, 0 for all. A failure to read from the cluster is reported once it
        has lasted `grace_seconds`."""
        self._store, self._source, self._writer, self._reporter = store, source, writer, reporter
        self._keep, self._spawn, self._clock = keep, spawn, clock
        self._lock, self._pacer = ExitStack(), CutPacer(clock)
        self._chain: _Chain | None = None
        self._is_attached = self._had_backups = self._has_started = False
        self._broken: set[str] = set()
        self._task: tuple[_Chain, Future[None]] | None = None
        self._task_due = self._task_backoff = self._backoff = 0.0
        self._trouble = ""
        self._round_failures, self._task_failures = _Failures(grace_seconds), _Failures(grace_seconds)

    def take(self) -> None:
        """Take one backup and prune. Raises UserError, CorruptDataError."""
        self._take(None)
        self._prune()

    def follow(self, every_seconds: float) -> None:
        """Archive until interrupted, with a backup whenever the last is `every_seconds` old. Raises as `step` does."""
        with self._lock:
            while True:
                pause = self.step(every_seconds)
                if self._task and not self._backoff:
                    wait([self._task[1]], pause)
                else:
                    time.sleep(pause)

    def step(self, every_seconds: float) -> float:
        """Run one round, and return the seconds until the next. Raises UserError if the cluster or the location is
        unusable from the start, or if the location is incompatible or locked."""
        began = self._clock()
        try:
            self._collect_task()
            chain = self._attach()
            count = chain.follower.step(chain.backup)
        except GapError as error:
            self._abandon(str(error))
            return ROUND_SECONDS
        except RedraftError as error:
            if isinstance(error, StoreError):
                self._is_attached = False
            elif self._chain is None:
                self._source.disconnect()
            if not self._has_started or isinstance(error, IncompatibleError | InUseError):
                raise
            self._reporter.on_waiting(self._round_failures.add(error, began))
            self._backoff = min(2 * self._backoff or ROUND_SECONDS / 4, MAX_BACKOFF_SECONDS)
            return self._backoff if isinstance(error, StoreError) else min(self._backoff, ROUND_SECONDS)
        self._backoff = 0
        self._round_failures.clear()
        is_due = chain.backup is None or time.time() >= chain.backup.taken_ms / 1000 + every_seconds
        if self._task is None and (self._clock() >= self._task_due or (is_due and not self._task_backoff)):
            self._task = chain, self._spawn(partial(self._maintain, chain, is_due))
        until_ms = chain.covered.extended(chain.follower.head).until_ms if chain.covered else 0
        self._reporter.on_archived(until_ms, count, self._trouble)
        return 0 if chain.follower.is_behind else max(0, began + ROUND_SECONDS - self._clock())

    def _attach(self) -> _Chain:
        """Find the chain to extend: at the start, after a gap, and after the store has failed."""
        if self._chain and self._is_attached and not self._chain.is_abandoned:
            return self._chain
        self._lock.close()
        self._store.objects.reattach()
        cluster = self._chain.follower.head.cluster if self._chain else self._source.cluster()
        newest = self._store.newest(cluster)
        if newest is None and self._had_backups:
            raise StoreError(
                f"the backups in {self._store.name} have disappeared: mount the volume again, or start a new"
                " archive there with redraft backup --to"
            )
        self._lock.enter_context(self._store.objects.lock("follow", waits=False))
        self._has_started, self._had_backups = True, newest is not None
        if self._chain is None or not self._is_current(self._chain):
            self._drop_chain()
            self._chain = self._open_chain(newest)
        self._is_attached, self._task_due = True, 0
        return self._chain

    def _is_current(self, chain: _Chain) -> bool:
        """Whether the store still has a chain as we left it, and not an older copy."""
        own = chain.follower.head
        stored = self._store.head(own.chain)
        return not chain.is_abandoned and stored is not None and stored.checkpoint.time_ms >= own.checkpoint.time_ms

    def _open_chain(self, newest: Backup | None) -> _Chain:
        head: Head | None = None
        if newest and newest.chain and newest.chain not in self._broken:
            head = self._store.head(newest.chain)
            if head is None:
                self._broken.add(newest.chain)
                self._abandon(f"{head_key(newest.chain)} is missing or corrupt")
        follower = Follower(self._source, self._store, head or start_chain(self._source, self._store), self._pacer)
        return _Chain(follower, newest if head else None)

    def _drop_chain(self) -> None:
        if self._chain:
            self._chain.is_abandoned = True
        self._chain = None

    def _abandon(self, reason: str) -> None:
        if self._chain:
            self._broken.add(self._chain.follower.head.chain)
        self._drop_chain()
        self._trouble = f"{reason}; point-in-time restore is unavailable from then until the next backup"
        self._reporter.on_gap(self._trouble)

    def _collect_task(self) -> None:
        """Act on a finished background task. Raises GapError."""
        if self._task is None or not self._task[1].done():
            return
        (chain, task), self._task = self._task, None
        if chain.is_abandoned:
            self._task_due = 0
            return
        try:
            task.result()
        except GapError:
            raise
        except RedraftError as error:
            self._task_backoff = min(2 * self._task_backoff or ROUND_SECONDS, MAX_TASK_BACKOFF_SECONDS)
            self._trouble = self._task_failures.add(error, self._clock()) or self._trouble
            self._task_due = self._clock() + self._task_backoff
        else:
            self._trouble, self._task_backoff = "", 0
            self._task_failures.clear()

    def _maintain(self, chain: _Chain, is_backup_due: bool) -> None:
        """The background task. Old backups are pruned only after the newest has passed the audit."""
        if is_backup_due:
            chain.backup = self._take(chain)
            self._had_backups = chain.needs_scan = chain.needs_pruning = True
        self._audit(chain)
        if chain.needs_pruning and chain.covered:
            self._prune()
            chain.needs_pruning = False

    def _audit(self, chain: _Chain) -> None:
        """Compute the newest backup's coverage if it is unknown or objects were lost. Raises GapError on damage."""
        began, head = self._clock(), chain.follower.head
        chain.needs_scan |= bool(self._store.lost_objects())
        newest = self._store.newest(head.cluster)
        self._task_due = self._clock() + max(AUDIT_SECONDS, (self._clock() - began) / AUDIT_DUTY)
        if newest is None:
            chain.covered = None
            raise GapError(f"the backups in {self._store.name} have disappeared")
        if newest.chain != head.chain:  # another process has started a chain: continue that one
            chain.covered, chain.is_abandoned = None, True
        elif chain.needs_scan or newest != chain.backup:
            (covered,) = coverage(self._store, [newest])
            chain.backup, chain.covered, chain.needs_scan = newest, None if covered.problems else covered, False
            if covered.problems:
                raise GapError(f"backup {newest.name} is corrupt: {covered.problems[0]}")

    def _take(self, chain: _Chain | None) -> Backup:
        """Take a backup. It is finished even if its chain breaks meanwhile: the images alone can be restored."""
        with self._store.objects.lock("take", waits=True):
            before, began = self._writer.copied_bytes, self._clock()
            backup = self._writer.take(self._reporter.on_copying, chain.follower.head if chain else None)
        self._reporter.on_taken(backup, self._writer.copied_bytes - before, self._clock() - began)
        return backup

    def _prune(self) -> None:
        if self._keep:
            with self._store.objects.lock("take", waits=True):
                prune(self._store, self._keep)
