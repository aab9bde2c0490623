"""Size limits of Redis's compact encodings and of stream nodes, and the deduplication settings of new streams.

The limits affect OBJECT ENCODING, DUMP, scans and approximate stream trimming, so they must be the same on every
replica. They are part of the keyspace's replicated state, and the leader logs changes based on its own settings. Code
that modifies a collection passes them in.
"""

from __future__ import annotations

import msgspec

from redraft.levels import REDIS_8, STREAM_NODES

DEFAULT_DURATION_S, MAX_DURATION_S = 100, 86_400
DEFAULT_SIZE, MAX_SIZE = 100, 10_000
"""How long a stream remembers idempotent ids, and how many per producer."""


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
    stream_idmp_duration: int = DEFAULT_DURATION_S
    stream_idmp_maxsize: int = DEFAULT_SIZE


FIRST_FIELDS = 5
"""The number of thresholds that exist at feature level 1."""
DEFAULT = Thresholds()


def fields_at(level: int) -> tuple[str, ...]:
    """The names of the thresholds that exist at a feature level. The others keep their defaults."""
    names = Thresholds.__struct_fields__
    if level >= REDIS_8:
        return names
    return names[: names.index("stream_idmp_duration") if level >= STREAM_NODES else FIRST_FIELDS]
