"""MAXCOUNT and MAXSIZE, which limit the whole reply of an XREAD or XREADGROUP.

Streams are read in the order given. The size is tested before each entry, so the first entry is always returned and
the last may exceed the limit. Sizes are those of RESP2 for every client, because all replicas must deliver the same
entries. They include each stream's key, and the length of its array of entries once that is complete.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Any, NamedTuple

from redraft.commands import parse
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
from redraft.resp.encoder import encode

LIMITS_SYNTAX = "[MAXCOUNT maxcount:integer]^8.10.0 [MAXSIZE maxsize:integer]^8.10.0"
MIN_ENTRY_BYTES = 18
"""The size of a deleted pending entry with the shortest id."""
MEMORY_PER_REPLY_BYTE = 8
"""About the most memory that entries take for each byte of their encoding, which they reach with tiny fields."""
_COUNT_ABOVE_TOTAL = "ERR MAXCOUNT must be greater than or equal to COUNT"


class ReadLimits(NamedTuple):
    """The values of MAXCOUNT and MAXSIZE."""

    max_entries: int = INT64_MAX
    max_bytes: int = INT64_MAX

    def with_option(self, option: bytes, word: bytes) -> ReadLimits:
        """These limits with a lower-case option set to an argument. Raises CommandError."""
        limit = parse.integer(word)
        if limit <= 0:
            raise CommandError(f"ERR {option.decode().upper()} must be a positive integer")
        return self._replace(max_entries=limit) if option == b"maxcount" else self._replace(max_bytes=limit)

    def count_per_stream(self, count: int) -> int:
        """The most entries that one stream can contribute, given COUNT or 0. Raises CommandError."""
        if count > self.max_entries:
            raise CommandError(_COUNT_ABOVE_TOTAL)
        return min(count or self.max_entries, self.max_bytes // MIN_ENTRY_BYTES + 1)

    @property
    def max_memory_bytes(self) -> int:
        """About the most memory that the returned entries take, without the last one."""
        return MEMORY_PER_REPLY_BYTE * self.max_bytes


class ReadBudget:
    """What the limits leave for the remaining streams of one call."""

    def __init__(self, limits: ReadLimits) -> None:
        self._entries_left = limits.max_entries
        self._bytes_left = limits.max_bytes
        self._measures = limits.max_bytes < INT64_MAX
        self._has_entries = False

    def admits(self, key: bytes) -> bool:
        """Whether a stream may contribute an entry. Otherwise it is not read, and is left out of the reply."""
        return not self._has_entries or (self._entries_left > 0 and _key_bytes(key) < self._bytes_left)

    def allowance(self, key: bytes, count: int, entries: Iterable[Any]) -> int:
        """How many entries an admitted stream may contribute: from 1 to `count`. `entries` are its candidates as they
        appear in the reply, and are consumed only as far as necessary."""
        count = min(count, self._entries_left)
        size = _key_bytes(key)
        for number, entry in enumerate(islice(entries, count if self._measures else 0), 1):
            size += len(encode(entry, 2))
            if size >= self._bytes_left:
                return number
        return count

    def spend(self, key: bytes, entries: list[Any]) -> None:
        """Account for a stream's part of the reply."""
        self._has_entries |= bool(entries)
        self._entries_left -= len(entries)
        if self._measures:
            self._bytes_left -= _key_bytes(key) + len(b"*%d\r\n" % len(entries))
            self._bytes_left -= sum(len(encode(entry, 2)) for entry in entries)

    def remaining_options(self, count: int) -> list[bytes]:
        """The options with which a separate call reads its `allowance` from an admitted stream."""
        limit = b"%d" % min(count, self._entries_left)
        return [b"COUNT", limit, b"MAXCOUNT", limit, b"MAXSIZE", b"%d" % max(1, self._bytes_left)]


def _key_bytes(key: bytes) -> int:
    """The size of what precedes a stream's array of entries."""
    return len(b"*2\r\n$%d\r\n\r\n" % len(key)) + len(key)
