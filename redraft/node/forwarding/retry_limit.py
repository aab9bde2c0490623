"""Bounds the retries of a call that one leader after another fails to execute (`base.wait_limit`).

Each attempt has its own bound. But a call that stalls its leader beyond `node-stall-timeout` stalls the next one too.
It may change its form between attempts: forwarded, batched or executed locally. So it is recognized by its session and
the identity of its arguments.
"""

from __future__ import annotations

from redraft.node.base.state import NodeState, ShardState
from redraft.node.base.timers import Timers
from redraft.node.base.wait_limit import wait_limit_ms
from redraft.node.clients.session import Session


class RetryLimit:
    """Remembers the last call of each session that had to be retried."""

    def __init__(self, node: NodeState[ShardState], timers: Timers) -> None:
        self._node = node
        self._timers = timers
        self._retried: dict[Session, tuple[list[bytes], int]] = {}
        """Each call with the running time of its first failure."""

    def allows(self, session: Session, argv: list[bytes]) -> bool:
        """Record that an attempt, whose first call is `argv`, had no effect. Returns whether another may follow."""
        now_ms = self._node.running.now_ms()
        known, since_ms = self._retried.get(session, (None, 0))
        if known is argv:
            return now_ms - since_ms < wait_limit_ms(self._node.settings)
        if not self._retried:
            self._schedule_cleanup()
        self._retried[session] = argv, now_ms
        return True

    def _schedule_cleanup(self) -> None:
        self._timers.after(self._node.running, wait_limit_ms(self._node.settings), self._clean_up)

    def _clean_up(self) -> None:
        self._retried = {each: call for each, call in self._retried.items() if not (each.closed or each.is_done())}
        if self._retried:
            self._schedule_cleanup()
