"""Client ids that are unique in the cluster and identify the node that issued them.

The last twelve decimal digits are a serial number, and the digits before them derive from the node id. Ids stay below
2**53, because JavaScript and Lua hold them in doubles. That leaves room for `PREFIXES` nodes: two members share their
client ids only if their node ids differ by a multiple of that number.
"""

from __future__ import annotations

from collections.abc import Iterator

from redraft.ids import NodeId

ID_LIMIT = 1 << 53
SERIALS = 10**12
PREFIXES = ID_LIMIT // SERIALS


def client_ids(node: NodeId, skipped: int = 0) -> Iterator[int]:
    """Yield a node's client ids, omitting the first `skipped`. The serial number wraps around.

    >>> next(client_ids(NodeId(1))), next(client_ids(NodeId(3)))
    (1, 2000000000001)
    """
    base = _prefix(node) * SERIALS
    yield from range(base + skipped % SERIALS + 1, base + SERIALS)
    while True:
        yield from range(base + 1, base + SERIALS)


def is_issued_by(node: NodeId, client_id: int) -> bool:
    """Whether a client id is in a node's range."""
    return client_id // SERIALS == _prefix(node)


def _prefix(node: NodeId) -> int:
    return (node - 1) % PREFIXES
