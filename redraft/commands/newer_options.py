"""Finds the options that a write gained after Redis 7.0, from the versions in its declared syntax."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache

from redraft.commands import syntax
from redraft.commands.command import Command, Kind
from redraft.commands.traits import CARRIES_PAYLOAD
from redraft.commands.type_registry import DATA_TYPES
from redraft.levels import FIRST, NEWER_RDB, REDIS_8, REDIS_8_10

LEVELS = {(7, 2): REDIS_8, (8, 10): REDIS_8_10}
"""The feature level that the options of a Redis version and later ones need."""
_MAX_TOKEN_BYTES = 32


def data_levels() -> list[int]:
    """The levels that an option, a script or a payload may need, in ascending order."""
    return sorted({*LEVELS.values(), NEWER_RDB, *(data_type.level for data_type in DATA_TYPES)})


def _newer_tokens(arguments: Iterable[syntax.Argument], group_level: int) -> Iterator[tuple[bytes, int]]:
    for each in arguments:
        since = () if each.since is None else tuple(map(int, each.since.split(".")))
        level = max([group_level, *(needed for version, needed in LEVELS.items() if since >= version)])
        if level > FIRST and each.token:
            yield each.token.encode(), level
        yield from _newer_tokens(each.arguments, level)


@cache
def _tokens_of(declared_syntax: str) -> dict[bytes, int]:
    return dict(sorted(_newer_tokens(syntax.parse(declared_syntax), FIRST)))


def option_level(command: Command, argv: list[bytes]) -> int:
    """The highest level needed by a write's arguments that are spelled like newer options; 0 if there are none."""
    if command.kind is not Kind.DATA_WRITE or len(argv) == command.blind_argc:
        return 0
    tokens = _tokens_of(command.syntax)
    return max(tokens.get(word.upper(), 0) for word in argv if len(word) <= _MAX_TOKEN_BYTES) if tokens else 0


def is_opaque(command: Command) -> bool:
    """Whether a command takes a script or a payload, so that its arguments do not show which level it needs."""
    return command.has_keys and (command.has_inner_calls or CARRIES_PAYLOAD in command.traits)
