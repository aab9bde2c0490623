"""The access flags of a call's keys, and which accesses count as read lookups (Redis: db.c, lookupKeyRead)."""

from __future__ import annotations

from collections.abc import Callable

from redraft.commands.command import Command, Kind
from redraft.commands.conditions import CONDITIONS, set_options
from redraft.commands.traits import BLOCKS_BY_OPTION, MISSES, NO_LOOKUP
from redraft.errors import CommandError

Finder = Callable[[list[bytes]], list[bytes]]
"""Extracts keys from a call's arguments."""

_VARIABLE = "variable_flags"


def uses(declared: Command, words: list[bytes]) -> list[list[str]]:
    """The flags of each key of a call, in order; the last flags hold for all further keys. Those of SET, DELEX and
    BITFIELD depend on the options (`variable_flags`)."""
    found = [[flag for flag in access.flags if flag != "incomplete"] for access in declared.accesses()]
    if _VARIABLE not in found[0]:
        return found
    options = [word.lower() for word in words[2:]]
    if declared.name == "set":
        if b"get" in options[1:]:
            return [["RW", "access", "update"]]
        return [["OW" if CONDITIONS.isdisjoint(options[1:]) else "RW", "update"]]
    if declared.name == "delex":
        return [["RM" if CONDITIONS.isdisjoint(options) else "RW", "delete"]]
    position = 0
    while position < len(options):
        taken = {b"get": 3, b"overflow": 2}.get(options[position])
        if taken is None or position + taken > len(options):
            return [["RW", "access", "update"]]
        position += taken
    return [["RO", "access"]]


def maybe_finder(command: Command) -> Finder | None:
    """A function that returns the keys that a call looks up for reading, or None if the command has none."""
    accesses = command.accesses()
    if not accesses or command.internal or command.has_inner_calls or NO_LOOKUP in command.traits:
        return None
    looks = MISSES in command.traits
    if command.name == "set":
        # SET is frequent enough to get a fast path.
        return lambda argv: (
            [argv[1]] if len(argv) > 3 and b"get" in map(bytes.lower, argv[3:]) and b"get" in set_options(argv) else []
        )
    if command.name == "delex":
        return lambda argv: [argv[1]] if len(argv) == 4 else []
    if _VARIABLE in accesses[0].flags:

        def find_by_options(argv: list[bytes]) -> list[bytes]:
            flags = uses(command, argv)[0]
            return [argv[1]] if flags[0] == "RO" or (looks and "access" in flags) else []

        return find_by_options
    every = command.kind is Kind.DATA_READ or looks
    first, others = (every or access.flags[0] == "RO" for access in (accesses[0], accesses[-1]))
    if not first and not others:
        return None
    if first and command.first_key == command.last_key == 1 and command.find_keys is None:
        return lambda argv: argv[1:2]

    def find(argv: list[bytes]) -> list[bytes]:
        try:
            positions = command.key_positions(argv)
        except CommandError:
            return []
        return [argv[at] for number, at in enumerate(positions) if (others if number else first)]

    # Redis looks up a stream to resolve its ID, and again to read it.
    return (lambda argv: find(argv) * 2) if BLOCKS_BY_OPTION in command.traits else find
