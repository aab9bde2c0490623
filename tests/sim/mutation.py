"""One seeded bug (see `sim.mutations`)."""

from __future__ import annotations

from typing import NamedTuple

MINUTES = 0.5


class Mutation(NamedTuple):
    """A bug."""

    name: str
    what: str
    changes: tuple[tuple[str, str, str], ...]
    """(file below redraft/, text, what takes its place)."""
    by_hash: bool = False
    """It shows only when runs under two hash seeds are compared."""
    only: str = ""
    """The kinds of chaos that it is looked for with, between spaces: among all of them these come too seldom."""
    shards: int = 1
    """Of the clusters that it is looked for in."""
    copies: int = 0
    """How many nodes hold each of them; 0: all."""

    @property
    def run_of(self) -> tuple[str, ...]:
        """How a run is that may show it."""
        only = [word for kind in self.only.split() for word in ("--only", kind)]
        size = ("--shards", str(self.shards), "--copies", str(self.copies))
        return ("--minutes-virtual", str(MINUTES), *size, *only)
