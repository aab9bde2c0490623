"""The messages with which a coordinator executes calls at a shard's leader (`node.transactions.remote_shard`)."""

from __future__ import annotations

from typing import Any

from redraft.commands.tally import Lookups
from redraft.levels import TRANSACTIONS
from redraft.node.transport.shard_message import LockMessage

Call = tuple[int, list[bytes]]
"""A database and a command."""


class Probe(LockMessage, frozen=True):
    """Requests the speculative execution of calls (`shard.trial`)."""

    time_ms: int
    seed: int
    calls: list[Call]
    wants_records: bool = False
    level: int = TRANSACTIONS


class Probed(LockMessage, frozen=True):
    """For each call of a `Probe`, its reply (`resp.portable`) and whether it must be logged."""

    results: list[tuple[Any, bool]]
    durations_ns: list[int] = []
    omitted: set[int] = set()
    """The positions of the replies that were replaced by an error because of their size."""
    records: dict[tuple[int, bytes], bytes] = {}
    """Copies of the calls' keys, by database and name (`transactions.shadow_keys`)."""
    lookups: dict[int, Lookups] = {}
    """By position, the lookups that the coordinator counts if this run is the last."""
