"""Reads the RDB primitives: lengths and strings (Redis: rdb.c, rdbLoadLen).

| first byte | meaning |
|---|---|
| `00xxxxxx` | a length of 6 bits |
| `01xxxxxx` | a length of 14 bits: these and the next byte |
| `80` `81` | a length: 4, 8 bytes, big endian |
| `c0` `c1` `c2` | a string that is the decimal form of an integer: 1, 2, 4 bytes, little endian |
| `c3` | a compressed string: compressed length, original length, LZF data |

A plain string is its length and its bytes.
"""

from __future__ import annotations

import re

from redraft.rdb import listpack, lzf
from redraft.rdb.errors import PayloadError

PACKED = 3
SHORT_BYTES = 1 << 6
"""A length below this is written as one byte."""


class Reader:
    """A cursor over a payload. Reads advance it, and raise PayloadError on malformed input."""

    __slots__ = ("_at", "_data", "is_legacy")

    def __init__(self, data: bytes, *, is_legacy: bool = False) -> None:
        """`is_legacy` refuses the listpacks that RESTORE refuses below the feature level `NEWER_RDB`."""
        self.is_legacy = is_legacy
        self._data = data
        self._at = 0

    def is_done(self) -> bool:
        """Whether all buffered input has been consumed."""
        return self._at >= len(self._data)

    def rest(self) -> bytes:
        """The buffered bytes that have not been consumed. The position does not change."""
        return self._data[self._at :]

    def take(self, count: int) -> bytes:
        """Consume and return `count` bytes."""
        at = self._at
        end = self._at = at + count
        taken = self._data[at:end]
        if len(taken) != count:
            raise PayloadError("truncated payload")
        return taken

    def skip_match(self, pattern: re.Pattern[bytes]) -> bool:
        """Consume the buffered bytes that match a pattern. Returns whether there is a match."""
        if match := pattern.match(self._data, self._at):
            self._at = match.end()
        return match is not None

    def byte(self) -> int:
        """Read one byte."""
        return self.take(1)[0]

    def timestamp(self) -> int:
        """Read a signed time in milliseconds."""
        return int.from_bytes(self.take(8), "little", signed=True)

    def length(self) -> int:
        """Read a length-encoded unsigned 64-bit integer."""
        first = self.byte()
        kind = first >> 6
        if kind == 0:
            return first
        if kind == 1:
            return (first & 0x3F) << 8 | self.byte()
        if first == 0x80:
            return int.from_bytes(self.take(4), "big")
        if first == 0x81:
            return int.from_bytes(self.take(8), "big")
        raise PayloadError("invalid length encoding")

    def string(self) -> bytes:
        """Read a plain, integer-encoded or compressed string."""
        data, at = self._data, self._at
        if at < len(data) and data[at] >= 0xC0:
            self._at = at + 1
            form = data[at] & 0x3F
            if form < PACKED:
                return b"%d" % int.from_bytes(self.take(1 << form), "little", signed=True)
            if form > PACKED:
                raise PayloadError("unknown string encoding")
            packed_bytes, size = self.length(), self.length()
            return lzf.decompress(self.take(packed_bytes), size)
        return self.take(self.length())

    def listpack(self) -> list[bytes]:
        """Read a string that holds a listpack, and return its elements."""
        return listpack.read(self.string(), is_legacy=self.is_legacy)

    def strings(self, count: int) -> list[bytes]:
        """Read `count` strings."""
        return self.rows(count, 0)[0]

    def rows(self, count: int, suffix_bytes: int) -> tuple[list[bytes], list[bytes]]:
        """Read `count` strings, each followed by `suffix_bytes` bytes. Returns the strings and their suffixes. For
        short strings this is five times as fast as `string`."""
        data, at = self._data, self._at
        strings: list[bytes] = []
        others: list[bytes] = []
        try:
            for _ in range(count):
                size = data[at]
                if size < SHORT_BYTES:
                    start = at + 1
                    at = start + size
                    strings.append(data[start:at])
                else:
                    self._at = at
                    strings.append(self.string())
                    at = self._at
                if suffix_bytes:
                    others.append(data[at : at + suffix_bytes])
                    at += suffix_bytes
        except IndexError:
            at = len(data) + 1
        if at > len(data):
            raise PayloadError("truncated payload")
        self._at = at
        return strings, others
