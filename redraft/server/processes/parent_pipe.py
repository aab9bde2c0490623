"""Stops a child server when its parent exits, even if the parent is killed.

The parent holds the only write end of a pipe, and the kernel sends the child SIGTERM when that end closes. A running
parent stops the child in the same way, so its later death sends no second signal, which would abort the shutdown.

PR_SET_PDEATHSIG is unsuitable: it fires when the spawning thread exits, and trio spawns from temporary threads.
"""

from __future__ import annotations

import fcntl
import os
import signal
from contextlib import suppress

FD_VARIABLE = "REDRAFT_PARENT_FD"


class ParentPipe:
    """The parent's side of one child's pipe. Spawn the child with `environment`, and let it inherit `descriptor`."""

    def __init__(self) -> None:
        self._open = list(os.pipe())
        self.descriptor = self._open[0]
        self.environment = {FD_VARIABLE: str(self.descriptor)}

    def close(self) -> None:
        """Make the child shut down. Later calls do nothing."""
        while self._open:
            os.close(self._open.pop())


def stop_with_parent() -> None:
    """Receive SIGTERM when the parent closes its `ParentPipe`, or now if it already has. Without one, do nothing."""
    if FD_VARIABLE not in os.environ:
        return
    descriptor = int(os.environ.pop(FD_VARIABLE))
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # SIG_IGN may be inherited
    fcntl.fcntl(descriptor, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGTERM)
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
    with suppress(BlockingIOError):
        os.read(descriptor, 1)  # Nothing is ever written, so this returns only if the pipe is closed.
        signal.raise_signal(signal.SIGTERM)
