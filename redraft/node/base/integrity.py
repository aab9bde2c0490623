"""Scrub progress and the corruption that a node has found since it started, for INFO, metrics and health."""

from __future__ import annotations

from redraft.ids import GroupId

LOG = "the log"


def image_name(group: GroupId) -> str:
    """The name of a shard's image in reports."""
    return f"the image of shard {group}"


class Integrity:
    """Counts corruption once per store and repair, whether the scrub or an ordinary read found it."""

    def __init__(self) -> None:
        self.unrepaired: set[str] = set()
        self.repaired = 0
        self.lost_values = 0
        """Cold values that were corrupt on a shard's only replica."""
        self.scrub_passes = 0
        self.scrub_bytes = 0
        self.scrub_errors = 0
        """Checks that could not run, for example for lack of file descriptors."""
        self.last_scrub_s = 0
        """The Unix time at which the last complete pass ended."""

    @property
    def found(self) -> int:
        """How often a store was found corrupt."""
        return self.repaired + len(self.unrepaired)

    def on_corrupt(self, store: str) -> None:
        """Record that a store is corrupt."""
        self.unrepaired.add(store)

    def on_replaced(self, store: str) -> None:
        """Record that a store's files were replaced, which repairs it if it was corrupt."""
        if store in self.unrepaired:
            self.unrepaired.remove(store)
            self.repaired += 1

    def statistics(self) -> dict[str, int]:
        """The fields of INFO persistence."""
        return {
            "scrub_passes": self.scrub_passes,
            "scrub_bytes": self.scrub_bytes,
            "scrub_errors": self.scrub_errors,
            "scrub_last_pass_time": self.last_scrub_s,
            "corruptions_found": self.found,
            "corruptions_repaired": self.repaired,
            "corruptions_lost_values": self.lost_values,
        }
