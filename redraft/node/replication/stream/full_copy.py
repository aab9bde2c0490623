"""A copy of all shards at one position of the stream."""

from __future__ import annotations

from redraft.node.replication.register import Register
from redraft.node.replication.stream.messages import Chunks
from redraft.node.replication.stream.source import StreamSource
from redraft.node.services import NodeServices
from redraft.node.shards.context import ShardContext


class FullCopy:
    """One follower's copy."""

    async def read(self) -> Chunks:
        """Up to about 2 MB, in chunks of about 128 kB. Returns within about a second. Raises CommandError."""
        raise NotImplementedError

    def close(self) -> None:
        """Release its checkpoints."""


class FullCopies:
    """Makes copies at this node, and serves its replicas to those of others."""

    def __init__(self, node: NodeServices[ShardContext], register: Register, source: StreamSource) -> None:
        self._node, self._register, self._source = node, register, source

    def for_standby(self) -> FullCopy:
        """Begin a copy whose chunks are effects."""
        return FullCopy()
