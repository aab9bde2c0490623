"""Encodes a paged value in Redis's format piece by piece, for an export. The bytes are those of `rdb.encode`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain
from typing import cast

from redraft.commands.dump_contents import content_of, node_contents, stream_header
from redraft.rdb import encode, field_ttls, stream
from redraft.rdb.contents import HashRow, has_expired
from redraft.rdb.formats import PLACEHOLDER_CONSUMER, VALKEY_9, Feature, Format, features_of
from redraft.values.btree.paged import Paged
from redraft.values.field_times import NO_DEADLINE
from redraft.values.paged.hash import PagedExpiringHash, PagedHash
from redraft.values.paged.list import PagedList
from redraft.values.paged.members import PagedMembers
from redraft.values.paged.set import PagedSet
from redraft.values.paged.sorted_set import PagedSortedSet
from redraft.values.paged.stream import PagedStream
from redraft.values.paged.string import PagedString
from redraft.values.stream_groups import Group
from redraft.values.stream_producers import Producers
from redraft.values.value import AnyValue


def features_in(value: AnyValue, now_ms: int) -> set[Feature]:
    """`features_of` a value's contents, without reading all of a paged one."""
    if isinstance(value, PagedStream):
        return _stream_features(value, now_ms)
    if isinstance(value, PagedExpiringHash):
        return {Feature.FIELD_TTLS} if value.ttls.count_due(now_ms) < value.ttl_count else set()
    return set() if isinstance(value, Paged) else features_of(content_of(value, now_ms))


def pieces_of(value: AnyValue, rdb_format: Format, now_ms: int, *, short_back_lengths: bool = False) -> Iterator[bytes]:
    """The encoding of a value. The first piece begins with the type byte. There is none if all fields have expired."""
    if isinstance(value, PagedMembers) and not value.compact:
        return _members(value, rdb_format, now_ms)
    if isinstance(value, PagedString):
        return encode.string_pieces(len(value), value.pieces())
    if isinstance(value, PagedList):
        return encode.list_pieces(value)
    if isinstance(value, PagedStream):
        return _stream(value, rdb_format, now_ms, short_back_lengths=short_back_lengths)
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


def _stream_features(value: PagedStream, now_ms: int) -> set[Feature]:
    groups = value.groups.values()
    uses = {
        Feature.ACTIVE_TIMES: any(map(_has_activity, groups)),
        Feature.IDEMPOTENCY: value.producers is not None and any(value.producers.unexpired(now_ms)),
        Feature.RELEASED_ENTRIES: any(group.owned_by(None) for group in groups),
    }
    return features_of(stream_header(value)) | {feature for feature, is_used in uses.items() if is_used}


def _has_activity(group: Group) -> bool:
    return any(times[name] != group.seen_ms[name] for times in (group.polled_ms, group.active_ms) for name in times)


def _stream(value: PagedStream, rdb_format: Format, now_ms: int, *, short_back_lengths: bool) -> Iterator[bytes]:
    features = _stream_features(value, now_ms) & rdb_format.features
    group_rows = _group_rows if Feature.RELEASED_ENTRIES in features else _reduced_group_rows
    producers = value.producers if value.producers and Feature.IDEMPOTENCY in features else Producers()
    rows = stream.Rows(
        len(value.nodes), node_contents(value), value.size, value.first_id,
        (group_rows(group) for _, group in sorted(value.groups.items())),
        producers.count_unexpired(now_ms)[0], producers.unexpired(now_ms),
    )  # fmt: skip
    return encode.stream_pieces(stream_header(value), rows, features, short_back_lengths=short_back_lengths)


def _group_rows(group: Group) -> stream.GroupRows:
    released = ((number, group.pending[number]) for number in group.nacked())
    owned = (each for each in group.pending.items() if each[1].consumer is not None)
    return stream.GroupRows(
        len(group), ((number, each.delivered_ms, each.deliveries) for number, each in chain(released, owned)),
        len(group.seen_ms), (_consumer_rows(group, name) for name in group.consumers()),
        len(group.owned_by(None)), group.nacked(),
    )  # fmt: skip


def _reduced_group_rows(group: Group) -> stream.GroupRows:
    """As in `formats.reduced`, the first consumer is a placeholder that owns the released entries."""
    rows, released, name = _group_rows(group), group.owned_by(None), PLACEHOLDER_CONSUMER
    if not released:
        return rows
    is_new = name not in group.seen_ms
    owner = stream.ConsumerRows(name, 0, (0, 0), 0, ()) if is_new else _consumer_rows(group, name)
    owner = owner._replace(pending_count=owner.pending_count + len(released), pending=merge(owner.pending, released))
    pending = ((number, each.delivered_ms, each.deliveries) for number, each in group.pending.items())
    consumers = chain([owner], (each for each in rows.consumers if each.name != name))
    return stream.GroupRows(len(group), pending, rows.consumer_count + is_new, consumers, 0, ())


def _consumer_rows(group: Group, name: bytes) -> stream.ConsumerRows:
    seen_ms, ids = group.seen_ms[name], group.owned_by(name)
    times = group.polled_ms.get(name, seen_ms), group.active_ms.get(name, seen_ms)
    return stream.ConsumerRows(name, seen_ms, times, len(ids), ids)
