"""The RDB formats that redraft writes, and what each can hold beyond the data of Redis 7.0."""

from __future__ import annotations

from collections.abc import Set
from dataclasses import replace
from enum import StrEnum
from typing import NamedTuple

from redraft.rdb.contents import Content, HashContent, StreamContent, StreamGroup, StreamPending, StreamProducers

PLACEHOLDER_CONSUMER = b"nobody"
"""Owns released entries in formats that require an owner, so that XAUTOCLAIM still finds them."""


class Feature(StrEnum):
    """A kind of data that Redis 7.0 lacks."""

    ACTIVE_TIMES = "active-times"
    FIELD_TTLS = "field-ttls"
    IDEMPOTENCY = "idempotency"
    RELEASED_ENTRIES = "released-entries"


class Format(NamedTuple):
    """An RDB version, named after the first release that loads it."""

    name: str
    release: str
    """The server version that a file states."""
    version: int
    features: frozenset[Feature]

    @property
    def title(self) -> str:
        """The release's name in prose."""
        return self.name.replace("-", " ").capitalize()

    @property
    def needs_short_back_lengths(self) -> bool:
        """Whether the release misreads the usual back-length of some listpack elements (`listpack`)."""
        return self == REDIS_8_8


REDIS_7_0 = Format("redis-7.0", "7.0.15", 10, frozenset())
REDIS_7_2 = Format("redis-7.2", "7.2.0", 11, frozenset({Feature.ACTIVE_TIMES}))
REDIS_7_4 = Format("redis-7.4", "7.4.0", 12, REDIS_7_2.features | {Feature.FIELD_TTLS})
REDIS_8_6 = Format("redis-8.6", "8.6.0", 13, REDIS_7_4.features | {Feature.IDEMPOTENCY})
REDIS_8_8 = Format("redis-8.8", "8.8.0", 14, frozenset(Feature))
VALKEY_9 = Format("valkey-9", "9.0.0", 80, REDIS_7_4.features)
FORMATS = {each.name: each for each in (REDIS_7_0, REDIS_7_2, REDIS_7_4, REDIS_8_6, REDIS_8_8, VALKEY_9)}


def features_of(content: Content) -> set[Feature]:
    """The features that a value uses."""
    if isinstance(content, StreamContent):
        uses = {
            Feature.ACTIVE_TIMES: any(group.activity for group in content.groups),
            Feature.IDEMPOTENCY: content.producers != StreamProducers(),
            Feature.RELEASED_ENTRIES: any(group.released for group in content.groups),
        }
        return {feature for feature, is_used in uses.items() if is_used}
    return {Feature.FIELD_TTLS} if isinstance(content, HashContent) and content.deadlines else set()


def oldest_format(features: Set[Feature]) -> Format:
    """The oldest Redis format that holds the features. Active times do not count: the commands of Redis 7.0 produce
    them too, and their data must remain loadable there."""
    if not features:
        return REDIS_7_0
    return next(each for each in FORMATS.values() if features - {Feature.ACTIVE_TIMES} <= each.features)


def reduced(content: Content, features: Set[str]) -> Content:
    """A value with only the given features."""
    if isinstance(content, HashContent) and content.deadlines and Feature.FIELD_TTLS not in features:
        return replace(content, deadlines=[])
    if isinstance(content, StreamContent):
        producers = content.producers if Feature.IDEMPOTENCY in features else StreamProducers()
        return replace(content, groups=[_reduced_group(each, features) for each in content.groups], producers=producers)
    return content


def _reduced_group(group: StreamGroup, features: Set[str]) -> StreamGroup:
    if group.released and Feature.RELEASED_ENTRIES not in features:
        adopted = [StreamPending(number, PLACEHOLDER_CONSUMER, 0, count) for number, count in group.released.items()]
        pending = sorted(group.pending + adopted, key=lambda each: each.number)
        group = replace(group, seen_ms={PLACEHOLDER_CONSUMER: 0} | group.seen_ms, pending=pending, released={})
    return group if Feature.ACTIVE_TIMES in features else replace(group, activity={})
