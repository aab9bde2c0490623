"""The keys that change while scripts are in flight.

A script's undeclared keys are known only after it has read them, and a later change may reach this node first.
"""

from __future__ import annotations

from collections.abc import Iterable

from redraft.node.tracking.groups import CommandGroup
from redraft.slots import key_slot

MAX_KEYS = 20_000


class RecentChanges:
    """Tells whether a key may have changed since a command group began."""

    def __init__(self) -> None:
        self._version = 0
        self._complete_since = 0
        self._began: dict[CommandGroup, int] = {}
        self._changed: dict[bytes | int, int] = {}

    def begin(self, group: CommandGroup) -> None:
        """Record changes until the group ends."""
        self._began[group] = self._version

    def end(self, group: CommandGroup) -> None:
        """Forget a group."""
        if self._began.pop(group, None) is not None and not self._began:
            self._changed.clear()

    def add(self, keys: Iterable[bytes | int]) -> None:
        """Record changed keys, or slots in which any key may have changed."""
        if self._began:
            self._version += 1
            self._changed.update(dict.fromkeys(keys, self._version))
            if len(self._changed) > MAX_KEYS:
                self.add_unknown()

    def add_unknown(self) -> None:
        """Record that any key may have changed."""
        self._complete_since = self._version = self._version + 1
        self._changed.clear()

    def includes(self, group: CommandGroup, key: bytes) -> bool:
        """Whether a key may have changed since the group began."""
        return max(self._changed.get(each, self._complete_since) for each in (key, key_slot(key))) > self._began[group]
