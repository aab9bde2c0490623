"""Keeps keys from expiring at the target while an import is behind its source.

A log may say `SET session 1 PXAT <yesterday>` and then `PEXPIREAT session <tomorrow>`. Applied as they stand, the first
command sets a key that expires at once, and the second finds nothing. Redis suspends expiry while it loads an AOF or
acts as a replica; a running target cannot.

So the import adds a large offset to each deadline. The target's commands carry that deadline along or remove it, as
RENAME and SET do. `restore` subtracts the offset again, which deletes the expired keys. That needs a scan of all keys,
so a live import first calls `restore_distant`, and leaves only the keys that expire soon for the write pause.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import Any
from zlib import crc32

from redraft.cli.common.client import Connector, NodeClient, RefusedError
from redraft.cli.transfer.pipeline import is_transient
from redraft.cli.transfer.target import RETRY_DELAY_SECONDS, RETRY_TIMEOUT_SECONDS
from redraft.common.integers import parse_int64
from redraft.errors import UserError
from redraft.rdb.file import Key, LargeKey, Library
from redraft.resp.client import ErrorReply
from redraft.shard.entry import pack

POSTPONED_MS = 7 << 48
"""Some 60,000 years: no client sets such a deadline, so `restore` knows the postponed ones by their size."""
FAR_MS = 1 << 42
"""The year 2109. Later deadlines need no postponing."""
BATCH_KEYS = 1000
OFFSETS = 1 << 18
"""Imports use different offsets, so that concurrent ones do not restore each other's keys."""


def keeps_key_alive(argv: list[bytes]) -> bool:
    """Whether a translated command removes a key's deadline or sets one in the future."""
    match [argv[0].upper(), *argv[1:]]:
        case [b"PEXPIREAT", _, word]:
            deadline_ms = int(word)
            return (deadline_ms % FAR_MS if deadline_ms >= POSTPONED_MS else deadline_ms) > time.time() * 1000
        case [b"PERSIST", _]:
            return True
    return False


