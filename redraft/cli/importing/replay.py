"""Applies a replication stream to the target, and records the position from which an import can resume."""

from __future__ import annotations

import time
from collections.abc import Callable

from redraft.cli.common.progress import ProgressLine
from redraft.cli.common.tables import size
from redraft.cli.importing import resume_offset
from redraft.cli.importing.change_applier import ChangeApplier
from redraft.cli.importing.command_stream import ChangeBuilder, CommandStream
from redraft.cli.importing.replica_link import ReplicaLink
from redraft.cli.importing.resume_offset import StreamPosition
from redraft.cli.importing.shards import Shards
from redraft.common.plural import counted

POLL_SECONDS = 0.5
CAUGHT_UP_BYTES = 1 << 20
"""The lag up to which an import counts as caught up."""


class Replay:
    """The stream from `start` on. Methods raise UserError if the source or the target is lost."""

    def __init__(
        self, link: ReplicaLink, applier: ChangeApplier, shards: Shards, start: StreamPosition, line: ProgressLine
    ) -> None:
        self._link = link
        self._applier = applier
        self._shards = shards
        self._line = line
        self._earlier_failures = start.failures
        self._timed_hashes = start.timed_hashes
        self._kept_names = start.kept_names
        self._changes = ChangeBuilder(start.database)
        self._stream = CommandStream(link.changes.read, start.offset)
        self._commands = self._stream.commands()
        self._shown_at = self._saved_at = 0.0

    @property
    def failures(self) -> int:
        """How many keys and commands were not imported, in this run and in those that it resumes."""
        return self._earlier_failures + self._applier.failed_count

    def run_until(self, is_done: Callable[[], bool]) -> None:
        """Apply changes until the condition holds between two transactions, and wait for the target's replies."""
        while self._changes.is_in_transaction or not is_done():
            argv = next(self._commands, None)
            if argv is None:
                self._wait_for_more()
            elif change := self._changes.take(argv, self._stream.offset):
                self._applier.apply(change, self._position())
            self.tick()
        self._applier.finish()

    def run_to(self, offset: int) -> None:
        """Apply all changes up to a replication offset."""
        self.run_until(lambda: self._stream.offset >= offset)

    def catch_up(self, is_aborting: Callable[[], bool]) -> None:
        """Apply all that has been received, and continue until the lag is small."""
        received = self._link.offset
        self.run_until(
            lambda: self._stream.offset >= max(received, self._link.offset - CAUGHT_UP_BYTES) or is_aborting()
        )

    def tick(self) -> None:
        """Show progress and save the position, if these are due."""
        now = time.monotonic()
        if now - self._shown_at > POLL_SECONDS:
            self._shown_at = now
            lag = size(self._link.offset - self._stream.offset)
            failed = f", {self.failures:,} failed" if self.failures else ""
            self._line.show(
                f"following: {counted(self._applier.queue.commands, 'command')} executed{failed}, {lag} behind"
            )
        if now - self._saved_at > resume_offset.MARKER_INTERVAL_SECONDS and not self._changes.is_in_transaction:
            self.save_position()

    def save_position(self) -> None:
        """Set the marker of every shard."""
        self._applier.finish()  # so that the position counts the failures of the last batch
        self._applier.save_marker(self._position(), self._stream.offset)
        self._saved_at = time.monotonic()

    def _position(self) -> bytes:
        position = StreamPosition(
            self._link.id, self._stream.offset, self._changes.database, self.failures, self._timed_hashes,
            kept_names=self._kept_names,
        )  # fmt: skip
        return position.encode(self._shards)

    def _wait_for_more(self) -> None:
        self._applier.finish()
        error, spool = self._link.error, self._link.changes
        if error is not None and spool.taken == spool.written:
            outcome = f"{self.failures:,} earlier writes failed" if self.failures else "all earlier writes were applied"
            raise type(error)(f"{error}; {outcome}", error.exit_code)
        spool.wait(POLL_SECONDS)
        self._commands = self._stream.commands()
