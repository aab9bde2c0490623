"""The wait of a blocked session; `registry` starts and ends it."""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.base.timers import Timer

UNBOUNDED_WAITS = ("members", "pause", "peer")
"""The reasons for blocking that may last long and cannot be ended early."""


class Blocked:
    """The reason a session is blocked, and the callbacks that end the wait early."""

    __slots__ = ("deadline_ns", "is_abandoned", "kind", "on_cancel", "on_error", "on_timeout", "timer")

    def __init__(
        self,
        kind: str,
        deadline_ns: int | None = None,
        on_timeout: Callable[[], None] | None = None,
        on_cancel: Callable[[], None] | None = None,
        on_error: Callable[[], None] | None = None,
    ) -> None:
        self.kind = kind
        self.deadline_ns = deadline_ns
        """Monotonic time at which `on_timeout` is called."""
        self.on_timeout = on_timeout
        self.on_cancel = on_cancel
        """Called if the session closes while blocked."""
        self.on_error = on_error
        """Called by CLIENT UNBLOCK … ERROR if the error cannot be returned immediately."""
        self.timer: Timer | None = None
        """The timer that calls `on_timeout`."""
        self.is_abandoned = False
        """Whether the client has stopped sending, so that the wait is being ended (`SessionRegistry.end_wait`)."""