class Deadlines:
    """Postpones the deadlines of one import, and restores them."""

    def __init__(
        self,
        say: Callable[[str], None],
        name: bytes = b"",
        *,
        is_resumed: bool = False,
        on_restore: Callable[[int, dict[bytes, int]], None] = lambda _database, _deadlines: None,
    ) -> None:
        """`name` identifies a live import. One that `is_resumed` may have left postponed deadlines at the target.
        `on_restore` is called with a database and real deadlines before the target gets them."""
        self._notify = say
        self._on_restore = on_restore
        self._offset_ms = POSTPONED_MS + crc32(name) % OFFSETS * FAR_MS
        self._has_postponed = is_resumed
        self._horizon_ms = FAR_MS
        """Only deadlines before this time are postponed."""
        self._earliest_ms = FAR_MS
        """The earliest deadline that the target enforces."""
        self._candidates: set[bytes] | None = None
        """After `restore_distant`, the keys that may still have postponed deadlines."""

    @property
    def may_have_expired(self) -> bool:
        """Whether a deadline that was not postponed has passed."""
        return self._earliest_ms <= time.time() * 1000

    @contextmanager
    def warning_if_interrupted(self) -> Iterator[None]:
        """Enclose an import up to its `restore`. If it ends early, the user learns that deadlines stay postponed."""
        try:
            yield
        except BaseException:
            if self._has_postponed:
                self._notify(
                    "the import ended early, and some keys will never expire: empty the target and start over, unless"
                    " you resume a live import"
                )
            raise

    def _postponed(self, key: bytes, deadline_ms: int) -> int:
        if max(0, deadline_ms) >= self._horizon_ms:
            self._earliest_ms = min(self._earliest_ms, deadline_ms)
            return deadline_ms
        if not self._has_postponed:  # warn in advance, since a killed process cannot
            self._notify("expiry is suspended while the import catches up; if it is killed, keys keep very large TTLs")
        self._has_postponed = True
        if self._candidates is not None:
            self._candidates.add(key)
        return self._offset_ms + max(0, deadline_ms)

    def postpone_record(self, record: Key | LargeKey | Library) -> Key | LargeKey | Library:
        """Return a record of an RDB file with its deadline postponed."""
        if isinstance(record, Library) or record.deadline_ms is None:
            return record
        later = self._postponed(record.name, record.deadline_ms)
        return record._replace(deadline_ms=later) if isinstance(record, Key) else replace(record, deadline_ms=later)

    def postpone_command(self, argv: list[bytes]) -> None:
        """Change a command in place, if it sets a deadline in one of the forms that `translate` produces."""
        match argv:
            case [b"PEXPIREAT", key, word] | [b"SET", key, _, b"PXAT", word]:
                if (number := parse_int64(word)) is not None:
                    argv[-1] = b"%d" % self._postponed(key, number)
            case [b"RESTORE", key, word, _, b"ABSTTL", *_] if number := parse_int64(word):  # 0 is no deadline
                argv[2] = b"%d" % self._postponed(key, number)
            case [name, key, destination, *_] if self._candidates and key in self._candidates:
                if name.upper() in (b"RENAME", b"RENAMENX", b"COPY"):
                    self._candidates.add(destination)

    def restore_distant(
        self, connector: Connector, databases: Iterable[int], horizon_ms: int, tick: Callable[[], None]
    ) -> None:
        """Restore the deadlines from `horizon_ms` on, and stop postponing such deadlines. `tick` is called after each
        batch. Raises UserError."""
        self._horizon_ms = horizon_ms
        remaining: set[bytes] = set()
        for database in sorted(databases) if self._has_postponed else ():
            with closing(TargetDatabase(connector, database)) as target:
                for keys in target.scan():
                    remaining.update(self._restore_keys(target, keys))
                    tick()
        self._candidates = remaining

    def restore(self, connector: Connector, databases: Iterable[int], tick: Callable[[], None] = lambda: None) -> None:
        """Restore all deadlines, and stop postponing. Raises UserError."""
        if self._candidates is None:
            self.restore_distant(connector, databases, 0, tick)
        self._horizon_ms = 0
        keys = sorted(self._candidates or ())
        for database in sorted(databases):  # in each, since MOVE and SWAPDB are not tracked
            with closing(TargetDatabase(connector, database)) as target:
                for at in range(0, len(keys), BATCH_KEYS):
                    self._restore_keys(target, keys[at : at + BATCH_KEYS])
                    tick()
        self._has_postponed, self._candidates = False, set()

    def _restore_keys(self, target: TargetDatabase, keys: list[bytes]) -> list[bytes]:
        """Restore the deadlines beyond the horizon, and return the keys that stay postponed."""
        remaining: list[bytes] = []
        updates: dict[bytes, int] = {}
        for key, stored_ms in target.deadlines(keys).items():
            deadline_ms = stored_ms - self._offset_ms
            if self._horizon_ms <= deadline_ms < FAR_MS:
                self._earliest_ms = min(self._earliest_ms, deadline_ms)
                updates[key] = deadline_ms
            elif 0 <= deadline_ms < FAR_MS:
                remaining.append(key)
        self._on_restore(target.number, updates)
        target.execute([(b"PEXPIREAT", key, b"%d" % deadline_ms) for key, deadline_ms in updates.items()])
        return remaining


class TargetDatabase:
    """Executes idempotent commands in one database of the target, and retries them if a node is lost."""

    def __init__(self, connector: Connector, number: int) -> None:
        self._connector = connector
        self.number = number
        self._node: NodeClient | None = None

    def execute(self, commands: list[tuple[bytes, ...]]) -> list[Any]:
        """The replies to a pipeline. Raises UserError."""
        began = time.monotonic()
        while True:
            try:
                if self._node is None:
                    self._node = self._connector()
                    self._node("SELECT", str(self.number))
                return _pipelined(self._node, commands)
            except UserError as error:
                self.close()
                if not is_transient(error) or time.monotonic() - began > RETRY_TIMEOUT_SECONDS:
                    raise
                time.sleep(RETRY_DELAY_SECONDS)

    def deadlines(self, keys: list[bytes]) -> dict[bytes, int]:
        """The PEXPIRETIME of each key. Raises UserError."""
        return dict(zip(keys, self.execute([(b"PEXPIRETIME", key) for key in keys]), strict=True))

    def scan(self) -> Iterator[list[bytes]]:
        """All keys, in batches. Raises UserError."""
        cursor = b"0"
        while True:
            ((cursor, keys),) = self.execute([(b"SCAN", cursor, b"COUNT", b"%d" % BATCH_KEYS)])
            yield keys
            if cursor == b"0":
                return

    def close(self) -> None:
        """Close the connection."""
        if self._node is not None:
            self._node.close()
            self._node = None


def _pipelined(node: NodeClient, commands: list[tuple[bytes, ...]]) -> list[Any]:
    """Send commands together, and return their replies. Raises RefusedError, UserError."""
    node.send(b"".join(map(pack, commands)))
    replies = [node.read() for _ in commands]
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise RefusedError(f"redraft: {reply}", exit_code=4)
    return replies
