"""Finds the keys for one SCAN call.

If few keys have the pattern's prefix, a call visits only those. Otherwise it iterates by scan position
(`keyspace.scan_index`). It can switch strategy on any call, because in both the cursor means that all lower positions
have been returned. Each reply is sorted. With `scan-order key` the whole scan is in key order (`keyspace.key_cursors`).
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice, takewhile
from typing import NamedTuple

from redraft.commands import parse
from redraft.commands.context import Context
from redraft.commands.grammar import Grammar, Option
from redraft.commands.members import SCAN_DEFAULT_COUNT, SCAN_OPTIONS
from redraft.common import glob
from redraft.keyspace.database import Database
from redraft.keyspace.scan_index import FIRST_POSITION, POSITIONS, scan_position

SCAN_BUDGET_KEYS = 1000
"""The number of keys (0.5 ms) that one SCAN call may examine regardless of COUNT, either to cover all keys with the
pattern's prefix or to find COUNT / 2 matches."""
_OPTIONS = Grammar(*SCAN_OPTIONS, Option(b"type", bytes.lower))


class ScanCall(NamedTuple):
    """A parsed SCAN."""

    cursor: int
    pattern: bytes
    page_size: int
    type_name: bytes | None

    @property
    def position(self) -> int:
        """Where a scan in slot order continues. A cursor that is no position begins a new scan."""
        return self.cursor if self.cursor < POSITIONS else 0


def parse_scan(context: Context, argv: list[bytes]) -> ScanCall:
    """Parse a call with a valid arity. Raises CommandError."""
    cursor = parse.cursor(argv[1], context.follows_redis_8)
    given = _OPTIONS.parse(argv, 2, context)
    return ScanCall(cursor, given.get(b"match", b"*"), given.get(b"count", SCAN_DEFAULT_COUNT), given.get(b"type"))


def in_slot_order(db: Database, call: ScanCall, keep: Callable[[list[bytes]], list[bytes]]) -> tuple[int, list[bytes]]:
    """The next cursor, and the sorted matching keys before it. `keep` filters them further."""
    matches, prefix = glob.matcher(call.pattern), glob.prefix(call.pattern)
    scan_at, count = call.position, call.page_size
    if prefix and (near := db.maybe_keys_in_range(prefix, end_of(prefix), max(count, SCAN_BUDGET_KEYS))) is not None:
        found = keep(list(filter(matches, near)))
        return 0, [key for key in found if scan_position(key) >= scan_at] if scan_at > FIRST_POSITION else found
    found = []
    examined = 0
    while True:
        keys, scan_at = db.keys_by_position(scan_at, count)
        found += keep(keys if call.pattern == b"*" else list(filter(matches, keys)))
        examined += len(keys)
        if not scan_at or not keys or 2 * len(found) >= count or examined + count > SCAN_BUDGET_KEYS:
            return scan_at, sorted(found)


def in_key_order(db: Database, call: ScanCall, last_key: bytes | None) -> tuple[list[bytes], bool]:
    """A page of the keys with the pattern's prefix that follow `last_key`, and whether there are more."""
    prefix = glob.prefix(call.pattern)
    keys = db.keys_from(prefix) if last_key is None or last_key < prefix else db.keys_from(last_key, after=True)
    keys = takewhile(lambda key: key.startswith(prefix), keys)
    return list(islice(keys, call.page_size)), next(keys, None) is not None


def end_of(prefix: bytes) -> bytes | None:
    """The least byte string above all that begin with `prefix`; None if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None
