"""Imports from a running Redis: first a snapshot, then its replication stream until the cut-over or Ctrl-C."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from types import FrameType
from typing import Any

from redraft.cli.common.client import Connector, NodeClient, RefusedError
from redraft.cli.common.progress import ProgressLine, bar
from redraft.cli.common.tables import size
from redraft.cli.importing import report, resume_offset
from redraft.cli.importing.change_applier import FIELD_TTLS, ChangeApplier
from redraft.cli.importing.cut_over import CutOverError, WritePause
from redraft.cli.importing.deadlines import Deadlines
from redraft.cli.importing.dry_run import DryRun
from redraft.cli.importing.early_expiry import SUSPECT, ExpiryWatch, may_have_passed
from redraft.cli.importing.eof_marker import RdbTransfer
from redraft.cli.importing.file_source import FileSource
from redraft.cli.importing.loader import KEEP, REFUSE, REPLACE, Loader, check_target, keys_in
from redraft.cli.importing.rdb_source import SourceSummary
from redraft.cli.importing.replay import Replay
from redraft.cli.importing.replica_link import BacklogLostError, ReplicaLink
from redraft.cli.importing.resume_offset import StreamPosition
from redraft.cli.importing.scan_source import ScanSource
from redraft.cli.importing.search_indexes import index_names, names_in_use, read_indexes
from redraft.cli.importing.selection import Selection
from redraft.cli.importing.shards import Shards
from redraft.cli.importing.source import Source
from redraft.cli.importing.target_checks import EVICTED, EvictionWatch, database_sizes, occupied_databases
from redraft.cli.importing.target_database import FieldDeadlines, TargetDatabase
from redraft.cli.importing.target_features import Features, target_features
from redraft.commands.postponed_deadlines import FAR_MS
from redraft.common.plural import counted
from redraft.datatypes import DATA_TYPES
from redraft.errors import EXIT_REFUSED, UserError
from redraft.rdb.file import Library
from redraft.rdb.formats import Feature
from redraft.resp.quoting import quoted

SHOW_SECONDS = 0.5
HORIZON_MS = 120_000
HORIZON_MS_PER_KEY = 0.5
"""Together, a generous estimate of the time to scan the target and catch up again; see `Deadlines.restore_distant`."""
CONFIRMATIONS = 3
"""A cut-over fails if writes get through the pause this many times."""


@dataclass(frozen=True)
class _Replication:
    """The state of an import after its snapshot."""

    shards: Shards
    applier: ChangeApplier
    replay: Replay
    deadlines: Deadlines
    evictions: EvictionWatch
    snapshot: SourceSummary | None
    """None if the import was resumed."""


class LiveImport:
    """One import from a running Redis."""

    def __init__(
        self,
        connect: Callable[[], NodeClient],
        connector: Connector,
        selection: Selection,
        line: ProgressLine,
        directory: Path,
    ) -> None:
        """`connect` opens a connection to the source; `directory` buffers its snapshot and backlog. Raises
        UserError."""
        self._source = Source(connect)
        self._connector = connector
        self._selection = selection
        self._line = line
        self._link = ReplicaLink(connect, directory, self._notify)
        self._is_stop_requested = False
        self._watch = ExpiryWatch(omits_types=bool(selection.excluded_types))

    @cached_property
    def _features(self) -> Features:
        return target_features(self._connector, self._selection, self._source.info("server").get("redis_version", ""))

    def _hashes_losing_ttls(self, snapshot: SourceSummary) -> int:
        return 0 if Feature.FIELD_TTLS in self._features else snapshot.timed_hashes

    def _notify(self, sentence: str) -> None:
        self._line.say(f"redraft: {sentence}")

    def run(self, name: bytes, existing: str, pause_seconds: int | None) -> dict[str, Any]:
        """Import the snapshot, replicate writes, and return the report. Raises UserError.

        `pause_seconds` is the length of the source's write pause at cut-over; with None, replication continues until
        Ctrl-C. `name` is the marker name: an import of that name that was interrupted during replication is resumed.
        """
        self._source.check(self._notify)
        pause = None if pause_seconds is None else WritePause(self._source, pause_seconds)
        if pause is not None:
            pause.check()
        load_shards, shards = Shards(self._connector), resume_offset.replay_shards(self._connector, name)
        evictions = EvictionWatch(load_shards)
        done = resume_offset.find(shards, name)
        if len({each.offset for each in done}) > 1 and self._source.is_redraft():  # its later offsets would differ
            raise UserError("this target cannot resume an import from redraft: empty it and start over", EXIT_REFUSED)

        def track(database: int, keys: dict[bytes, int], fields: FieldDeadlines) -> None:
            applier.track_deadlines(database, keys, fields)

        deadlines = Deadlines(self._notify, name, is_resumed=bool(done), features=self._features, on_restore=track)
        if done:
            failures = max(each.failures + each.suspects for each in done)
            start = min(done, key=lambda each: each.offset)._replace(failures=failures)
            self._watch.earliest_ms = min(each.earliest_ms for each in done)
            self._watch.fields.earliest_ms = min(each.earliest_field_ms for each in done)
            self._link.resume_at(start)
        else:
            check_target(self._connector, existing, self._databases(), can_keep=False)
        protected = occupied = occupied_databases(self._connector)
        if done and existing == REFUSE:  # the import's own databases were empty when it began; 0 has its markers
            protected = occupied - self._databases() - {0}
        kept_names = start.kept_names if done else frozenset(names_in_use(self._connector))
        applier = ChangeApplier(
            self._connector, shards, self._selection, self._notify, name, [position.offset for position in done],
            deadlines=deadlines, protected=protected, watch=self._watch, features=self._features,
            kept_names=kept_names,
        )  # fmt: skip
        self._link.start()
        try:
            if done:
                resume_offset.take_over(shards, name, done)
                self._notify("resuming the earlier import; to start over, empty the target first")
            with deadlines.warning_if_interrupted():
                if done:
                    self._check_field_ttls(start.timed_hashes, cuts_over=pause is not None)
                    snapshot = None
                    result = report.snapshot_fields(SourceSummary(timed_hashes=start.timed_hashes))
                    result |= {"refused": 0, "earlier-failures": start.failures}
                    result["drops-field-ttls"] = bool(start.timed_hashes) or Feature.FIELD_TTLS not in self._features
                    applier.databases |= occupied
                    self._warn_of_types(applier, None)
                else:
                    snapshot, result = self._load(
                        load_shards, applier, existing, deadlines, cuts_over=pause is not None
                    )
                    start = StreamPosition(
                        self._link.id, self._link.began_at, 0, result["refused"], self._hashes_losing_ttls(snapshot),
                        kept_names=kept_names,
                    )  # fmt: skip
                    applier.databases |= {*snapshot.keys}
                replay = Replay(self._link, applier, shards, start, self._line)
                result |= self._replicate(_Replication(shards, applier, replay, deadlines, evictions, snapshot), pause)
        finally:
            self._link.stop()
            self._line.clear()
        return result | report.applier_fields(applier) | report.early_expiry_fields(self._watch)

    def _check_field_ttls(self, timed_hashes: int, *, cuts_over: bool) -> None:
        if cuts_over and timed_hashes and not self._selection.drops_field_ttls:
            raise CutOverError(FIELD_TTLS)

    def _warn_of_types(self, applier: ChangeApplier, found: SourceSummary | None) -> None:
        """Warn of the types in the snapshot now, and of the others at their first write."""
        for data_type in DATA_TYPES:
            if data_type.live_import_warning and not self._source.is_redraft():
                applier.pending_warnings[data_type.group] = data_type.live_import_warning
                if found is not None and found.kinds[data_type.rdb_type.name]:
                    applier.warn_of(data_type.group)

    def _load(
        self, shards: Shards, applier: ChangeApplier, existing: str, deadlines: Deadlines, *, cuts_over: bool
    ) -> tuple[SourceSummary, dict[str, Any]]:
        """Import the snapshot, and return its summary and the report so far. Raises UserError."""
        saved = self._receive_snapshot()
        self._check_field_ttls(self._hashes_losing_ttls(saved.found), cuts_over=cuts_over)
        self._warn_of_types(applier, saved.found)
        loader = Loader(
            self._connector,
            shards,
            existing,
            self._line,
            saved.found.keys.total(),
            saved.part,
            self._features,
            deadlines,
        )
        self._write_indexes(saved.found, loader)
        loader.load(saved.records())
        self._link.copy.unlink()
        return saved.found, report.file_fields(saved) | report.loader_fields(loader)

    def scan(self, existing: str, *, dry_run: bool = False) -> dict[str, Any]:
        """Import the source key by key, without later changes, and return the report. With `dry_run`, only count
        the keys; `check` also looks for obstacles. Raises UserError."""
        self._source.check(self._notify)
        if not dry_run:
            check_target(self._connector, existing, self._databases(), can_keep=True)
        counts = self._source_sizes()
        scanned = ScanSource(self._source.connect, counts, self._selection)
        if dry_run:
            for _ in scanned.records():
                pass
            return report.snapshot_fields(scanned.found)
        existing = KEEP if existing == KEEP else REPLACE  # SCAN may return a key twice
        shards = Shards(self._connector)
        evictions = EvictionWatch(shards)
        loader = Loader(
            self._connector,
            shards,
            existing,
            self._line,
            sum(counts.values()),
            scanned.part,
            self._features,
            left_out=lambda: scanned.found.unselected,
        )
        self._copy_indexes(loader)
        loader.load(scanned.records())
        return report.snapshot_fields(scanned.found) | report.loader_fields(loader) | self._outcome(evictions)

    def check(self, dry_run: DryRun, *, scans: bool, pause_seconds: int | None) -> dict[str, Any]:
        """Read the source as `scan` or `run` would, and return the report of a dry run. Raises UserError."""
        self._source.check(self._notify)
        if pause_seconds is not None:
            WritePause(self._source, pause_seconds).check()
        source: ScanSource | FileSource
        if scans:
            source = ScanSource(self._source.connect, self._source_sizes(), self._selection, is_dry_run=True)
        else:
            self._link.start()
            try:
                source = self._receive_snapshot(is_dry_run=True)
            finally:
                self._link.stop()
        libraries = [record for _, record in source.records() if isinstance(record, Library)]
        write_indexes = partial(self._write_indexes, source.found)
        outcome = dry_run.check_server(source.found, libraries, write_indexes, self._databases(), can_keep=scans)
        return report.snapshot_fields(source.found) | outcome

    def _write_indexes(self, snapshot: SourceSummary, loader: Loader) -> None:
        if snapshot.indexes:  # unlike FT.INFO, these are complete and as old as the snapshot
            loader.indexes.write(snapshot.indexes, self._selection)
        else:
            self._copy_indexes(loader)

    def _copy_indexes(self, loader: Loader) -> None:
        selection = self._selection
        try:
            with self._source.connect() as source:
                indexes = [] if selection.database(0) is None else read_indexes(source, self._notify)
                is_valkey = "valkey_version" in self._source.info("server")  # each of its databases has indexes
                for number in self._source.key_counts() if is_valkey and not selection.is_partial else ():
                    if number and selection.database(number) is not None:
                        source("SELECT", str(number))
                        loader.indexes.errors += [
                            f"index {quoted(name)}: it is in database {number}, not 0" for name in index_names(source)
                        ]
        except RefusedError as error:
            self._notify(f"warning: the source's search indexes, if any, are not copied: {error}")
            return
        loader.indexes.write(indexes, selection)

    def _receive_snapshot(self, *, is_dry_run: bool = False) -> FileSource:
        """Wait for the snapshot and validate it. Raises UserError."""
        link = self._link
        while not link.has_snapshot.wait(SHOW_SECONDS):
            self._line.show(
                "waiting for the snapshot" if link.end is None else f"receiving {format_transfer(link.end)}"
            )
        if link.error is not None:
            raise link.error
        try:
            return FileSource(
                [link.copy],
                self._selection,
                lambda part: self._line.show(f"validating {100 * part:.0f} %"),
                keeps_expired=True,
                is_dry_run=is_dry_run,
            )
        except UserError as error:
            raise UserError(str(error).replace(str(link.copy), "the source's snapshot"), error.exit_code) from error

    def _replicate(self, state: _Replication, pause: WritePause | None) -> dict[str, Any]:
        """Apply the source's writes until the cut-over or Ctrl-C, and return the outcome. Raises UserError."""
        replay, applier = state.replay, state.applier
        try:
            with self._graceful_interrupt():
                replay.save_position()
                if state.snapshot is None:
                    self._resume_watch(state)
                self._catch_up(state)
                if pause is not None:
                    return self._cut_over(state, pause)
                state.deadlines.restore(self._connector, applier.databases, replay.tick)
                replay.run_until(lambda: self._is_stop_requested)
                replay.run_to(self._source.offset(self._link, self._notify))
        except UserError as error:
            with suppress(UserError):  # the first error is the one to report
                state.deadlines.restore(self._connector, applier.databases)
            if isinstance(error, BacklogLostError | CutOverError):
                applier.close()  # the import must start over
            if not isinstance(error, CutOverError):
                raise
            self._line.say(f"redraft: {error}")
            return self._outcome(state.evictions) | {"cut-over": False}
        applier.close()
        return self._outcome(state.evictions)

    def _resume_watch(self, state: _Replication) -> None:
        """Find the keys and fields that have real deadlines, and apply the writes that may concern those that are
        already gone."""
        watch = self._watch
        for database in sorted(state.applier.databases):
            with closing(TargetDatabase(self._connector, database)) as target:
                for keys in target.scan():
                    state.applier.track_deadlines(database, target.deadlines(keys), {})
                    state.replay.tick()
                    for fields in target.scan_field_deadlines(keys) if watch.fields.earliest_ms < FAR_MS else ():
                        state.applier.track_deadlines(database, {}, fields)
                        state.replay.tick()
        fields_expired = watch.fields.has_unknown_expiries = may_have_passed(watch.fields.earliest_ms)
        # A hash that loses its last field also loses the key's TTL.
        watch.has_unknown_expiries = may_have_passed(watch.earliest_ms) or (
            fields_expired and watch.earliest_ms < FAR_MS
        )
        if watch.has_unknown_expiries or fields_expired:
            state.replay.run_to(self._source.offset(self._link, self._notify))
            watch.has_unknown_expiries = watch.fields.has_unknown_expiries = False

    def _catch_up(self, state: _Replication) -> None:
        """Work off the backlog, and restore the deadlines that will not pass in the meantime."""
        state.replay.catch_up(lambda: self._is_stop_requested)
        with self._connector() as target:
            keys = sum(keys_in(target, database) for database in state.applier.databases)
        horizon_ms = int(time.time() * 1000 + HORIZON_MS + keys * HORIZON_MS_PER_KEY)
        state.deadlines.restore_distant(self._connector, state.applier.databases, horizon_ms, state.replay.tick)
        state.replay.catch_up(lambda: self._is_stop_requested)

    def _cut_over(self, state: _Replication, pause: WritePause) -> dict[str, Any]:
        """Pause writes, apply the last ones, verify the target, and only then tell the user to switch. Raises
        CutOverError, UserError."""
        replay, applier = state.replay, state.applier
        self._check_no_failures(replay)
        with pause.held():
            self._drain(state, pause)
            self._check_no_missing_keys(state)
            state.deadlines.restore(self._connector, applier.databases, replay.tick)
            applier.close()
            outcome = self._outcome(state.evictions)
            if outcome["evicted"]:
                raise CutOverError(EVICTED)
            ends_at = self._drain(state, pause)
            applier.close()  # the markers may have been set again
        until = time.strftime("%H:%M:%S", time.localtime(ends_at))
        self._notify(f"writes to the source are paused until {until}: switch its clients to the target by then")
        return outcome | {"cut-over": True}

    def _drain(self, state: _Replication, pause: WritePause) -> float:
        """Renew the pause and apply writes until there are no new ones. Returns the Unix time when the pause ends."""
        for _ in range(1 + CONFIRMATIONS):
            applied = state.applier.queue.commands
            offset, ends_at = pause.renew(self._link.id)
            state.replay.run_to(offset)
            self._check_no_failures(state.replay)
            if self._watch.suspects:
                raise CutOverError(f"{counted(len(self._watch.suspects), 'key')} {SUSPECT}")
            if state.applier.queue.commands == applied and time.time() < ends_at:
                return ends_at
        raise CutOverError("the source accepts writes despite CLIENT PAUSE")

    def _check_no_failures(self, replay: Replay) -> None:
        if self._is_stop_requested:
            raise CutOverError("the import was interrupted")
        if replay.failures:
            raise CutOverError(
                f"{counted(replay.failures, 'key or command was', 'keys or commands were')} not imported"
            )

    def _check_no_missing_keys(self, state: _Replication) -> None:
        """Compare key counts while neither side expires keys."""
        if state.deadlines.may_have_expired:
            raise CutOverError("catching up took so long that keys may have expired early; retry under less load")
        if self._selection.omits_keys:
            return
        state.replay.save_position()
        with self._connector() as target:
            for number, count in self._source.key_counts().items():
                if (database := self._selection.database(number)) is None:
                    continue
                # The source also counts expired keys. An earlier run, or dropping field TTLs, may have dropped those.
                expected = count.keys - (
                    count.expiring + count.timed_hashes
                    if state.snapshot is None
                    else self._hashes_losing_ttls(state.snapshot)
                )
                found = keys_in(target, database) - (state.shards.count if database == 0 else 0)  # less the markers
                if found < expected:
                    raise CutOverError(f"database {database} of the target lacks {counted(expected - found, 'key')}")

    @contextmanager
    def _graceful_interrupt(self) -> Iterator[None]:
        """Make the first Ctrl-C stop the import after it has caught up, and the second stop it immediately."""

        def ask(_number: int, _frame: FrameType | None) -> None:
            self._is_stop_requested = True
            signal.signal(signal.SIGINT, before)

        before = signal.signal(signal.SIGINT, ask)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, before)

    def _source_sizes(self) -> dict[int, int]:
        """The number of keys in each database of the source, in all of its shards if it is a redraft cluster."""
        if not self._source.is_redraft():
            return {number: count.keys for number, count in self._source.key_counts().items()}
        with self._source.connect() as node:
            return database_sizes(node)

    def _databases(self) -> set[int]:
        """The target's databases that receive the source's keys."""
        return {number for number in map(self._selection.database, self._source_sizes()) if number is not None}

    def _outcome(self, evictions: EvictionWatch) -> dict[str, Any]:
        return {"compared": self._compare(), "evicted": evictions.has_evicted()}

    def _compare(self) -> dict[str, list[int]]:
        """The key counts at the source and at the target, by target database."""
        counts: dict[str, list[int]] = {}
        if self._selection.omits_keys:
            return counts
        with self._connector() as target:
            for number, count in self._source_sizes().items():
                target_db = self._selection.database(number)
                if target_db is not None:
                    counts.setdefault(str(target_db), [0, keys_in(target, target_db)])[0] += count
        return counts


def format_transfer(copy: RdbTransfer) -> str:
    """Format the progress of a snapshot transfer."""
    if not copy.size:
        return size(copy.taken)
    percent = 100 * copy.taken // copy.size
    return f"{bar(percent)} {percent} % of {size(copy.size)}"
