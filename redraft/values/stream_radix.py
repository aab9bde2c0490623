"""The size of the radix tree in which Redis would index a stream's nodes. Only XINFO STREAM reports it."""

from __future__ import annotations

from itertools import groupby

from redraft.values.stream import Stream
from redraft.values.stream_node import ID_BYTES

EXACT_NODES, SAMPLE_NODES = 128, 8


def radix_tree_nodes(stream: Stream) -> int:
    """Count the tree's nodes. Beyond `EXACT_NODES` stream nodes this extrapolates, to read only a few pages."""
    ids = [node.first for node in stream.nodes[: EXACT_NODES if len(stream.nodes) <= EXACT_NODES else SAMPLE_NODES]]
    return _subtree_nodes(ids, ID_BYTES) * len(stream.nodes) // len(ids) if ids else 1


def _subtree_nodes(ids: list[int], suffix_bytes: int) -> int:
    """Count for ascending ids that differ only in their last `suffix_bytes`: one node for any further bytes that they
    share, and then a leaf or a branch."""
    distinct_bytes = ((ids[0] ^ ids[-1]).bit_length() + 7) // 8
    count = 1 + (distinct_bytes < suffix_bytes)
    if distinct_bytes:
        rest = distinct_bytes - 1
        count += sum(_subtree_nodes([*child], rest) for _, child in groupby(ids, lambda each: each >> 8 * rest))
    return count
