"""Finds the arguments that SLOWLOG and MONITOR must hide in calls whose meaning is not known in advance."""

from __future__ import annotations

from redraft.commands.table import TABLE


def subcommand_arguments(argv: list[bytes]) -> range:
    """The positions of all arguments of a subcommand. Those of an unsupported one may have a password anywhere."""
    return range(2, len(argv))


def wrapped_secrets(argv: list[bytes], start: int = 3) -> range:
    """The positions to redact if `argv[start]` begins another call: all that call's arguments, if it can contain a
    password or is unknown."""
    wrapped = TABLE.maybe_called(argv[start:])
    return range(start + 1, len(argv) if wrapped is None or wrapped.secrets else 0)
