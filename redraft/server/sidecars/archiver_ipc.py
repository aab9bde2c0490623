"""Messages on the pipes between a node and its archiver process."""

from __future__ import annotations

from struct import Struct
from typing import Any

import msgspec

LENGTH = Struct(">I")
"""Length prefix of the configuration. The pipe then stays open; closing it stops the archiver."""


class ArchiverConfig(msgspec.Struct, frozen=True):
    """What to archive, and where."""

    place: str
    """A directory, or s3://BUCKET/PREFIX."""
    keep: int
    """How many backups to keep; 0: all."""
    address: str
    """This node's client address. The other addresses come from the cluster metadata."""
    password: bytes
    tls: dict[str, Any]
    """The result of `certificates.peer_options`; empty without TLS."""
    node_key: bytes = b""
    """The key of `node.transport.login`."""


class ArchiverReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """A progress report from the archiver, as one JSON line. An empty report is a heartbeat."""

    until_ms: int = 0
    """All writes before this Unix time are archived."""
    backup: str = ""
    """The name of a newly completed backup."""
    gap: str = ""
    """Why a time range cannot be restored; empty if there is no gap."""
    trouble: str = ""
    """Why archiving is failing; empty while it works."""


encode_config = msgspec.msgpack.Encoder().encode
decode_config = msgspec.msgpack.Decoder(ArchiverConfig).decode
encode_report = msgspec.json.Encoder().encode
decode_report = msgspec.json.Decoder(ArchiverReport).decode
