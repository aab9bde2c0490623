"""What a call needs besides the right to run its command: access to keys and channels."""

from __future__ import annotations

from collections.abc import Iterable

from redraft.commands.command import Command
from redraft.commands.key_finders import NumkeysFinder
from redraft.commands.key_uses import uses
from redraft.commands.options import options
from redraft.errors import CommandError

READ, WRITE = 1, 2
"""Key access bits. A command that needs neither, such as EXISTS, accepts any pattern that matches its key."""
READ_WRITE = READ | WRITE

GRANTED_BY_NAME = {name: b"+" + name.encode() for name in ("sync", "psync", "redraft|stream")}
"""A rule that replaces the access to all keys, since Redis's replication users have no key patterns."""
READS_ALL_KEYS = frozenset(
    {*GRANTED_BY_NAME, "redraft|export", "redraft|changes", "redraft|entries", "redraft|image", "redraft|image-read"}
)
"""Commands that return stored values without naming their keys."""
WRAPPED_CALL_AT = {"redraft|once": 3}
"""Commands that execute another call, and its position. That call's requirements replace those of the keys."""
_CHANNELS = {
    "publish": slice(1, 2),
    "spublish": slice(1, 2),
    "subscribe": slice(1, None),
    "ssubscribe": slice(1, None),
    "psubscribe": slice(1, None),
}
_SORT_OPTIONS = {b"limit": 2, b"store": 1, b"by": 1, b"get": 1}


def _access(flags: Iterable[str]) -> int:
    """The access bits for the flags of a key specification."""
    return (READ if "access" in flags else 0) | (0 if {"insert", "update", "delete"}.isdisjoint(flags) else WRITE)


class Requirements:
    """The requirements of one command's calls, derived from its declaration."""

    def __init__(self, command: Command) -> None:
        self._command = command
        self.wrapped_at = WRAPPED_CALL_AT.get(command.name, 0)
        self.has_keys = command.has_keys and not self.wrapped_at
        specs = [access.flags for access in command.accesses()] or [["access", "update"]]
        self._first, self._others = _access(specs[0]), _access(specs[-1])
        self._is_variable = "variable_flags" in specs[0]
        self.max_access = self._first | self._others
        """Access that suffices for any key of any call."""
        self.channels = _CHANNELS.get(command.name)
        """The arguments that are channels, or patterns if `takes_patterns`."""
        self.takes_patterns = command.name == "psubscribe"
        self.reads_all_keys = command.name in READS_ALL_KEYS
        self.granting_rule = GRANTED_BY_NAME.get(command.name)
        self.sorts = command.name in ("sort", "sort_ro")
        self.needs_only_keys = not (self.wrapped_at or self.channels or self.reads_all_keys or self.sorts)
        self.key_span: slice | None = None
        """The keys, if their positions are fixed. Slicing is faster than `key_positions`."""
        self.numkeys_at = 0
        self.key_spans: dict[bytes, slice] = {}
        """The keys for small values of the argument at `numkeys_at`."""
        finder = command.find_keys
        if self.has_keys and finder is None:
            self.key_span = slice(command.first_key, command.last_key + 1 or None, command.key_step)
        elif isinstance(finder, NumkeysFinder) and finder.first is None and finder.step == 1:
            self.numkeys_at = at = finder.position
            self.key_spans = {b"%d" % count: slice(at + 1, at + 1 + count) for count in range(16)}

    def key_positions(self, argv: list[bytes]) -> list[int]:
        """The positions of a call's keys. A malformed call has none, since its handler rejects it."""
        try:
            return self._command.key_positions(argv) if self.has_keys else []
        except CommandError:
            return []

    def keys(self, argv: list[bytes]) -> list[tuple[int, int]]:
        """The position of each key of a call, and the access that it needs."""
        first = _access(uses(self._command, argv)[0]) if self._is_variable else self._first
        return [(at, self._others if number else first) for number, at in enumerate(self.key_positions(argv))]


def sort_lookup_option(argv: list[bytes]) -> bytes:
    """The first option with which a SORT may read other keys, BY or GET; empty if there is none."""
    for option, at in options(argv, 2, _SORT_OPTIONS):
        if at + 1 < len(argv) and (option == b"get" or (option == b"by" and b"*" in argv[at + 1])):
            return option.upper()
    return b""
