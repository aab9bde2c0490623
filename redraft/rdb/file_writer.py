"""Writes RDB files in version 10 (Redis 7.0). `rdb.file` reads them."""

from __future__ import annotations

from collections.abc import Callable

from redraft.rdb.crc64 import crc64
from redraft.rdb.file import AUX, DATABASE, END, EXPIRES_MS, LIBRARY, MAGIC
from redraft.rdb.payload import VERSION
from redraft.rdb.writer import length, string


def note(name: bytes, text: bytes) -> bytes:
    """Encode an AUX metadata record."""
    return bytes((AUX,)) + string(name) + string(text)


def origin(version: str, now_s: int) -> bytes:
    """Encode the standard AUX records: the emulated Redis version, word size and creation time."""
    return note(b"redis-ver", version.encode()) + note(b"redis-bits", b"64") + note(b"ctime", b"%d" % now_s)


def library(code: bytes) -> bytes:
    """Encode a function library. Libraries must be unique and precede all keys."""
    return bytes((LIBRARY,)) + string(code)


def database(number: int) -> bytes:
    """Encode a SELECTDB record, which applies to the following keys."""
    return bytes((DATABASE,)) + length(number)


def key(name: bytes, deadline_ms: int | None, body: bytes) -> bytes:
    """Encode a key record. `body` is the output of `rdb.encode`."""
    until = b"" if deadline_ms is None else bytes((EXPIRES_MS,)) + deadline_ms.to_bytes(8, "little", signed=True)
    return b"".join([until, body[:1], string(name), body[1:]])


class FileWriter:
    """Writes encoded records between an RDB header and a checksum."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        """Write the header. `write` receives the file's bytes in order."""
        self._write = write
        self._crc = 0
        self.add(MAGIC + b"%04d" % VERSION)

    def add(self, records: bytes) -> None:
        """Append encoded records. The data need not end on a record boundary."""
        self._crc = crc64(records, self._crc)
        self._write(records)

    def end(self) -> None:
        """Write the EOF opcode and the checksum."""
        self.add(bytes((END,)))
        self._write(self._crc.to_bytes(8, "little"))
