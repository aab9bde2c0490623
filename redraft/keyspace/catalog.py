"""The keys of a database that hold values of certain types, so that such a type can index them without a scan.

A search index instead observes every write to the keys with its prefixes (`keyspace.indexes`). A type that may be under
any key cannot do that without slowing down the others. A catalog is told only when a key gains or loses such a value.
It is not replicated.
"""

from __future__ import annotations

from typing import Any

LISTED_CLASSES: set[type] = set()
"""The classes whose values a catalog lists, in all their forms."""
LISTED_TYPES: set[bytes] = set()
"""Their type names, by which cold values are recognized."""
LISTED_TAGS: set[int] = set()
"""The tags of their records."""
MIN_DROPPED_CHANGES = 1000


class Catalog(set[bytes]):
    """The keys with values of the listed types, including cold and expired ones."""

    __slots__ = ("changed", "index")

    def __init__(self) -> None:
        super().__init__()
        self.index: Any = None
        """What a type has derived from the values, if anything."""
        self.changed: set[bytes] = set()
        """The keys for which `index` may be out of date. Its owner removes them."""

    def on_added(self, key: bytes) -> None:
        """Record that a key has a new value of a listed type, or that what `index` has of its value has changed."""
        self.add(key)
        if self.index is not None:
            self.changed.add(key)

    def on_removed(self, key: bytes) -> None:
        """Record that a listed key has lost its value. An index that is mostly out of date is dropped, so that keys
        which come and go take no memory."""
        self.remove(key)
        if self.index is not None:
            self.changed.add(key)
            if len(self.changed) > 2 * len(self) + MIN_DROPPED_CHANGES:
                self.index = None
                self.changed = set()
