"""Receipts: the answers that named writes were given, kept so that no such write is done twice.

Theory. A client that does not know what has become of a write can only send it again, and then it may be done twice. So
a write may carry a name (REDRAFT ONCE). With what it does, the log says what it was answered: that is its *receipt*,
and whoever sends the name again gets the same answer, at whatever node, after whatever loss.

Receipts are kept like the keys of a database, which gives them all that keys have: they are flushed as they change, are
in snapshots, take memory that is counted, and go when their time is over. No client can select this database, and
nothing that empties databases empties it. A receipt is in the slot of the write's first key, and goes where that goes.
"""

from __future__ import annotations

import struct
from binascii import crc_hqx
from functools import cache

from redraft.ids import SLOT_COUNT, Slot
from redraft.resp.reply import Encoded

GENERATION = (1 << 31) - 1
"""The generation of the receipts: the largest that an image can have, which databases never reach."""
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


def place(slot: Slot, name: bytes) -> bytes:
    """Where the receipt of a write stands; a key of that slot.

    >>> from redraft.slots import key_slot
    >>> key_slot(place(key_slot(b"account:7"), b"a name")) == key_slot(b"account:7")
    True
    """
    return b"{%b}%b" % (_tags()[slot], name)


def pack(resp2: bytes, resp3: bytes) -> bytes:
    """An answer as a receipt has it."""
    return _SIZE.pack(len(resp2)) + resp2 + (b"" if resp2 == resp3 else resp3)


def unpack(receipt: bytes) -> Encoded:
    """The answer that a receipt has."""
    end = _SIZE.size + _SIZE.unpack_from(receipt)[0]
    resp2 = receipt[_SIZE.size : end]
    return Encoded(resp2, receipt[end:] or resp2)
