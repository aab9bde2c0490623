"""Idempotency records: the stored replies of REDRAFT ONCE writes.

A client that retries a write with an unknown outcome may execute it twice. To prevent that, a write can carry an
idempotency key. Its reply is then logged together with its effects, and a retry gets the same reply from any node, even
after a failover.

The records are stored as keys of an internal database, so they are flushed, included in snapshots, counted as memory
and expired like other keys. Clients can neither select nor empty this database. A record belongs to the slot of the
write's first key and migrates with it.
"""

from __future__ import annotations

import struct
from binascii import crc_hqx
from functools import cache

from redraft.ids import SLOT_COUNT, Slot
from redraft.resp.reply import Encoded

GENERATION = (1 << 31) - 1
"""The generation of the idempotency database: the maximum that an image allows, which other databases never reach."""
_SIZE = struct.Struct(">I")


@cache
def _tags() -> list[bytes]:
    """A hash tag of two bytes for each slot."""
    tags = [b""] * SLOT_COUNT
    for number in range(1 << 16):
        tag = number.to_bytes(2, "big")
        if b"}" not in tag:
            tags[crc_hqx(tag, 0) % SLOT_COUNT] = tag
    return tags


def record_key(slot: Slot, name: bytes) -> bytes:
    """The key under which an idempotency record is stored. It hashes to `slot`.

    >>> from redraft.slots import key_slot
    >>> key_slot(record_key(key_slot(b"account:7"), b"a name")) == key_slot(b"account:7")
    True
    """
    return b"{%b}%b" % (_tags()[slot], name)


def pack(resp2: bytes, resp3: bytes) -> bytes:
    """Encode a reply, given in both protocol versions, as an idempotency record."""
    return _SIZE.pack(len(resp2)) + resp2 + (b"" if resp2 == resp3 else resp3)


def unpack(record: bytes) -> Encoded:
    """Decode the reply in an idempotency record."""
    end = _SIZE.size + _SIZE.unpack_from(record)[0]
    resp2 = record[_SIZE.size : end]
    return Encoded(resp2, record[end:] or resp2)
