"""Finds the shards of commands and keys."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from operator import attrgetter

from redraft.commands.command import Command
from redraft.commands.lock_keys import keys_of
from redraft.errors import CommandError
from redraft.keyspace.key_set import KeySet
from redraft.node.base.slot_map import SlotMap
from redraft.sharding.transactions.splitting import spans_all_shards
from redraft.slots import key_slot, slots_of


def is_linked_read(command: Command, argv: list[bytes]) -> bool:
    """Whether a call reads the keys to which the links of its own lead (`commands.links`). Only a run finds those."""
    return command.links is not None and command.may_cross_slots is not None and command.may_cross_slots(argv)


keys_to_lock = partial(keys_of, finds_links=True)
"""The keys that a coordinator locks before it runs some calls."""


def shards_of(slot_map: SlotMap, command: Command, argv: list[bytes]) -> Sequence[int]:
    """The distinct shard indexes of a data command; empty if any shard can answer it. A frozen slot counts for its
    last owner, whose lock is unusable until the migration is decided."""
    if command.uses_one_slot:
        return (slot_map.owners[key_slot(argv[command.first_key])],)
    try:
        may_use_any_key = command.may_cross_slots is not None and command.may_cross_slots(argv)
        if spans_all_shards(command) or (may_use_any_key and not is_linked_read(command, argv)):
            return slot_map.all_shards()
        return [*{slot_map.owners[key_slot(argv[position])] for position in command.key_positions(argv)}]
    except CommandError:
        return ()  # the handler reports the error


_MODES = attrgetter("reads"), attrgetter("writes")


def keys_by_shard(slot_map: SlotMap, keys: KeySet, shards: Iterable[int]) -> dict[int, KeySet]:
    """The part of a set for each of these shards. A name that belongs to no slot is in all parts."""
    parts = {shard: KeySet() for shard in shards}
    for names_of in _MODES:
        names = names_of(keys)
        if not names:
            continue
        for name, slot in zip(names, slots_of([key for _, key in names]), strict=True):
            if name[0] < 0:
                for part in parts.values():
                    names_of(part).add(name)
            elif (shard := slot_map.owners[slot]) in parts:
                names_of(parts[shard]).add(name)
    return parts
