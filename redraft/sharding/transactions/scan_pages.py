"""Divides the keys that several shards have found for a SCAN into pages of the size that the client asked for."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from redraft.commands.members import SCAN_DEFAULT_COUNT
from redraft.keyspace.scan_index import PAGE_ALIGNMENT, POSITIONS, scan_position


class ScanOptions(NamedTuple):
    """The options of a SCAN call."""

    pattern: bytes
    page_size: int
    """The value of COUNT."""
    type_name: bytes | None

    @classmethod
    def of(cls, argv: list[bytes]) -> ScanOptions:
        """Read the options of a call that a shard has accepted."""
        given = dict(zip(map(bytes.lower, argv[2::2]), argv[3::2], strict=True))
        return cls(given.get(b"match", b"*"), int(given.get(b"count", SCAN_DEFAULT_COUNT)), given.get(b"type"))


class ScannedKeys:
    """Keys that were found and are not returned yet, in the order of their scan positions."""

    def __init__(self, keys: Iterable[bytes], end: int) -> None:
        """Keep the keys below `end`, the position up to which every shard was scanned."""
        self.end = end
        located = ((scan_position(key), key) for key in keys)
        self._keys = deque(sorted((position, key) for position, key in located if position < end))

    def __len__(self) -> int:
        return len(self._keys)

    def take_page(self, count: int) -> tuple[bytes, list[bytes]]:
        """Remove the first `count` keys, and any others up to an aligned position. Returns the cursor that follows
        them, and the keys sorted by name."""
        page: list[bytes] = []
        page_end = 0
        while self._keys and (len(page) < count or self._keys[0][0] < page_end):
            position, key = self._keys.popleft()
            page.append(key)
            page_end = (position // PAGE_ALIGNMENT + 1) * PAGE_ALIGNMENT
        cursor = page_end if self._keys else self.end % POSITIONS
        return b"%d" % cursor, sorted(page)
