"""Encodes large values for followers as generators, which yield wherever a node may do other work."""

from __future__ import annotations

from collections.abc import Generator, Iterable

STEP_BYTES = 32 << 10


def collected(pieces: Iterable[bytes]) -> Generator[None, None, list[bytes]]:
    """Take about `STEP_BYTES` in each step."""
    found = []
    size = 0
    for piece in pieces:
        found.append(piece)
        if (size := size + len(piece)) >= STEP_BYTES:
            size = 0
            yield
    return found
