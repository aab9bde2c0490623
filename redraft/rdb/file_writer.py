"""Writes RDB files. `rdb.file` reads them."""

from __future__ import annotations

from collections.abc import Callable

from redraft.rdb.crc64 import crc64
from redraft.rdb.file import AUX, DATABASE, END, EXPIRES_MS, LIBRARY, MAGIC, VALKEY
from redraft.rdb.formats import REDIS_7_0, VALKEY_9, Format
from redraft.rdb.writer import length, string


def note(name: bytes, text: bytes) -> bytes:
    """Encode an AUX metadata record."""
    return bytes((AUX,)) + string(name) + string(text)


def origin(rdb_format: Format, now_s: int) -> bytes:
    """Encode the standard AUX records: the emulated server version, word size and creation time."""
    server = rdb_format.name.partition("-")[0]
    version = note(f"{server}-ver".encode(), rdb_format.release.encode())
    return version + note(b"redis-bits", b"64") + note(b"ctime", b"%d" % now_s)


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

    def __init__(self, write: Callable[[bytes], object], rdb_format: Format = REDIS_7_0) -> None:
        """Write the header. `write` receives the file's bytes in order."""
        self._write = write
        self._crc = 0
        self.add((VALKEY + b"%03d" if rdb_format == VALKEY_9 else MAGIC + b"%04d") % rdb_format.version)

    def add(self, records: bytes) -> None:
        """Append encoded records. The data need not end on a record boundary."""
        self._crc = crc64(records, self._crc)
        self._write(records)

    def end(self) -> None:
        """Write the EOF opcode and the checksum."""
        self.add(bytes((END,)))
        self._write(self._crc.to_bytes(8, "little"))
