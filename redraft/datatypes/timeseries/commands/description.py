"""The reply of TS.INFO."""

from __future__ import annotations

from itertools import chain

import msgspec

from redraft.commands.command import Reply
from redraft.datatypes.timeseries import chunks
from redraft.datatypes.timeseries.linking import Links
from redraft.datatypes.timeseries.series import Header, Series
from redraft.resp.reply import ByProtocol, Map, PairMap, Status


class ChunkDescription(msgspec.Struct, frozen=True, array_like=True):
    first_ms: int
    last_ms: int
    samples: int
    size_bytes: int


class Description(msgspec.Struct, frozen=True, array_like=True):
    """What TS.INFO reports beyond the header. The tail counts as a chunk."""

    samples: int
    first_ms: int
    memory_bytes: int
    chunk_count: int
    chunks: list[ChunkDescription] | None


def describe(series: Series, *, lists_chunks: bool) -> Description:
    """Describe a series. The count and the first timestamp are those of the retained samples."""
    from_ms = series.header.retained_from_ms()
    samples = series.sample_count() - (series.count_between(0, from_ms - 1) if from_ms else 0)
    first_ms = next((times[0] for times, _ in series.samples(from_ms)), 0)
    listed = None
    if lists_chunks:
        listed = [
            ChunkDescription(chunks.first_ms(chunk), chunks.last_ms(chunk), chunks.count_of(chunk), len(chunk))
            for chunk in chain.from_iterable(series.chunks.runs(0, len(series.chunks)))
        ]
        times = chunks.unpack_raw(series.header.tail)[0]
        listed.append(
            ChunkDescription(min(times, default=-1), max(times, default=-1), len(times), len(series.header.tail))
        )
    return Description(samples, first_ms, series.memory_bytes(), len(series.chunks) + 1, listed)


def _named(**fields: Reply) -> Map:
    return Map([(Status(name.encode()), value) for name, value in fields.items()])


def info_reply(key: bytes, header: Header, links: Links, description: Description) -> Reply:
    """The reply for a series with the links that count."""
    source, rules = links
    details = [
        (rule.destination, [rule.duration_ms, Status(rule.aggregator.word.upper()), rule.align_ms]) for rule in rules
    ]
    reply = _named(
        totalSamples=description.samples,
        memoryUsage=description.memory_bytes,
        firstTimestamp=description.first_ms,
        lastTimestamp=(header.last() or [0])[0],
        retentionTime=header.retention_ms,
        chunkCount=description.chunk_count,
        chunkSize=header.chunk_bytes,
        chunkType=Status(b"compressed" if header.is_compressed else b"uncompressed"),
        duplicatePolicy=Status(header.policy.name.lower().encode()),
        labels=PairMap(header.labels),
        sourceKey=source,
        rules=ByProtocol([[destination, *rest] for destination, rest in details], Map(details)),
        ignoreMaxTimeDiff=header.ignored_ms,
        ignoreMaxValDiff=header.ignored_difference,
    )
    if description.chunks is not None:
        reply += _named(keySelfName=key, Chunks=[*map(_chunk_reply, description.chunks)])
    return reply


def _chunk_reply(chunk: ChunkDescription) -> Map:
    return _named(
        startTimestamp=chunk.first_ms, endTimestamp=chunk.last_ms, samples=chunk.samples, size=chunk.size_bytes,
        bytesPerSample=chunk.size_bytes / chunk.samples if chunk.samples else 0.0,
    )  # fmt: skip
