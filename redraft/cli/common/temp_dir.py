"""A temporary directory for files that a command needs while it runs."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FrameType

from redraft.errors import UserError, reason_of


@contextmanager
def scratch(name: str, where: str | None = None) -> Iterator[Path]:
    """Yield a temporary directory. It can grow large, so SIGTERM is treated as Ctrl-C to ensure that it is deleted.
    Call this from the main thread. Raises UserError."""
    before = signal.signal(signal.SIGTERM, _interrupt)
    try:
        with _create(name, where) as directory:
            yield Path(directory)
    finally:
        signal.signal(signal.SIGTERM, before)


def _create(name: str, where: str | None) -> TemporaryDirectory[str]:
    try:
        return TemporaryDirectory(prefix=f"redraft-{name}-", dir=where)
    except OSError as error:
        raise UserError(f"{where or 'the directory for temporary files'}: {reason_of(error)}") from error


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # shells ignore SIGINT in background jobs
        signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.raise_signal(signal.SIGINT)
