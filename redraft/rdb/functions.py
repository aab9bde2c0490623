"""The payload format of FUNCTION DUMP and FUNCTION RESTORE (Redis: functions.c)."""

from __future__ import annotations

from redraft.rdb import payload
from redraft.rdb.errors import PayloadError
from redraft.rdb.reader import Reader
from redraft.rdb.writer import string

LIBRARY = 245
"""The opcode that precedes each library's source."""


def dump(codes: list[bytes]) -> bytes:
    """Serialize library sources into a payload."""
    return payload.seal(b"".join([bytes((LIBRARY,)) + string(code) for code in codes]))


def load(data: bytes) -> list[bytes]:
    """Return the library sources in a payload. Raises FooterError, or PayloadError for other content."""
    reader = Reader(payload.unseal(data))
    codes: list[bytes] = []
    while not reader.is_done():
        if reader.byte() != LIBRARY:
            raise PayloadError("payload record is not a function library")
        codes.append(reader.string())
    return codes
