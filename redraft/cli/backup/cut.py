"""Requests checkpoints of all shards at one instant (`features.standby.checkpoints.cuts`)."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from redraft.cli.backup.records import Checkpoint
from redraft.cli.common.client import Connector, NodeClient, pairs
from redraft.errors import EXIT_REFUSED, EXIT_UNREACHABLE, UserError
from redraft.node.sessions.sync_request import CUT_MISSED, MAX_CUT_ATTEMPTS

FLUSH_SECONDS = 600.0
"""A node may have to flush a large memtable before it replies."""
RETRY_SECONDS = 0.2
MAX_DIALS = 1000


class Replica(NamedTuple):
    """The node from which a shard is copied: its leader, or the node that makes the cut."""

    node: int
    address: str

    def connect(self, connector: Connector) -> NodeClient:
        """Connect to this very node. The shared port of `--processes` picks one at random, and may be the only port
        that is reachable, so this redials. Raises UserError."""
        for _ in range(MAX_DIALS):
            with ExitStack() as stack:
                client = stack.enter_context(connector(self.address))
                if pairs(client("REDRAFT", "STATUS"))["node-id"] == self.node:
                    stack.pop_all()
                    client.wait(FLUSH_SECONDS)
                    return client
        raise UserError(f"node {self.node} no longer answers at {self.address}", exit_code=EXIT_UNREACHABLE)


class PinnedCut(NamedTuple):
    """A cut whose checkpoints the nodes are holding."""

    token: str
    checkpoint: Checkpoint
    replicas: Mapping[int, Replica]

    def arguments(self, shard: int) -> tuple[str, ...]:
        """What follows the shard in REDRAFT IMAGE and REDRAFT EXPORT."""
        return self.token, str(self.checkpoint.indexes[shard])


def make_cut(node: NodeClient, *token: str) -> Checkpoint:
    """The log indexes of all shards at one instant. Raises UserError."""
    time_ms, indexes = node("REDRAFT", "CUT", *token)
    return Checkpoint(time_ms - 1, dict(indexes))  # the current millisecond is not over


@contextmanager
def pinned(connector: Connector, coordinator: Replica, replicas: Mapping[int, Replica]) -> Iterator[PinnedCut]:
    """Have `coordinator` make a cut, and keep the replicas' checkpoints until exit. Raises UserError."""
    token = secrets.token_hex(16)
    with ExitStack() as stack:
        for replica in sorted({*replicas.values()}):
            node = stack.enter_context(replica.connect(connector))
            node("REDRAFT", "RESERVE", token, *(str(shard) for shard, each in replicas.items() if each == replica))
        with coordinator.connect(connector) as node:
            checkpoint = make_cut(node, token)
        if new := checkpoint.indexes.keys() - replicas.keys():
            raise UserError(f"the new shard {min(new)} {CUT_MISSED}", exit_code=EXIT_REFUSED)
        yield PinnedCut(token, checkpoint, replicas)


def retrying[T](copy: Callable[[], T]) -> T:
    """Repeat a copy of all shards while a replica misses its cut. Raises UserError."""
    for attempt in range(MAX_CUT_ATTEMPTS - 1):
        try:
            return copy()
        except UserError as error:
            if CUT_MISSED not in str(error):
                raise
        time.sleep(attempt * RETRY_SECONDS)
    return copy()
