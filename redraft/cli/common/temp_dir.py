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
    """A directory that is gone afterwards. It may have become large, so SIGTERM, of which a process would die at once,
    ends the command as Ctrl-C does. To be called by the main thread. Raises UserError."""
    before = signal.signal(signal.SIGTERM, _interrupt)
    try:
        with _made(name, where) as directory:
            yield Path(directory)
    finally:
        signal.signal(signal.SIGTERM, before)


def _made(name: str, where: str | None) -> TemporaryDirectory[str]:
    try:
        return TemporaryDirectory(prefix=f"redraft-{name}-", dir=where)
    except OSError as error:
        raise UserError(f"redraft: {where or 'the directory for temporary files'}: {reason_of(error)}") from error


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # as a shell has it for what it runs with `&`
        signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.raise_signal(signal.SIGINT)
