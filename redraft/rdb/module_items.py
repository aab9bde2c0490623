"""The items of which a module's value consists in RDB files and DUMP payloads.

Each item begins with an opcode for its type, and the opcode 0 ends the value. The functions here encode one item each.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import cache

from redraft.rdb import extent, writer
from redraft.rdb.errors import PayloadError
from redraft.rdb.reader import Reader

_END, _SIGNED, _UNSIGNED, _FLOAT, _DOUBLE, _STRING = range(6)
_MASK_64 = (1 << 64) - 1
_MAX_SKIPPED = 64
_FLOAT_FORMAT, _DOUBLE_FORMAT = struct.Struct("<f"), struct.Struct("<d")

END = writer.length(_END)


def unsigned(number: int) -> bytes:
    """An unsigned 64-bit integer."""
    return writer.length(_UNSIGNED) + writer.length(number)


def signed(number: int) -> bytes:
    """A signed 64-bit integer. Redis gives it the opcode of an unsigned one."""
    return unsigned(number & _MASK_64)


def single(number: float) -> bytes:
    """A 32-bit float."""
    return writer.length(_FLOAT) + _FLOAT_FORMAT.pack(number)


def double(number: float) -> bytes:
    """A 64-bit float."""
    return writer.length(_DOUBLE) + _DOUBLE_FORMAT.pack(number)


def string(data: bytes) -> bytes:
    """A byte string."""
    return writer.length(_STRING) + writer.string(data)


@cache
def _unsigned_run(count: int) -> re.Pattern[bytes]:
    """Matches `count` unsigned integers, each in one of the length encodings of `rdb.reader`."""
    return re.compile(rb"(?:\x02(?:[\x00-\x3f]|[\x40-\x7f].|\x80.{4}|\x81.{8})){%d}" % count, re.DOTALL)


class ItemReader:
    """Reads the items that follow a module's type id. Each method raises PayloadError if the next has another type."""

    __slots__ = ("_reader",)

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    def _expect(self, opcode: int) -> Reader:
        if self._reader.length() != opcode:
            raise PayloadError("a module's value has an unexpected item")
        return self._reader

    def unsigned(self) -> int:
        return self._expect(_UNSIGNED).length()

    def skip_unsigned(self, count: int) -> None:
        """Consume `count` unsigned integers, many times as fast as `unsigned` does."""
        while count:
            step = min(count, _MAX_SKIPPED)
            if not self._reader.skip_match(_unsigned_run(step)):  # the buffer ends, or an item is malformed
                for _ in range(step):
                    self.unsigned()
            count -= step

    def signed(self) -> int:
        number = self.unsigned()
        return number - (number >> 63 << 64)

    def single(self) -> float:
        return float(_FLOAT_FORMAT.unpack(self._expect(_FLOAT).take(_FLOAT_FORMAT.size))[0])

    def double(self) -> float:
        return float(_DOUBLE_FORMAT.unpack(self._expect(_DOUBLE).take(_DOUBLE_FORMAT.size))[0])

    def string(self) -> bytes:
        return self._expect(_STRING).string()

    def end(self) -> None:
        """Consume the end of the value."""
        self._expect(_END)


def total_over_strings(body: bytes, at: int, measure: Callable[[bytes, int], int]) -> int:
    """The sum of `measure(body, position)` over the strings among the items from a position on, without decoding them.
    Malformed items count as far as they can be read."""
    total = 0
    with suppress(IndexError, PayloadError):
        while (opcode := body[at]) in (_SIGNED, _UNSIGNED, _FLOAT, _DOUBLE, _STRING):
            at += 1
            if opcode == _STRING:
                total += measure(body, at)
                at = extent.string(body, at)
            elif opcode in (_SIGNED, _UNSIGNED):
                at = extent.length(body, at)[1]
            else:
                at += _FLOAT_FORMAT.size if opcode == _FLOAT else _DOUBLE_FORMAT.size
    return total
