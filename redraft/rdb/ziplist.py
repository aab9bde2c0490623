"""Ziplists, replaced by listpacks in Redis 7.0. Decoded for data from older servers (ziplist.c).

```
4 bytes     total size, little endian
4 bytes     offset of the last entry
2 bytes     count of entries; 65535: unknown
entries     length of the previous entry, the type and length of this one, data
1 byte      0xff
```

The previous entry's length takes one byte, or 0xfe plus four bytes. Types:

| header | type | data |
|---|---|---|
| `00xxxxxx` | a string of up to 63 bytes | the string |
| `01xxxxxx` | a string of up to 16383 bytes | 1 byte: low bits of the length; the string |
| `80` | a string | 4 bytes: the length, big endian; the string |
| `c0` `d0` `e0` `f0` `fe` | an integer | 2, 4, 8, 3, 1 bytes, little endian |
| `f1` … `fd` | an integer from 0 to 12 | |
"""

from __future__ import annotations

import struct

from redraft.rdb.errors import PayloadError

HEADER_BYTES = 10
COUNT_UNKNOWN = 0xFFFF

_HEADER = struct.Struct("<IIH")
_INTEGER_BYTES = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}


def read(data: bytes) -> list[bytes]:
    """Decode a ziplist into its entries. Raises PayloadError."""
    end = len(data) - 1
    if end < HEADER_BYTES or data[end] != 0xFF:
        raise PayloadError("ziplist terminator is missing")
    size, last, count = _HEADER.unpack_from(data)
    if size != len(data):
        raise PayloadError("ziplist size does not match its header")
    entries: list[bytes] = []
    at = entry_start = HEADER_BYTES
    length_before = 0
    try:
        while at < end:
            entry_start = at
            declared = data[at]
            at += 1
            if declared == 0xFF:
                raise PayloadError("unexpected ziplist terminator")
            if declared == 0xFE:
                declared = int.from_bytes(data[at : at + 4], "little")
                at += 4
            if declared != length_before:
                raise PayloadError("invalid previous-entry length in a ziplist")
            entry, at = _entry(data, at)
            entries.append(entry)
            length_before = at - entry_start
    except IndexError:
        raise PayloadError("truncated ziplist entry") from None
    if at != end or last != entry_start or count not in (len(entries), COUNT_UNKNOWN):
        raise PayloadError("ziplist entries do not match its header")
    return entries


def _entry(data: bytes, at: int) -> tuple[bytes, int]:
    """Decode the entry at `at`. Returns it and the offset after it."""
    head = data[at]
    at += 1
    if head < 0xC0:
        if head < 0x40:
            size = head
        elif head < 0x80:
            size = (head & 0x3F) << 8 | data[at]
            at += 1
        elif head == 0x80:
            size = int.from_bytes(data[at : at + 4], "big")
            at += 4
        else:
            raise PayloadError("unknown ziplist entry type")
        return data[at : at + size], at + size
    if 0xF1 <= head <= 0xFD:
        return b"%d" % (head - 0xF1), at
    width = _INTEGER_BYTES.get(head)
    if width is None:
        raise PayloadError("unknown ziplist entry type")
    return b"%d" % int.from_bytes(data[at : at + width], "little", signed=True), at + width
