"""Base class for locked data directories: exclusive for a running node (`directory`), shared for inspection
(`stopped`)."""

from __future__ import annotations

import os
from pathlib import Path
from types import TracebackType
from typing import Self


class LockedDirectory:
    """A context manager that releases the lock on exit. Subclasses acquire it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._lock: int | None = None
        """The descriptor of the file LOCK."""

    def close(self) -> None:
        """Release the lock."""
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()
