"""Finds the options that a write gained after Redis 7.0, from the versions in its declared syntax."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache

from redraft.commands import syntax
from redraft.commands.command import Command, Kind

_MAX_TOKEN_BYTES = 32


def _newer_tokens(arguments: Iterable[syntax.Argument], in_newer_group: bool) -> Iterator[bytes]:
    for each in arguments:
        is_newer = in_newer_group or (each.since is not None and [*map(int, each.since.split("."))] > [7, 1])
        if is_newer and each.token:
            yield each.token.encode()
        yield from _newer_tokens(each.arguments, is_newer)


@cache
def _tokens_of(declared_syntax: str) -> frozenset[bytes]:
    return frozenset(_newer_tokens(syntax.parse(declared_syntax), in_newer_group=False))


def may_have_newer_option(command: Command, argv: list[bytes]) -> bool:
    """Whether a write has an argument that is spelled like an option which needs `levels.REDIS_8`."""
    if command.kind is not Kind.DATA_WRITE or len(argv) == command.blind_argc:
        return False
    tokens = _tokens_of(command.syntax)
    return bool(tokens) and any(len(word) <= _MAX_TOKEN_BYTES and word.upper() in tokens for word in argv)


def is_opaque(command: Command) -> bool:
    """Whether a command takes a script or a payload, so that its arguments do not show which level it needs."""
    return command.has_keys and (command.is_speculative or command.group == "scripting" or command.name == "restore")
