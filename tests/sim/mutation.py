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
    """Space-separated fault kinds to enable. In the full mix they are too rare to expose the bug."""
    shards: int = 1
    """Number of shards in the test clusters."""
    copies: int = 0
    """Replicas per shard; 0 means every node."""

    @property
    def run_of(self) -> tuple[str, ...]:
        """Simulator arguments for a run that can expose the bug."""
        only = [word for kind in self.only.split() for word in ("--only", kind)]
        size = ("--shards", str(self.shards), "--copies", str(self.copies))
        return ("--minutes-virtual", str(MINUTES), *size, *only)
