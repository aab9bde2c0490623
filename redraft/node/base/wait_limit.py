"""The bound on each wait inside a request that does not block.

The failure of a node, a disk or a link ends a wait sooner. The bound covers the rest: the client then gets
`-CLUSTERDOWN` if its command has not run, and `-UNKNOWN` if it may have. CLIENT PAUSE has its own timeout.
"""

from __future__ import annotations

from redraft.config.settings import Settings

FAILOVER_MS = 15_000
"""Enough to elect a leader after a stalled one, and to learn from it what the old one has executed."""


def wait_limit_ms(settings: Settings) -> int:
    """The longest wait, on the running clock or in Raft ticks."""
    return settings.node_stall_timeout + FAILOVER_MS
