"""Serves the SCAN loops of a cross-shard script from a few large pages.

A shard's cursors depend on the layout of its index, so they cannot be predicted and each page would need a probe. When
a script continues a scan, the shards are therefore scanned with a growing COUNT, by ordinary calls that probes confirm.
The script gets the result in pages of its own COUNT.

SCAN's guarantees hold: a buffered key that the script has written since is checked again, and a new iteration discards
the buffer, so only keys created during an iteration can be missed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from redraft.commands.command import Command, Reply
from redraft.commands.footprint import footprint
from redraft.commands.keys import SCAN_DEFAULT_COUNT
from redraft.commands.scopes import Scope, covers
from redraft.errors import CommandError
from redraft.keyspace.scan_index import PAGE_ALIGNMENT, POSITIONS, scan_position
from redraft.node.transactions.prediction.calls import RunAborted, ShardCalls

FIRST_COUNT = 1024
COUNT_GROWTH = 8


@dataclass(slots=True)
class _Iteration:
    cursor: bytes
    """The cursor that the script got last."""
    end: int
    """The position up to which the shards were scanned."""
    count: int = FIRST_COUNT
    buffer: deque[tuple[int, bytes]] = field(default_factory=deque)
    """The position and name of each key from `cursor` to `end`, in order."""


class ScriptScans:
    """The scans of one script in one run."""

    def __init__(self, calls: ShardCalls, note_reply: Callable[[Reply], Reply]) -> None:
        """`note_reply` is passed each page that the shards return, and returns it."""
        self._calls = calls
        self._note_reply = note_reply
        self._iterations: dict[tuple[int | bytes, ...], _Iteration] = {}
        """The last unfinished iteration for each database and options."""
        self._written: set[Scope] = set()

    def note_call(self, command: Command, argv: list[bytes], database: int) -> None:
        """Take account of the writes of a call."""
        if self._iterations:
            self._written.update(footprint(command, argv, database).writes)

    def scan(
        self, command: Command, argv: list[bytes], database: int, type_of: Callable[[bytes], bytes | None]
    ) -> Reply:
        """Execute a SCAN and return its reply or error. Raises RunAborted."""
        name: tuple[int | bytes, ...] = (database, *argv[2:])
        iteration = self._iterations.pop(name, None)
        if iteration is None or iteration.cursor != argv[1]:
            reply = self._execute(command, argv, database)
            if not isinstance(reply, CommandError) and int(reply[0]):
                self._iterations[name] = _Iteration(reply[0], int(reply[0]))
            return reply
        options = dict(zip(map(bytes.lower, argv[2::2]), argv[3::2], strict=True))  # the first page validated them
        count = int(options.get(b"count", SCAN_DEFAULT_COUNT))
        if not iteration.buffer:
            iteration.count = max(iteration.count, count)
            reply = self._execute(command, [*argv, b"COUNT", b"%d" % iteration.count], database)
            if isinstance(reply, CommandError):
                return reply
            self._fill(iteration, int(reply[0]) or POSITIONS, reply[1])
        keys = [
            key
            for key in _next_page(iteration, count)
            if not covers(self._written, (database, key)) or _has_type(type_of(key), options.get(b"type"))
        ]
        if int(iteration.cursor):
            self._iterations[name] = iteration
        return [iteration.cursor, keys]

    def _execute(self, command: Command, argv: list[bytes], database: int) -> Reply:
        return self._note_reply(self._calls.execute(command, argv, database))

    def _fill(self, iteration: _Iteration, end: int, keys: list[bytes]) -> None:
        if end > iteration.end:
            iteration.end, iteration.count = end, iteration.count * COUNT_GROWTH
            iteration.buffer.extend(sorted((scan_position(key), key) for key in keys))
        elif self._calls.is_predicting:
            raise RunAborted  # the same wrong prediction would repeat this expensive call


def _next_page(iteration: _Iteration, count: int) -> list[bytes]:
    buffer, end = iteration.buffer, 0
    keys: list[bytes] = []
    while buffer and (len(keys) < count or buffer[0][0] < end):
        position, key = buffer.popleft()
        keys.append(key)
        end = (position // PAGE_ALIGNMENT + 1) * PAGE_ALIGNMENT
    iteration.cursor = b"%d" % (end if buffer else iteration.end % POSITIONS)
    return sorted(keys)


def _has_type(actual: bytes | None, wanted: bytes | None) -> bool:
    return actual != b"none" if wanted is None else (actual or b"").lower() == wanted.lower()
