"""Per-slot CPU and network statistics for CLUSTER SLOT-STATS.

They are collected only with `cluster-slot-stats-enabled`, because measuring a reply encodes it a second time. A command
is charged to its first key's slot on the node that executes it for a client. Applying replicated entries is not
counted.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from redraft.commands.command import Command, Reply
from redraft.errors import CommandError
from redraft.resp.encoder import encode_all
from redraft.shard.entry import pack
from redraft.slots import key_slot


class SlotUsage(msgspec.Struct):
    """The CPU time and the bytes that clients' commands have used in one slot."""

    nanoseconds: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


class SlotStats:
    """Statistics for all slots of one shard."""

    def __init__(self) -> None:
        self.by_slot: dict[int, SlotUsage] = {}

    def note(self, command: Command, argvs: Sequence[list[bytes]], took_ns: int, replies: Sequence[Reply]) -> None:
        """Record a run of commands that took `took_ns` in total."""
        if command.internal:
            return
        for argv, reply in zip(argvs, replies, strict=True):
            try:
                keys = command.key_positions(argv)
            except CommandError:
                continue
            if keys:
                usage = self.by_slot.setdefault(key_slot(argv[keys[0]]), SlotUsage())
                usage.nanoseconds += took_ns // len(argvs)
                usage.bytes_in += len(pack(tuple(argv)))
                usage.bytes_out += len(encode_all([reply], 2))
