"""The share of a node's statistics that a sibling process counts as well."""

from __future__ import annotations

from collections import Counter

from redraft.commands.command import Command
from redraft.shard.error_counts import ErrorCounts


class DuplicateCounts:
    """Calls and errors to subtract when the statistics of the processes behind a shared port are added."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Reset the counts."""
        self.calls: Counter[Command] = Counter()
        self.failed_calls: Counter[Command] = Counter()
        self.errors = ErrorCounts()
