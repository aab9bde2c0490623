"""Serves the SCAN loops of a cross-shard script from a few large pages.

A shard's cursors depend on the layout of its index, so they cannot be predicted and each page would need a probe. When
a script continues a scan, the shards are therefore scanned with a growing COUNT, by ordinary calls that probes confirm.
The script gets the result in pages of its own COUNT.

SCAN's guarantees hold: a buffered key that the script has written since is checked again, and a new iteration discards
the buffer, so only keys created during an iteration can be missed.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from redraft.commands.cluster_scan import parse_cluster_scan
from redraft.commands.command import Command, Reply
from redraft.commands.footprint import footprint
from redraft.commands.scopes import Scope, covers
from redraft.commands.traits import SCANS_CLUSTER
from redraft.errors import CommandError
from redraft.keyspace.scan_index import POSITIONS
from redraft.sharding.transactions.prediction.calls import RunAborted, ShardCalls
from redraft.sharding.transactions.scan_pages import ScannedKeys, ScanOptions

FIRST_COUNT = 1024
COUNT_GROWTH = 8


@dataclass(slots=True)
class _Iteration:
    cursor: bytes
    """The cursor that the script got last."""
    buffer: ScannedKeys
    """The keys from `cursor` to the position up to which the shards were scanned."""
    count: int = FIRST_COUNT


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
        """Execute a SCAN or CLUSTERSCAN and return its reply or error. Raises RunAborted."""
        if SCANS_CLUSTER not in command.traits:
            return self._scan(command, argv, database, type_of)
        try:
            call = parse_cluster_scan(argv)
        except CommandError as error:
            return error.as_reply()
        reply = self._scan(self._calls.table.lookup(call.scan_argv), call.scan_argv, database, type_of)
        return reply if isinstance(reply, CommandError) else call.reply(*reply)

    def _scan(
        self, command: Command, argv: list[bytes], database: int, type_of: Callable[[bytes], bytes | None]
    ) -> Reply:
        name: tuple[int | bytes, ...] = (database, *argv[2:])
        iteration = self._iterations.pop(name, None)
        if iteration is None or iteration.cursor != argv[1]:
            reply = self._execute(command, argv, database)
            if not isinstance(reply, CommandError) and int(reply[0]):
                self._iterations[name] = _Iteration(reply[0], ScannedKeys((), int(reply[0])))
            return reply
        options = ScanOptions.of(argv)  # the first page validated them
        if not iteration.buffer:
            iteration.count = max(iteration.count, options.page_size)
            reply = self._execute(command, [*argv, b"COUNT", b"%d" % iteration.count], database)
            if isinstance(reply, CommandError):
                return reply
            self._fill(iteration, int(reply[0]) or POSITIONS, reply[1])
        iteration.cursor, page = iteration.buffer.take_page(options.page_size)
        keys = [
            key
            for key in page
            if not covers(self._written, (database, key)) or _has_type(type_of(key), options.type_name)
        ]
        if int(iteration.cursor):
            self._iterations[name] = iteration
        return [iteration.cursor, keys]

    def _execute(self, command: Command, argv: list[bytes], database: int) -> Reply:
        return self._note_reply(self._calls.execute(command, argv, database))

    def _fill(self, iteration: _Iteration, end: int, keys: list[bytes]) -> None:
        if end > iteration.buffer.end:
            iteration.buffer = ScannedKeys(keys, end)
            iteration.count *= COUNT_GROWTH
        elif self._calls.is_predicting:
            raise RunAborted  # the same wrong prediction would repeat this expensive call


def _has_type(actual: bytes | None, wanted: bytes | None) -> bool:
    return actual != b"none" if wanted is None else (actual or b"").lower() == wanted.lower()
