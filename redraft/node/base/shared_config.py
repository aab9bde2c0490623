"""The boundary through which CONFIG, CLIENT PAUSE and SHUTDOWN reach all processes of `redraft server --processes`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import msgspec

from redraft.errors import CommandError


class SetConfig(msgspec.Struct, frozen=True, tag=True):
    """CONFIG SET, in all processes or in none."""

    pairs: list[tuple[bytes, bytes]]


class RewriteConfig(msgspec.Struct, frozen=True, tag=True):
    """CONFIG REWRITE of the file that the parent process was started with."""

    users: list[bytes] | None = None
    """The cluster's users, as `Settings.rewrite` takes them."""


class PauseChange(msgspec.Struct, frozen=True, tag=True):
    """CLIENT PAUSE or UNPAUSE at the shared port. Times are on the machine's monotonic clock."""

    issued_ns: int
    until_ns: int = 0
    """0 for UNPAUSE."""
    writes_only: bool = False


ConfigRequest = SetConfig | RewriteConfig
OnResult = Callable[[CommandError | None], None]


class SharedConfig(Protocol):
    """The configuration that a node shares with its sibling processes."""

    def submit(self, request: ConfigRequest, on_result: OnResult) -> None:
        """Start a request; `on_result` is called later, on the node's thread. Raises CommandError."""

    def share_pause(self, change: PauseChange) -> None:
        """Have the parent pass a change to the processes that are down or still starting."""

    def stop_all(self, *, flush: bool) -> bool:
        """Ask the parent to stop all processes. Returns False if it has exited."""

    def execute(self, request: ConfigRequest) -> None:
        """Block the node until a request is done. Raises CommandError."""
