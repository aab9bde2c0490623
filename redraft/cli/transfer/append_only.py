"""Append-only files: the commands that a Redis has executed, since its beginning or since the file of RDB before them.

Since Redis 7.0 there are several, and a manifest that tells their order (Redis: aof.c):

```
file appendonly.aof.1.base.rdb seq 1 type b
file appendonly.aof.1.incr.aof seq 1 type i
```

A Redis that dies leaves a last command that is not whole, or a transaction without its end. As Redis does, what comes
after the last whole change is left out then, in the last file; anywhere else it is damage.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

from redraft.cli.transfer.command_stream import BadStreamError, Change, Changes, CommandStream
from redraft.errors import UserError
from redraft.rdb.file import HEADER_BYTES, VERSIONS

LOOK_CHANGES = 5000
"""Progress is reported each time that this many changes were read."""
HISTORY = "h"
"""The type, in a manifest, of an old file that Redis is about to delete."""


def files_of(path: Path) -> list[Path]:
    """The files that make up what a path names: a file, a manifest, or the directory of either. Raises UserError."""
    if path.is_dir():
        manifests = [*path.glob("*.manifest")] or [*path.glob("*/*.manifest")]
        inside = sorted(manifests or [*path.glob("*.rdb"), *path.glob("*.aof")])
        if not inside:
            raise UserError(f"redraft: {path}: no file of a Redis is there")
        if len(inside) > 1:
            names = ", ".join(str(each.relative_to(path)) for each in inside)
            raise UserError(f"redraft: {path} has several sources, {names}: name the one to import")
        path = inside[0]
    if path.suffix != ".manifest":
        return [path]
    files = []
    try:
        for line in path.read_text(errors="surrogateescape").splitlines():
            words = shlex.split(line, comments=True)
            told = dict(zip(words[::2], words[1::2], strict=False))
            if words and told.get("type") != HISTORY:
                files.append(path.parent / told["file"])
    except (OSError, ValueError, KeyError) as error:
        raise UserError(f"redraft: {path}: this is no manifest of append-only files: {error}") from error
    if not files:
        raise UserError(f"redraft: {path}: the manifest names no file")
    return files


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
        if (stream.left or changes.is_inside) and not self._is_last:
            raise UserError(
                f"redraft: {self.path}: at byte {stream.offset}: the file ends early, and is not the last one"
            )
