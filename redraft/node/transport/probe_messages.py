"""The messages with which a coordinator executes calls at a shard's leader (`node.transactions.remote_shard`)."""

from __future__ import annotations

from typing import Any

import msgspec

from redraft.commands.tally import Lookups
from redraft.levels import TRANSACTIONS
from redraft.node.transport.shard_message import LockMessage

Call = tuple[int, list[bytes]]
"""A database and a command."""


class CopyRequest(msgspec.Struct, frozen=True, array_like=True):
    """The keys to copy before a probe's calls (`transactions.key_copies`). Sizes are memory usage."""

    key_bytes: dict[tuple[int, bytes], int]
    """The size limit of each key, by database and name. The most useful keys come first."""
    total_bytes: int
    databases: dict[int, int] = {}
    """The databases to copy whole, each with the number of keys that it must not exceed."""
    database_key_bytes: int = 0
    """The size limit of their keys."""


class Probe(LockMessage, frozen=True):
    """Requests the speculative execution of calls (`shard.trial`)."""

    time_ms: int
    seed: int
    calls: list[Call]
    wants_records: bool = False
    """Without `copies`, whether to copy the calls' keys."""
    level: int = TRANSACTIONS
    copies: CopyRequest | None = None
    """Nodes from before feature level 25 neither send nor read this."""


class Probed(LockMessage, frozen=True):
    """For each call of a `Probe`, its reply (`resp.portable`) and whether it must be logged."""

    results: list[tuple[Any, bool]]
    durations_ns: list[int] = []
    omitted: set[int] = set()
    """The positions of the replies that were replaced by an error because of their size."""
    records: dict[tuple[int, bytes], bytes] = {}
    """The copies, by database and name. A missing key has an empty record."""
    lookups: dict[int, Lookups] = {}
    """By position, the lookups that the coordinator counts if this run is the last."""
    uncopied: dict[int, list[bytes]] = {}
    """For each database that was copied whole, its keys that are not in `records`."""
