"""Walking over the options of a call, so that the words which belong to one are not taken for others.

Example. In `SORT k STORE store ALPHA` a key has the name of an option, and in `XREADGROUP GROUP block c STREAMS s >` a
group has one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

OF_READING = {b"block": 1, b"count": 1, b"group": 2}
"""How many words belong to the options of XREAD and XREADGROUP."""
OF_MIGRATING = {b"auth": 1, b"auth2": 2}
"""How many words belong to each option of MIGRATE."""


def options(argv: list[bytes], start: int, words_of: Mapping[bytes, int]) -> Iterator[tuple[bytes, int]]:
    """The options from `argv[start]` on, in lower case, and the position of each. `words_of` says how many words belong
    to those that have some."""
    at = start
    while at < len(argv):
        option = argv[at].lower()
        yield option, at
        at += 1 + words_of.get(option, 0)


def block_time_at(argv: list[bytes]) -> int:
    """The position of the time for which an XREAD or XREADGROUP may wait; 0 where it may not."""
    found = 0
    for option, at in options(argv, 1, OF_READING):
        if option == b"streams":
            break
        if option == b"block":
            found = at + 1
    return found
