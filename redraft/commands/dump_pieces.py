"""Encodes a paged value in Redis's format piece by piece, for an export. The bytes are those of `rdb.encode`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import cast

from redraft.commands.dump_contents import content_of, node_contents, owned_pending, stream_summary
from redraft.rdb import encode, field_ttls, stream
from redraft.rdb.contents import HashRow, StreamContent, has_expired
from redraft.rdb.formats import VALKEY_9, Feature, Format, features_of, reduced
from redraft.values.field_times import NO_DEADLINE
from redraft.values.paged.hash import PagedExpiringHash, PagedHash
from redraft.values.paged.list import PagedList
from redraft.values.paged.members import PagedMembers
from redraft.values.paged.set import PagedSet
from redraft.values.paged.sorted_set import PagedSortedSet
from redraft.values.paged.stream import PagedStream
from redraft.values.paged.string import PagedString
from redraft.values.pages.paged import Paged
from redraft.values.stream_groups import Group
from redraft.values.value import AnyValue


def features_in(value: AnyValue, now_ms: int) -> set[Feature]:
    """`features_of` a value's contents, without reading all of a paged one."""
    if isinstance(value, PagedStream):
        return features_of(stream_summary(value, now_ms))
    if isinstance(value, PagedExpiringHash):
        return {Feature.FIELD_TTLS} if value.ttls.count_due(now_ms) < value.ttl_count else set()
    return set() if isinstance(value, Paged) else features_of(content_of(value, now_ms))


def pieces_of(value: AnyValue, rdb_format: Format, now_ms: int) -> Iterator[bytes]:
    """The encoding of a value. The first piece begins with the type byte. There is none if all fields have expired."""
    if isinstance(value, PagedMembers) and not value.compact:
        return _members(value, rdb_format, now_ms)
    if isinstance(value, PagedString):
        return encode.string_pieces(len(value), value.pieces())
    if isinstance(value, PagedList):
        return encode.list_pieces(value)
    if isinstance(value, PagedStream):
        return _stream(value, rdb_format, now_ms)
    return iter(() if has_expired(content := content_of(value, now_ms)) else (encode.encode(content, rdb_format),))


def _members(value: PagedMembers, rdb_format: Format, now_ms: int) -> Iterator[bytes]:
    if isinstance(value, PagedSet):
        return encode.set_pieces(len(value), value.members)
    if isinstance(value, PagedSortedSet):
        return encode.sorted_set_pieces(len(value), value.walk(range(len(value)), backwards=True))
    if not isinstance(value, PagedExpiringHash):
        return encode.hash_pieces(len(value), zip(value.members, cast(PagedHash, value).values, strict=True))
    expired = value.ttls.count_due(now_ms)
    count = len(value) - expired
    rows: Iterable[HashRow] = zip(value.members, value.values, value.times, strict=True)
    rows = (row for row in rows if not NO_DEADLINE < row[2] <= now_ms)
    if not count:
        return iter(())
    if expired == value.ttl_count or Feature.FIELD_TTLS not in rdb_format.features:
        return encode.hash_pieces(count, (row[:2] for row in rows))
    if rdb_format == VALKEY_9:
        return encode.joined(field_ttls.valkey_pieces(count, rows))
    earliest_ms = value.deadline(*value.ttls.fields_between(expired, expired + 1))
    return encode.joined(field_ttls.redis_pieces(count, rows, cast(int, earliest_ms)))


def _stream(value: PagedStream, rdb_format: Format, now_ms: int) -> Iterator[bytes]:
    summary = cast(StreamContent, reduced(stream_summary(value, now_ms), rdb_format.features))
    entries = stream.Entries(len(value.nodes), node_contents(value), value.size, value.first_id)
    pending = {name: _pending_of(group) for name, group in value.groups.items()}
    return encode.stream_pieces(summary, entries, pending)


def _pending_of(group: Group) -> stream.OwnedPending:
    return stream.OwnedPending(len(group) - len(group.owned_by(None)), owned_pending(group), partial(_ids_of, group))


def _ids_of(group: Group, consumer: bytes) -> tuple[int, Iterable[int]]:
    return len(ids := group.owned_by(consumer)), ids
