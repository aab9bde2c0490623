"""DUMP payloads: an encoded value and a footer with version and checksum (Redis: cluster.c).

```
1 byte      value type (see `rdb.types`)
n bytes     encoded value
2 bytes     RDB version, little endian
8 bytes     CRC-64 of all preceding bytes, little endian
```

As in Redis, bytes between the value and the footer are ignored.
"""

from __future__ import annotations

from redraft.rdb.contents import Content
from redraft.rdb.crc64 import crc64
from redraft.rdb.decode import decode
from redraft.rdb.encode import encode
from redraft.rdb.errors import FooterError

VERSION = 10
"""The RDB version of Redis 7.0. Older ones are read too."""
VERSION_BYTES = 2
FOOTER_BYTES = VERSION_BYTES + 8


def dump(content: Content) -> bytes:
    """Serialize a value as a DUMP payload."""
    return seal(encode(content))


def load(payload: bytes) -> Content:
    """Decode a DUMP payload. Raises FooterError for a bad footer and PayloadError for a bad value."""
    return decode(unseal(payload))


def seal(body: bytes) -> bytes:
    """Append the version and checksum footer."""
    body += VERSION.to_bytes(VERSION_BYTES, "little")
    return body + crc64(body).to_bytes(8, "little")


def unseal(payload: bytes, *, any_version: bool = False) -> bytes:
    """Verify and strip the footer. `any_version` accepts payloads from newer servers. Raises FooterError."""
    if len(payload) < FOOTER_BYTES:
        raise FooterError("payload is shorter than its footer")
    if not any_version and int.from_bytes(payload[-FOOTER_BYTES:-8], "little") > VERSION:
        raise FooterError("unsupported payload version")
    if crc64(payload[:-8]) != int.from_bytes(payload[-8:], "little"):
        raise FooterError("payload checksum mismatch")
    return payload[:-FOOTER_BYTES]
