"""Up to which size Redis would hold a collection in its compact form: what OBJECT ENCODING, DUMP and the scans go by;
and where it cuts a stream into nodes, which trims with `~` remove whole.

Theory. All this shows in replies and in DUMP, so it must be the same on every replica. Each keyspace has its
`Thresholds`, which are part of its state and change by the log alone (the leader's settings count). Code that changes a
collection hands them in.
"""

from __future__ import annotations

import msgspec
from msgspec import structs


class Thresholds(msgspec.Struct, frozen=True, array_like=True):
    """Redis 7.0's defaults; entries are counts of members, values are bytes of the longest one."""

    hash_max_listpack_entries: int = 512
    hash_max_listpack_value: int = 64
    set_max_intset_entries: int = 512
    zset_max_listpack_entries: int = 128
    zset_max_listpack_value: int = 64
    stream_node_max_entries: int = 100
    """0: any number."""
    stream_node_max_bytes: int = 4096
    """0: any size."""

    def without_stream_nodes(self) -> Thresholds:
        """These thresholds as feature level 2 knows them: with the default sizes of stream nodes."""
        return Thresholds(*structs.astuple(self)[:FIRST_FIELDS])


FIRST_FIELDS = 5
"""Thresholds that are known since feature level 1."""
DEFAULT = Thresholds()
