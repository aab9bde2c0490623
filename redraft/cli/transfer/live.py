"""An import from a running Redis: first a copy of all its data, then its writes, until the cut-over or Ctrl-C."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

from redraft.cli.client import NodeClient, Reacher, RefusedError
from redraft.cli.progress import ProgressLine, bar
from redraft.cli.slot_moves import size
from redraft.cli.transfer import bookmark, report
from redraft.cli.transfer.bookmark import Place
from redraft.cli.transfer.changing import Changing
from redraft.cli.transfer.command_stream import Changes, CommandStream
from redraft.cli.transfer.copy_end import CopyEnd
from redraft.cli.transfer.loading import KEEP, REPLACE, Loading, keys_in, see_that_it_fits
from redraft.cli.transfer.rdb_source import Found
from redraft.cli.transfer.replica_link import MissedError, ReplicaLink
from redraft.cli.transfer.saved import Saved
from redraft.cli.transfer.scanned import Scanned
from redraft.cli.transfer.selection import Selection
from redraft.cli.transfer.shards import Shards
from redraft.errors import UserError

SHOW_SECONDS = 0.5
NEAR_BYTES = 1 << 20
"""The source's clients are held back when no more than this is left to be done."""
KEYSPACE = "db"
"""The prefix of the fields of INFO keyspace, as in `db0`."""


