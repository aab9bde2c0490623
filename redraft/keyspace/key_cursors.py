"""Cursors for SCAN in key order (`scan-order key`).

The only position in key order that survives writes is the last key returned, and a key does not fit into a 64-bit
cursor. So the node keeps the key and gives the client a random number. An unknown cursor restarts the scan, which
repeats keys but misses none. The default order (`scan_index`) needs no such state.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from random import Random

from redraft.keyspace.scan_index import POSITIONS

KEY_CURSORS = range((1 << 53) - POSITIONS, 1 << 53)
"""Reserved for these cursors, so that a scan in slot order never takes one for a position. Exact as doubles."""
MAX_CURSORS = 16384
MAX_KEY_BYTES = 16 << 20


class KeyCursors:
    """The positions of recent key-ordered scans. The oldest are dropped first; the newest is always kept."""

    def __init__(self, random: Random, is_enabled: Callable[[], bool]) -> None:
        self._random = random
        self._is_enabled = is_enabled
        self._last_keys: OrderedDict[int, bytes] = OrderedDict()
        self._key_bytes = 0

    def handles(self, cursor: int) -> bool:
        """Whether a call with this cursor goes in key order. A scan that began in slot order continues in it."""
        return not 0 < cursor < POSITIONS and self._is_enabled()

    def last_key(self, cursor: int) -> bytes | None:
        """The key after which a scan continues; None if it starts from the beginning."""
        return self._last_keys.get(cursor)

    def add(self, last_key: bytes) -> int:
        """A new cursor that continues after a key."""
        while (cursor := self._random.choice(KEY_CURSORS)) in self._last_keys:
            pass
        self._key_bytes += len(last_key)
        while self._last_keys and (len(self._last_keys) >= MAX_CURSORS or self._key_bytes > MAX_KEY_BYTES):
            self._key_bytes -= len(self._last_keys.popitem(last=False)[1])
        self._last_keys[cursor] = last_key
        return cursor
