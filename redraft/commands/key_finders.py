"""Key extraction for commands with movable keys, whose positions depend on the arguments."""

from __future__ import annotations

from dataclasses import dataclass

from redraft.commands.options import MIGRATE_OPTIONS, XREAD_OPTIONS, options
from redraft.errors import CommandError

MAX_DIGITS = 19
"""A count of keys fits in 64 bits. (`int` raises ValueError for thousands of digits.)"""


@dataclass(frozen=True, slots=True)
class NumkeysFinder:
    """Finds the keys that follow a numkeys argument at `position`, plus an optional key at `first`."""

    position: int
    first: int | None
    least: int = 1
    """The minimum number of keys."""
    step: int = 1
    """The number of arguments per key."""

    def __call__(self, argv: list[bytes]) -> list[int]:
        position = self.position
        if position >= len(argv) or not argv[position].isdigit() or len(argv[position]) > MAX_DIGITS:
            raise CommandError("ERR Invalid arguments specified for command")
        count = int(argv[position])
        if count < self.least or position + count * self.step >= len(argv):
            raise CommandError("ERR Invalid arguments specified for command")
        found = list(range(position + 1, position + 1 + count * self.step, self.step))
        return found if self.first is None else [self.first, *found]


@dataclass(frozen=True, slots=True)
class KeywordFinder:
    """Finds the key at `argv[1]` and the key after each keyword, searching from `start`. If a keyword is repeated, the
    last occurrence wins."""

    keywords: tuple[bytes, ...]
    """The keywords that precede a key, in upper case."""
    start: int
    others: tuple[bytes, ...] = ()
    """Other options that take one argument, which may look like a keyword; in lower case."""
    anywhere: bool = False
    """Whether COMMAND INFO shows the positions of the further keys as `unknown`."""

    def __call__(self, argv: list[bytes]) -> list[int]:
        arg_counts = dict.fromkeys([*map(bytes.lower, self.keywords), *self.others], 1)
        key_positions = {
            option.upper(): at + 1 for option, at in options(argv, self.start, arg_counts) if at + 1 < len(argv)
        }
        return [1, *(key_positions[keyword] for keyword in self.keywords if keyword in key_positions)]


@dataclass(frozen=True, slots=True)
class StreamsFinder:
    """Finds the keys after STREAMS, which are followed by the same number of ids."""

    start: int
    """The position from which COMMAND INFO tells clients to look for STREAMS."""

    def __call__(self, argv: list[bytes]) -> list[int]:
        for option, at in options(argv, 1, XREAD_OPTIONS):
            if option == b"streams":
                return list(range(at + 1, at + 1 + (len(argv) - at - 1) // 2))
        raise CommandError("ERR Invalid arguments specified for command")


@dataclass(frozen=True, slots=True)
class MigrateFinder:
    """Finds the keys of MIGRATE: `argv[3]`, or those after KEYS if it is empty. Skips a password spelled `keys`."""

    def __call__(self, argv: list[bytes]) -> list[int]:
        for option, at in options(argv, 6, MIGRATE_OPTIONS):
            if option == b"keys":
                if argv[3]:
                    raise CommandError("ERR Invalid arguments specified for command")
                return list(range(at + 1, len(argv))) or [3]
        return [3]


def numkeys_at(position: int, first: int | None = None, least: int = 1) -> NumkeysFinder:
    """A key finder for commands with a count of keys at `argv[position]` and the keys after it (`first` names one
    key before them, e.g. the destination of ZUNIONSTORE)."""
    return NumkeysFinder(position, first, least)
