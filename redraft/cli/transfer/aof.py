"""Reads the commands of an append-only file (AOF).

A crashed Redis can leave a truncated command or an unterminated transaction. As in Redis, such a tail is ignored in the
last file, and is corruption in any other.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

from redraft.cli.transfer.command_stream import BadStreamError, Change, ChangeBuilder, CommandStream
from redraft.errors import UserError
from redraft.rdb.file import HEADER_BYTES, VERSIONS

PROGRESS_CHANGES = 5000
"""The number of changes between two progress updates."""
_COMMAND_START = re.compile(rb"\r\n\*\d+\r\n\$\d+\r\n[A-Za-z]+\r\n")


def begins_with_rdb(path: Path) -> bool:
    """Whether a file is an RDB file or an AOF with an RDB preamble. Raises UserError."""
    try:
        with path.open("rb") as file:
            return file.read(HEADER_BYTES).startswith(tuple(VERSIONS))
    except OSError as error:
        raise UserError(f"{path}: {error.strerror}") from error


class AppendOnlyFile:
    """A reader for one AOF."""

    def __init__(self, path: Path, begin: int, *, is_last: bool) -> None:
        """`begin` is the offset of the first command, after any RDB preamble."""
        self.path = path
        self._begin = begin
        self._is_last = is_last
        self.commands = 0
        """How many commands the file has; known after `validate`."""
        self.databases: set[int] = set()
        self.truncated_bytes = 0
        """The length of the truncated tail; known after `validate`."""

    def validate(self, progress: Callable[[float], None]) -> None:
        """Validate the file and count its commands. `progress` receives the fraction read. Raises UserError."""
        size, end = self.path.stat().st_size, self._begin
        for number, change in enumerate(self.changes()):
            self.commands += len(change.commands)
            self.databases.update(database for database, _ in change.commands)
            end = change.end
            if number % PROGRESS_CHANGES == 0:
                progress(end / size)
        self.truncated_bytes = size - end

    def changes(self) -> Iterator[Change]:
        """Yield all complete changes. Raises UserError."""
        changes = ChangeBuilder()
        try:
            with self.path.open("rb", buffering=0) as file:
                file.seek(self._begin)
                stream = CommandStream(file.read, self._begin)
                for argv in stream.commands():
                    change = changes.take(argv, stream.offset)
                    if change is not None:
                        yield change
        except OSError as error:
            raise UserError(f"{self.path}: {error.strerror}") from error
        except BadStreamError as error:
            raise UserError(f"{self.path}: {error}") from error
        if _COMMAND_START.search(stream.incomplete):
            raise UserError(
                f"{self.path}: at byte {stream.offset}: other commands follow an incomplete one, so the file"
                " is corrupt; redis-check-aof --fix truncates it there"
            )
        if (stream.left or changes.is_in_transaction) and not self._is_last:
            raise UserError(f"{self.path}: at byte {stream.offset}: the file ends early, and is not the last one")
