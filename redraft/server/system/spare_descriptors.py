"""Lets a node import a module, such as the search code at its first use, although it has no free descriptor.

Otherwise a write that needs the module would stop the node, since other replicas can execute it. A few descriptors stay
open, and are closed when any import begins.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress

COUNT = 8
"""An import opens one file at a time, but other threads may take a few meanwhile."""


class SpareDescriptors:
    """An entry of `sys.meta_path` that finds nothing. Any thread may import."""

    def __init__(self) -> None:
        self._open: list[int] = []

    def install(self) -> None:
        """Begin to watch imports, unless it does already."""
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)
        self.refill()

    def refill(self) -> None:
        """Open them again, as far as possible. Call this regularly, and before accepting connections."""
        with suppress(OSError):
            while len(self._open) < COUNT:
                self._open.append(os.open(os.devnull, os.O_RDONLY))

    def find_spec(self, *arguments: object) -> None:
        """See `importlib.abc.MetaPathFinder`."""
        with suppress(IndexError):
            while True:
                os.close(self._open.pop())


SPARES = SpareDescriptors()
