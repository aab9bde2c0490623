"""Finds the shards that a command is known to use."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.node.base.slot_map import SlotMap
from redraft.node.transactions.splitting import spans_all_shards
from redraft.slots import key_slot


def shards_of(slot_map: SlotMap, command: Command, argv: list[bytes]) -> Sequence[int]:
    """The distinct shard indexes of a data command; empty if any shard can answer it. A frozen slot counts for its
    last owner, whose lock is unusable until the migration is decided."""
    if command.first_key == command.last_key > 0 and command.find_keys is None:
        return (slot_map.owners[key_slot(argv[command.first_key])],)
    try:
        if spans_all_shards(command) or (command.may_cross_slots is not None and command.may_cross_slots(argv)):
            return slot_map.all_shards()
        return [*{slot_map.owners[key_slot(argv[position])] for position in command.key_positions(argv)}]
    except CommandError:
        return ()  # the handler reports the error
