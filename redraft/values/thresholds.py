"""Size limits of Redis's compact encodings and of stream nodes.

The limits affect OBJECT ENCODING, DUMP, scans and approximate stream trimming, so they must be the same on every
replica. They are part of the keyspace's replicated state, and the leader logs changes based on its own settings. Code
that modifies a collection passes them in.
"""

from __future__ import annotations

import msgspec
from msgspec import structs


class Thresholds(msgspec.Struct, frozen=True, array_like=True):
    """Encoding limits with Redis 7.0's defaults. `*_entries` limits the member count, `*_value` a member's bytes."""

    hash_max_listpack_entries: int = 512
    hash_max_listpack_value: int = 64
    set_max_intset_entries: int = 512
    zset_max_listpack_entries: int = 128
    zset_max_listpack_value: int = 64
    stream_node_max_entries: int = 100
    """0 means unlimited."""
    stream_node_max_bytes: int = 4096
    """0 means unlimited."""

    def without_stream_nodes(self) -> Thresholds:
        """A copy with the default stream node limits, since feature level 2 does not support others."""
        return Thresholds(*structs.astuple(self)[:FIRST_FIELDS])


FIRST_FIELDS = 5
"""The number of thresholds that exist at feature level 1."""
DEFAULT = Thresholds()
