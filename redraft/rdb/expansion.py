"""Estimates the decompressed size of a DUMP payload from its string headers."""

from __future__ import annotations

from contextlib import suppress

from redraft.rdb import extent, lzf, types
from redraft.rdb.errors import PayloadError

COMPRESSED = 0xC3
"""The first byte of a compressed string."""
PACKED_FACTOR = 4
"""Typical ratio of a decoded collection to its listpack, ziplist or intset."""

_STREAMS = (
    types.STREAM_LISTPACKS, types.STREAM_LISTPACKS_2, types.STREAM_LISTPACKS_3, types.STREAM_LISTPACKS_4,
    types.STREAM_LISTPACKS_5,
)  # fmt: skip
_PAIRS = (types.HASH, types.HASH_VALKEY, *_STREAMS)
_UNPACKED = (types.STRING, types.LIST, types.SET, types.ZSET, types.ZSET_2, types.HASH)


def expanded_bytes(payload: bytes) -> int:
    """Estimate the memory that decompression adds. A corrupt payload counts as far as it can be read."""
    if COMPRESSED not in payload:
        return 0
    kind, size = payload[0], 0
    with suppress(IndexError, PayloadError):
        if kind not in extent.MEMBERS and kind not in _STREAMS:
            size = _string_bytes(payload, 1)
        else:
            skip = extent.MEMBERS[types.HASH if kind in _STREAMS else kind]
            count, at = extent.length(payload, 1)
            for _ in range(count):
                size += _string_bytes(payload, extent.length(payload, at)[1] if kind == types.LIST_QUICKLIST_2 else at)
                if kind in _PAIRS:
                    size += _string_bytes(payload, extent.string(payload, at))
                at = skip(payload, at)
    return min(size, lzf.MAX_EXPANSION * len(payload)) * (1 if kind in _UNPACKED else PACKED_FACTOR)


def _string_bytes(payload: bytes, at: int) -> int:
    if payload[at] != COMPRESSED:
        return 0
    _, at = extent.length(payload, at + 1)
    return extent.length(payload, at)[0]
