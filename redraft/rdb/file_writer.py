"""Writing a whole file of RDB, of version 10, that of Redis 7.0: the reverse of `rdb.file`."""

from __future__ import annotations

from collections.abc import Callable

from redraft.rdb.crc64 import crc64
from redraft.rdb.file import DATABASE, END, EXPIRES_MS, LIBRARY, MAGIC, NOTE
from redraft.rdb.payload import VERSION
from redraft.rdb.writer import length, string


def note(name: bytes, text: bytes) -> bytes:
    """Something that the server tells of itself."""
    return bytes((NOTE,)) + string(name) + string(text)


def origin(version: str, now_s: int) -> bytes:
    """The notes that every file has: the version of Redis whose behaviour is offered, and the time."""
    return note(b"redis-ver", version.encode()) + note(b"redis-bits", b"64") + note(b"ctime", b"%d" % now_s)


def library(code: bytes) -> bytes:
    """A library of functions; these stand before all keys, and none twice."""
    return bytes((LIBRARY,)) + string(code)


def database(number: int) -> bytes:
    """The keys that follow are of this database."""
    return bytes((DATABASE,)) + length(number)


def key(name: bytes, deadline_ms: int | None, body: bytes) -> bytes:
    """A key, and its value as `rdb.encode` makes it."""
    until = b"" if deadline_ms is None else bytes((EXPIRES_MS,)) + deadline_ms.to_bytes(8, "little", signed=True)
    return b"".join([until, body[:1], string(name), body[1:]])


class FileWriter:
    """A file in the making, of records that the functions here make."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        """`write` takes the next bytes."""
        self._write = write
        self._crc = 0
        self.add(MAGIC + b"%04d" % VERSION)

    def add(self, records: bytes) -> None:
        """Append encoded records, in a piece of any length."""
        self._crc = crc64(records, self._crc)
        self._write(records)

    def end(self) -> None:
        """Write the end mark and the checksum."""
        self.add(bytes((END,)))
        self._write(self._crc.to_bytes(8, "little"))
