"""Estimates the decompressed size of a DUMP payload from its string headers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from redraft.rdb import extent, hash_templates, lzf, module_items, module_values, types
from redraft.rdb.errors import PayloadError
from redraft.rdb.payload import FOOTER_BYTES
from redraft.rdb.skipping import without_key_metadata
from redraft.rdb.stream import TIME_BYTES

COMPRESSED = 0xC3
"""The first byte of a compressed string."""
PACKED_FACTOR = 4
"""Typical ratio of a decoded collection to its listpack, ziplist or intset."""

_STREAMS = types.STREAM_VERSIONS
_NUMBERED = (types.LIST_QUICKLIST_2, types.HASH_WITH_TTLS)
"""A number precedes each member of these types."""
_HASH_TABLES = (types.HASH, types.HASH_VALKEY, types.HASH_WITH_TTLS)
_PAIRS = (*_HASH_TABLES, *_STREAMS)
_UNPACKED = (types.STRING, types.LIST, types.SET, types.ZSET, types.ZSET_2, *_HASH_TABLES)


def expanded_bytes(payload: bytes) -> int:
    """Estimate the memory that decompression adds. A corrupt payload counts as far as it can be read."""
    if COMPRESSED not in payload:
        return 0
    kind, size = payload[0], 0
    with suppress(IndexError, PayloadError):
        payload = without_key_metadata(payload)
        kind = payload[0]
        at = 1 + TIME_BYTES * (kind in (types.HASH_WITH_TTLS, types.HASH_LISTPACK_WITH_TTLS))
        if module_values.maybe_type_of(payload):
            size = module_items.total_over_strings(payload, module_values.PREFIX_BYTES, expanded_string_bytes)
            return min(size, lzf.MAX_EXPANSION * len(payload))
        if kind in hash_templates.SELF_CONTAINED:
            size = sum(_template_strings(payload))
        elif kind not in extent.MEMBERS and kind not in _STREAMS:
            size = expanded_string_bytes(payload, at)
        else:
            skip = extent.MEMBERS[types.HASH if kind in _STREAMS else kind]
            count, at = extent.length(payload, at)
            for _ in range(count):
                first = extent.length(payload, at)[1] if kind in _NUMBERED else at
                size += expanded_string_bytes(payload, first)
                if kind in _PAIRS:
                    size += expanded_string_bytes(payload, extent.string(payload, first))
                at = skip(payload, at)
    return min(size, lzf.MAX_EXPANSION * len(payload)) * (1 if kind in _UNPACKED else PACKED_FACTOR)


def _template_strings(payload: bytes) -> Iterator[int]:
    """The decompressed size of each string in a hash that comes with its template."""
    with suppress(IndexError, PayloadError):
        form, at = extent.length(payload, 1)
        if form == hash_templates.FIELDS_COUNTED:
            _, at = extent.length(payload, at)
        while at < len(payload) - FOOTER_BYTES:
            yield expanded_string_bytes(payload, at)
            at = extent.string(payload, at)


def expanded_string_bytes(payload: bytes, at: int) -> int:
    """The decompressed size of the string at a position; 0 if it is not compressed."""
    if payload[at] != COMPRESSED:
        return 0
    _, at = extent.length(payload, at + 1)
    return extent.length(payload, at)[0]
