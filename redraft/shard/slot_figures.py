"""What clients have asked of each slot, in CPU and bytes, for CLUSTER SLOT-STATS.

It is counted where commands are executed, and only while `cluster-slot-stats-enabled` says so: replies are encoded once
more to be measured. A command counts for the slot of its first key. What a node executes because it stands in the log,
and no client of its own or of another node waits for it, counts nowhere.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from redraft.commands.command import Command, Reply
from redraft.errors import CommandError
from redraft.resp.encoder import encode_all
from redraft.shard.entry import pack
from redraft.slots import key_slot


class SlotFigure(msgspec.Struct):
    """The CPU time and the bytes that clients' commands have used in one slot."""

    nanoseconds: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


class SlotFigures:
    """The figures of one shard's slots since counting began."""

    def __init__(self) -> None:
        self.by_slot: dict[int, SlotFigure] = {}

    def note(self, command: Command, argvs: Sequence[list[bytes]], took_ns: int, replies: Sequence[Reply]) -> None:
        """A run of commands was executed, and has taken so long."""
        if command.internal:
            return
        for argv, reply in zip(argvs, replies, strict=True):
            try:
                keys = command.key_positions(argv)
            except CommandError:
                continue
            if keys:
                figure = self.by_slot.setdefault(key_slot(argv[keys[0]]), SlotFigure())
                figure.nanoseconds += took_ns // len(argvs)
                figure.bytes_in += len(pack(tuple(argv)))
                figure.bytes_out += len(encode_all([reply], 2))
