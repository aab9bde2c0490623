"""What a cluster's keys hold and how clients use them: what the nodes report, and the web page shows."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from redraft.common.key_prefix import top_prefix
from redraft.ids import GroupId, NodeId

MAX_KEYS = 20
"""The length of a list of the largest or hottest keys."""
MAX_PREFIXES = 500
"""A node counts further prefixes under their first name, and from twice this number on under `*`."""


class PrefixSize(msgspec.Struct, array_like=True):
    """The keys of one database that have one prefix (`key_prefix`). Figures from a sample are estimates."""

    database: int
    prefix: str
    keys: float = 0
    keys_with_ttl: float = 0
    size_bytes: float = 0


class LargeKey(NamedTuple):
    """A key and the memory that it takes. These sort by size."""

    size_bytes: int
    database: int
    key: bytes
    type_name: bytes


class KeySample(msgspec.Struct):
    """The contents of some shards."""

    shards: list[GroupId] = []
    prefixes: list[PrefixSize] = []
    largest: list[LargeKey] = []
    examined_keys: int = 0
    total_keys: int = 0


class PrefixTraffic(msgspec.Struct, array_like=True):
    """The estimated commands per second that name a key with one prefix."""

    database: int
    prefix: str
    commands: float = 0
    writes: float = 0
    request_bytes: float = 0


class HotKey(NamedTuple):
    """A key and the estimated commands per second that name it. These sort by rate."""

    commands: float
    database: int
    key: bytes


class TrafficSample(msgspec.Struct):
    """The requests of the clients of some nodes."""

    seconds: float
    """How long the sampling has run."""
    prefixes: list[PrefixTraffic] = []
    hottest: list[HotKey] = []
    sampled_requests: int = 0


class PrefixRows[Row]:
    """A bounded table with a row for each database and prefix."""

    def __init__(self, new_row: Callable[[int, str], Row]) -> None:
        self._new_row = new_row
        self._rows: dict[tuple[int, str], Row] = {}

    def row(self, database: int, prefix: str) -> Row:
        """Find or add the row in which a prefix is counted."""
        rows = self._rows
        if (database, prefix) not in rows and len(rows) >= MAX_PREFIXES:
            prefix = top_prefix(prefix)
        if (database, prefix) not in rows and len(rows) >= 2 * MAX_PREFIXES:
            prefix = "*"
        if (database, prefix) not in rows:
            rows[database, prefix] = self._new_row(database, prefix)
        return rows[database, prefix]

    def rows(self) -> list[Row]:
        """All rows."""
        return [*self._rows.values()]


class SlowCommandRow(NamedTuple):
    """An entry of a slow log. These sort by time."""

    time_s: int
    duration_us: int
    argv: list[bytes]
    client_address: bytes
    client_name: bytes


class CommandRow(NamedTuple):
    """The calls of one command in the whole cluster."""

    name: str
    calls: int
    failed_calls: int
    total_seconds: float
    mean_seconds: float | None
    p99_seconds: float | None


class ClientActivity(NamedTuple):
    """The clients of all nodes and gateways that have answered, and what they have sent."""

    connections: int
    clients: Sequence[tuple[NodeId, dict[str, str]]]
    """The node and the CLIENT LIST fields of the most recently active ones."""
    slowlog: Sequence[SlowCommandRow]
    commands: Sequence[CommandRow]
    errors: Sequence[tuple[str, int]]
