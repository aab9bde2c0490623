"""Deadlines that are postponed while the commands of an append-only file are executed.

A file may say `SET session 1 PXAT <yesterday>` and then `PEXPIREAT session <tomorrow>`. Executed as they stand, the
first command sets a key that is gone at once, and the second finds nothing. Redis lets no key expire while it loads
its files (expire.c, checkAlreadyExpired); a target that runs cannot be told to do so.

So the import adds `POSTPONED_MS` to each deadline. The target's own commands then carry that deadline along or remove
it, as RENAME and SET do. At the end `restore` scans the databases and subtracts it again, which deletes the keys whose
time is over.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from redraft.cli.client import NodeClient, Reacher, RefusedError
from redraft.cli.transfer.lane import is_passing
from redraft.cli.transfer.target import PATIENCE_SECONDS, PAUSE_SECONDS
from redraft.errors import UserError
from redraft.integers import parse_int64
from redraft.rdb.file import Key, LargeKey, Library
from redraft.resp.client import ErrorReply
from redraft.shard.entry import pack

POSTPONED_MS = 7 << 48
"""Some 60,000 years: no client sets such a deadline, so `restore` knows the postponed ones by their size."""
FAR_MS = 1 << 42
"""The year 2109. Later deadlines need no postponing."""
KEYS_AT_ONCE = 1000
UNITS_MS = {b"PEXPIREAT": 1, b"EXPIREAT": 1000, b"PXAT": 1, b"EXAT": 1000}
"""The commands, and the options of SET, that name a deadline, and the unit of each."""


class Deadlines:
    """Postpones the deadlines of one import, and restores them."""

    def __init__(self) -> None:
        self._has_postponed = False

    @contextmanager
    def warning_if_broken_off(self, say: Callable[[str], None]) -> Iterator[None]:
        """Enclose an import up to its `restore`. If it ends early, the user learns that deadlines stay postponed."""
        try:
            yield
        except (KeyboardInterrupt, UserError):
            if self._has_postponed:
                say("redraft: the import ends early, and some keys will never expire: empty the target, and begin anew")
            raise

    def _postponed(self, deadline_ms: int) -> int:
        if deadline_ms >= FAR_MS:
            return deadline_ms
        self._has_postponed = True
        return POSTPONED_MS + max(0, deadline_ms)

    def postpone_record(self, record: Key | LargeKey | Library) -> Key | LargeKey | Library:
        """Return a record of an RDB file with its deadline postponed."""
        if isinstance(record, Library) or record.deadline_ms is None:
            return record
        later = self._postponed(record.deadline_ms)
        return record._replace(deadline_ms=later) if isinstance(record, Key) else replace(record, deadline_ms=later)

    def postpone_command(self, argv: list[bytes]) -> None:
        """Change a command in place, if it sets a deadline in one of the forms that Redis logs."""
        match [argv[0].upper(), *argv[1:]]:
            case [b"PEXPIREAT" | b"EXPIREAT" as name, key, word, *_] if (number := parse_int64(word)) is not None:
                # A condition (NX, GT, …) was met, or Redis would not have logged the command.
                argv[:] = b"PEXPIREAT", key, b"%d" % self._postponed(number * UNITS_MS[name])
            case [b"SET", _, _, *options]:
                for at in range(3, len(options) + 2):
                    unit = UNITS_MS.get(argv[at].upper())
                    if unit and (number := parse_int64(argv[at + 1])) is not None:
                        argv[at : at + 2] = b"PXAT", b"%d" % self._postponed(number * unit)
            case [b"RESTORE" | b"RESTORE-ASKING", _, word, _, *options] if b"ABSTTL" in map(bytes.upper, options):
                if number := parse_int64(word):  # 0 is no deadline
                    argv[2] = b"%d" % self._postponed(number)

    def restore(self, reach: Reacher, databases: Iterable[int]) -> None:
        """Give the keys of the target's databases their true deadlines. Raises UserError."""
        for database in sorted(databases) if self._has_postponed else ():
            _restore_database(reach, database)


def _restore_database(reach: Reacher, database: int) -> None:
    """Scan one database. Where a node is lost, another one goes on at the same cursor. Raises UserError."""
    cursor, advanced_at = b"0", time.monotonic()
    while True:
        try:
            with reach() as node:
                node("SELECT", str(database))
                while (cursor := _restore_some(node, cursor)) != b"0":
                    advanced_at = time.monotonic()
                return
        except UserError as error:
            if not is_passing(error) or time.monotonic() - advanced_at > PATIENCE_SECONDS:
                raise
            time.sleep(PAUSE_SECONDS)


def _restore_some(node: NodeClient, cursor: bytes) -> bytes:
    """Restore the deadlines of the keys at a cursor of SCAN, and return the next cursor. Raises UserError."""
    following, names = node("SCAN", cursor, "COUNT", str(KEYS_AT_ONCE))
    deadlines = _pipelined(node, [(b"PEXPIRETIME", name) for name in names])
    true = {name: deadline_ms - POSTPONED_MS for name, deadline_ms in zip(names, deadlines, strict=True)}
    _pipelined(node, [(b"PEXPIREAT", name, b"%d" % each) for name, each in true.items() if 0 <= each < FAR_MS])
    return bytes(following)


def _pipelined(node: NodeClient, commands: list[tuple[bytes, ...]]) -> list[Any]:
    """Send commands together, and return their replies. Raises RefusedError, UserError."""
    node.send(b"".join(map(pack, commands)))
    replies = [node.read() for _ in commands]
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise RefusedError(f"redraft: {reply}", exit_code=4)
    return replies
