"""What a node and the process that archives its cluster say to each other, over the pipes between them."""

from __future__ import annotations

from struct import Struct
from typing import Any

import msgspec

LENGTH = Struct(">I")
"""Stands before the orders. The pipe stays open behind them: when it ends, so does the process."""


class Orders(msgspec.Struct, frozen=True):
    """What to archive, and where."""

    place: str
    """A directory, or s3://BUCKET/PREFIX."""
    keep: int
    """How many backups to keep; 0: all."""
    address: str
    """Where this node takes clients. The others' addresses are in the config table."""
    password: bytes
    tls: dict[str, Any]
    """`certificates.peer_options`; none for connections without TLS."""


class Told(msgspec.Struct, frozen=True, omit_defaults=True):
    """A progress report of the archiving process: a line of JSON. One with nothing in it says that the process is at
    work."""

    until_ms: int = 0
    """The archive has everything that was written before this moment."""
    backup: str = ""
    """There is a new backup."""
    gap: str = ""
    """Why some moments cannot be restored; empty if all can."""
    trouble: str = ""
    """Why archiving is held up for now; empty while it goes on."""


encode_orders = msgspec.msgpack.Encoder().encode
decode_orders = msgspec.msgpack.Decoder(Orders).decode
encode_told = msgspec.json.Encoder().encode
decode_told = msgspec.json.Decoder(Told).decode