class LiveImport:
    """One import from a running Redis."""

    def __init__(
        self,
        connect: Callable[[], NodeClient],
        reach: Reacher,
        selection: Selection,
        line: ProgressLine,
        directory: Path,
    ) -> None:
        """`connect` reaches the source; `directory` holds its copy and its changes until they are written. Raises
        UserError."""
        self._connect = connect
        self._reach = reach
        self._selection = selection
        self._line = line
        self._link = ReplicaLink(connect, directory, self._say)
        self._is_asked_to_end = False

    def _say(self, sentence: str) -> None:
        self._line.say(f"redraft: {sentence}")

    def run(self, name: bytes, existing: str, pause_seconds: int | None) -> dict[str, Any]:
        """Import the copy, follow the changes, and return the report. `pause_seconds` is how long writes to the source
        are paused for the cut-over; with None the import goes on until Ctrl-C. Raises UserError.

        `name` is that of the markers. If an import of that name was ended while it followed changes, this one resumes
        it."""
        shards = Shards(self._reach)
        done = bookmark.find(shards, name)
        changing = Changing(
            self._reach, shards, self._selection, self._say, name=name, done=[place.offset for place in done]
        )
        if done:
            place = min(done, key=lambda each: each.offset)
            self._link.go_on(place)
        else:
            see_that_it_fits(self._reach, existing, self._databases(), can_keep=False)
        self._link.start()
        try:
            if done:
                told = report.of_found(Found()) | {"refused": 0}
                bookmark.see_that_it_has_ended(shards, name)
                self._say("it goes on where it has ended; to begin anew, empty the target first")
            else:
                told = self._load(shards, existing)
                place = Place(self._link.id, self._link.began_at, 0)
                changing.note(place.encode(shards), place.offset)
            with self._ends_when_asked():
                self._follow(changing, shards, place, pause_seconds)
            changing.close()
        except MissedError:
            changing.close()  # there is nothing to go on with
            raise
        finally:
            self._link.stop()
            self._line.clear()
        return told | report.of_changing(changing) | {"compared": self._compare()}

    def _load(self, shards: Shards, existing: str) -> dict[str, Any]:
        """Bring a copy. Raises UserError."""
        saved = self._take_copy()
        loading = Loading(self._reach, shards, existing, self._line, saved.found.keys.total(), saved.part)
        loading.load(saved.records())
        self._link.copy.unlink()
        return report.of_saved(saved) | report.of_loading(loading)

    def scan(self, existing: str, *, only_reads: bool = False) -> dict[str, Any]:
        """Import the source key by key, without later changes, and return the report. Raises UserError."""
        if not only_reads:
            see_that_it_fits(self._reach, existing, self._databases(), can_keep=True)
        with self._connect() as source:
            counts = {int(name[len(KEYSPACE) :]): 0 for name in _info(source, "keyspace")}
            counts = {number: keys_in(source, number) for number in counts}
        scanned = Scanned(self._connect, counts, self._selection)
        if only_reads:
            for _ in scanned.records():
                pass
            return report.of_found(scanned.found)
        existing = KEEP if existing == KEEP else REPLACE  # a key may be named twice
        loading = Loading(self._reach, Shards(self._reach), existing, self._line, sum(counts.values()), scanned.part)
        loading.load(scanned.records())
        return report.of_found(scanned.found) | report.of_loading(loading) | {"compared": self._compare()}

    def _take_copy(self) -> Saved:
        """Wait for the copy, and read through it. Raises UserError."""
        link = self._link
        while not link.has_copy.wait(SHOW_SECONDS):
            self._line.show("the source makes a copy" if link.end is None else f"the source sends {how_far(link.end)}")
        if link.error is not None:
            raise link.error
        try:
            return Saved(
                link.copy, self._selection, lambda part: self._line.show(f"reading through {100 * part:.0f} %")
            )
        except UserError as error:
            raise UserError(str(error).replace(str(link.copy), "the source's copy"), error.exit_code) from error

    def _follow(self, changing: Changing, shards: Shards, place: Place, pause_seconds: int | None) -> None:
        """Do what is written to the source from a place on, until all is done that was written before the end. Raises
        UserError."""
        link, changes = self._link, Changes(place.database)
        stream = CommandStream(link.changes.read, place.offset)
        until: int | None = None
        looked_at = noted_at = 0.0

        def here() -> bytes:
            return Place(link.id, stream.offset, changes.database).encode(shards)

        def maybe_note() -> None:
            nonlocal noted_at
            if time.monotonic() - noted_at > bookmark.NOTE_SECONDS and not changes.is_inside:
                changing.note(here(), stream.offset)
                noted_at = time.monotonic()

        while until is None or stream.offset < until:
            for argv in stream.commands():
                change = changes.take(argv, stream.offset)
                if change is not None:
                    changing.do(change, here())
                if until is not None and stream.offset >= until:
                    break
                if time.monotonic() - looked_at > SHOW_SECONDS:
                    looked_at = time.monotonic()
                    behind = link.offset - stream.offset
                    self._line.show(f"following: {changing.commands:,} commands executed, {size(behind)} behind")
                    until = until or self._maybe_last_offset(pause_seconds, behind)
                    maybe_note()
            changing.finish()
            maybe_note()
            if link.error is not None:
                raise type(link.error)(f"{link.error}; all that came before is done", link.error.exit_code)
            until = until or self._maybe_last_offset(pause_seconds, 0)
            link.changes.wait(SHOW_SECONDS)

    def _maybe_last_offset(self, pause_seconds: int | None, behind: int) -> int | None:
        """If the import is to end now, return the source's replication offset, up to which it must still follow; else
        None. For a cut-over, writes to the source are paused first."""
        cuts_over = pause_seconds is not None and behind <= NEAR_BYTES
        if not cuts_over and not self._is_asked_to_end:
            return None
        with self._connect() as source:
            if cuts_over and pause_seconds is not None:
                source("CLIENT", "PAUSE", str(pause_seconds * 1000), "WRITE")
                until = time.strftime("%H:%M:%S", time.localtime(time.time() + pause_seconds))
                self._say(f"writes to the source wait until {until}: send its clients to the target by then")
            return int(_info(source, "replication")["master_repl_offset"])

    @contextmanager
    def _ends_when_asked(self) -> Iterator[None]:
        """Have the first Ctrl-C end the import once it has caught up, and the second end it at once."""

        def ask(_number: int, _frame: FrameType | None) -> None:
            self._is_asked_to_end = True
            signal.signal(signal.SIGINT, before)

        before = signal.signal(signal.SIGINT, ask)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, before)

    def _databases(self) -> set[int]:
        """The target's databases that receive the source's keys."""
        with self._connect() as source:
            there = [int(name[len(KEYSPACE) :]) for name in _info(source, "keyspace")]
        return {number for number in map(self._selection.database, there) if number is not None}

    def _compare(self) -> dict[str, list[int]]:
        """For each database here, how many keys the source has of it, and the target."""
        counts: dict[str, list[int]] = {}
        if self._selection.matches is not None:
            return counts
        with self._connect() as source, self._reach() as target:
            for name in _info(source, "keyspace"):
                number = int(name[len(KEYSPACE) :])
                here = self._selection.database(number)
                if here is not None:
                    counts[str(here)] = [keys_in(source, number), keys_in(target, here)]
        return counts


def how_far(copy: CopyEnd) -> str:
    """How much of a copy has come."""
    if not copy.size:
        return size(copy.taken)
    percent = 100 * copy.taken // copy.size
    return f"{bar(percent)} {percent} % of {size(copy.size)}"


def _info(node: NodeClient, section: str) -> dict[str, str]:
    """A section of INFO. Raises UserError."""
    try:
        lines = node("INFO", section).decode(errors="replace").splitlines()
    except RefusedError as error:
        raise UserError(f"{error}: the source tells nothing of itself", exit_code=4) from error
    return dict(line.split(":", 1) for line in lines if ":" in line)
