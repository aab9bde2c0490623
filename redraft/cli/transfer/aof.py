"""Append-only files: the commands that a Redis has executed, since its beginning or since the file of RDB before them.

A Redis that dies leaves a last command that is not whole, or a transaction without its end. As Redis does, what comes
after the last whole change is left out then, in the last file; anywhere else it is damage.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

from redraft.cli.transfer.command_stream import BadStreamError, Change, Changes, CommandStream
from redraft.errors import UserError
from redraft.rdb.file import HEADER_BYTES, VERSIONS

LOOK_CHANGES = 5000
"""Progress is reported each time that this many changes were read."""
_COMMAND_START = re.compile(rb"\r\n\*\d+\r\n\$\d+\r\n[A-Za-z]+\r\n")


def begins_with_rdb(path: Path) -> bool:
    """Whether a file is one of RDB, or an append-only file that begins as one. Raises UserError."""
    try:
        with path.open("rb") as file:
            return file.read(HEADER_BYTES).startswith(tuple(VERSIONS))
    except OSError as error:
        raise UserError(f"redraft: {path}: {error.strerror}") from error


class AppendOnlyFile:
    """The commands of one file."""

    def __init__(self, path: Path, begin: int, *, is_last: bool) -> None:
        """`begin` is the offset of the first command: behind the RDB preamble, if the file has one."""
        self.path = path
        self._begin = begin
        self._is_last = is_last
        self.commands = 0
        """How many commands the file has; known after `look`."""
        self.databases: set[int] = set()
        self.left_out_bytes = 0
        """How many bytes follow the last whole change; known after `look`."""

    def look(self, progress: Callable[[float], None]) -> None:
        """Read through it; `progress` is told which part of it is done. Raises UserError."""
        size, end = self.path.stat().st_size, self._begin
        for number, change in enumerate(self.changes()):
            self.commands += len(change.commands)
            self.databases.update(database for database, _ in change.commands)
            end = change.end
            if number % LOOK_CHANGES == 0:
                progress(end / size)
        self.left_out_bytes = size - end

    def changes(self) -> Iterator[Change]:
        """All whole changes. Raises UserError."""
        changes = Changes()
        try:
            with self.path.open("rb", buffering=0) as file:
                file.seek(self._begin)
                stream = CommandStream(file.read, self._begin)
                for argv in stream.commands():
                    change = changes.take(argv, stream.offset)
                    if change is not None:
                        yield change
        except OSError as error:
            raise UserError(f"redraft: {self.path}: {error.strerror}") from error
        except BadStreamError as error:
            raise UserError(f"redraft: {self.path}: {error}") from error
        if _COMMAND_START.search(stream.incomplete):
            raise UserError(
                f"redraft: {self.path}: at byte {stream.offset}: other commands follow an incomplete one, so the file"
                " is corrupt; redis-check-aof --fix truncates it there"
            )
        if (stream.left or changes.is_inside) and not self._is_last:
            raise UserError(
                f"redraft: {self.path}: at byte {stream.offset}: the file ends early, and is not the last one"
            )
