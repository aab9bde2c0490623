"""Iteration over a call's options, without mistaking an option's argument for another option.

For example, the key in `SORT k STORE store ALPHA` and the group in `XREADGROUP GROUP block c STREAMS s >` are spelled
like options.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

XREAD_OPTIONS = {b"block": 1, b"claim": 1, b"count": 1, b"group": 2, b"maxcount": 1, b"maxsize": 1}
"""The argument count of each XREAD and XREADGROUP option."""
MIGRATE_OPTIONS = {b"auth": 1, b"auth2": 2}
"""The argument count of each MIGRATE option."""


def options(argv: list[bytes], start: int, arg_counts: Mapping[bytes, int]) -> Iterator[tuple[bytes, int]]:
    """Yield (lower-case option, position) from `argv[start]` onward. `arg_counts` gives each option's argument count,
    which defaults to 0."""
    at = start
    while at < len(argv):
        option = argv[at].lower()
        yield option, at
        at += 1 + arg_counts.get(option, 0)


def block_time_at(argv: list[bytes]) -> int:
    """The position of the BLOCK timeout in an XREAD or XREADGROUP, or 0 if there is none."""
    found = 0
    for option, at in options(argv, 1, XREAD_OPTIONS):
        if option == b"streams":
            break
        if option == b"block":
            found = at + 1
    return found
