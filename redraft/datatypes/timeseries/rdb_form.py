"""The module value `TSDB-TYPE`, in the versions 6 to 9 of its encoding. Redis 8.8 writes 9.

A value has its key, its settings, its last sample and its number of samples; then its source, labels and rules; then
its chunks, which are raw or compressed (`gorilla`). Version 7 dropped a flag from some aggregators' states, 8 added the
setting IGNORE, and 9 a flag for whether an open bucket has a value.

Redis leaves the source and the rules out of DUMP payloads. Here they are always written, and RESTORE keeps them if the
key is the same. An import depends on that.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from copy import copy
from dataclasses import dataclass
from itertools import chain, islice
from operator import lt

import msgspec
from msgspec.structs import replace

from redraft.commands.command import RefusedWriteError
from redraft.datatypes.timeseries import chunks, gorilla
from redraft.datatypes.timeseries.chunks import MAX_MS, RAW, canonical
from redraft.datatypes.timeseries.rdb_rules import read_rule, rule_items
from redraft.datatypes.timeseries.series import MAX_CHUNK_BYTES, Header, Policy, Series
from redraft.rdb import module_items as items
from redraft.rdb import module_values, payload
from redraft.rdb.contents import ModuleContent
from redraft.rdb.errors import PayloadError
from redraft.rdb.module_items import ItemReader
from redraft.rdb.module_values import PREFIX_BYTES, ModuleType
from redraft.rdb.part_size import PART_BYTES
from redraft.rdb.reader import Reader

TYPE_NAME = Series.type_name.decode()
VERSION = 9
IGNORE_VERSION = 8
LOAD = b"LOAD-SERIES"
"""The subcommand of REDRAFT by which an import appends raw samples."""
BAD_DATA = "ERR Bad data format"
EXPORTED_CHUNKS = 8
"""A compressed chunk for Redis is made of this many of ours."""
MAX_CHUNK_SAMPLES = 4 * MAX_CHUNK_BYTES * 2
"""The samples of two bits each in a chunk of twice the largest size, to which insertions may extend one."""
CHECKED_SAMPLES = 16_384
"""A payload with at most this many samples is decoded, and so validated, before it is logged."""
CHUNK_OVERHEAD_BYTES = 80
"""The memory of a stored chunk, apart from its samples."""
_UNCOMPRESSED = 1
_COMPRESSED = 2
_INVALID = "a time series is invalid"


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class SeriesContent(ModuleContent):
    """A valid series that is in no database."""

    series: Series

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SeriesContent) and self.canonical() == other.canonical()

    def __hash__(self) -> int:
        return hash(repr(self.canonical()))

    def __repr__(self) -> str:
        return f"SeriesContent({self.series.header!r}, {list(self.series.chunks)!r})"

    def canonical(self) -> object:
        """The settings, labels and retained samples. A DUMP from Redis has no rules to compare."""
        header = self.series.header
        settings = replace(header, key=b"", source=None, rules=(), chunked_samples=0, tail=b"", deferred=b"")
        return settings, b"".join(_raw_runs(self.series, header.retained_from_ms()))

    def encode(self) -> bytes:
        series = self.series
        header = series.header
        last_ms, last_value = header.last() or (0, 0.0)
        encoded_chunks = list(_compressed_chunks(series) if header.is_compressed else _raw_chunks(series))
        return b"".join([
            module_values.prefix(TYPE_NAME, VERSION), items.string(header.key),
            *map(items.unsigned, (header.retention_ms, header.chunk_bytes)),
            items.unsigned(_COMPRESSED if header.is_compressed else _UNCOMPRESSED),
            items.unsigned(last_ms), items.double(last_value),
            *map(items.unsigned, (series.sample_count(), header.policy, header.source is not None)),
            b"" if header.source is None else items.string(header.source),
            items.unsigned(header.ignored_ms), items.double(header.ignored_difference),
            items.unsigned(len(header.labels)), *map(items.string, chain.from_iterable(header.labels)),
            items.unsigned(len(header.rules)), *map(rule_items, map(header.current, header.rules)),
            items.unsigned(len(encoded_chunks)), *encoded_chunks, items.END,
        ])  # fmt: skip

    def display(self) -> bytes:
        header = self.series.header
        labels = {name.decode(errors="replace"): value.decode(errors="replace") for name, value in header.labels}
        runs = self.series.samples(header.retained_from_ms())
        samples = [(time_ms, repr(value)) for run in runs for time_ms, value in zip(*run, strict=True)]
        return msgspec.json.encode({"labels": labels, "samples": samples})

    def split(self) -> Iterator[ModuleContent]:
        yield SeriesContent(Series(replace(self.series.header, chunked_samples=0, tail=b"")))
        runs = _raw_runs(self.series, 0)
        while raw := b"".join(islice(runs, PART_BYTES // (RAW.size * chunks.MAX_SAMPLES))):
            yield _RawPart(raw)

    def write_commands(self, key: bytes) -> Iterator[tuple[bytes, ...]]:
        yield b"RESTORE", key, b"0", payload.seal(self.encode()), b"REPLACE"


@dataclass(frozen=True, slots=True)
class _RawPart(ModuleContent):
    """Further samples of a series that is imported in parts."""

    raw: bytes

    def canonical(self) -> object:
        return self.raw

    def encode(self) -> bytes:
        return self._alone().encode()

    def display(self) -> bytes:
        return self._alone().display()

    def _alone(self) -> SeriesContent:
        series = Series(Header())
        series.append(self.raw)
        return SeriesContent(series)

    def write_commands(self, key: bytes) -> Iterator[tuple[bytes, ...]]:
        yield b"REDRAFT", LOAD, key, self.raw


def load_for_redis(argv: list[bytes]) -> list[list[bytes]]:
    """Convert a call of `LOAD` for a Redis replica, which accepts no infinite value."""
    samples = [(b"%d" % time_ms, b"%r" % value) for time_ms, value in RAW.iter_unpack(argv[3]) if not math.isinf(value)]
    return [[b"TS.MADD", *[word for sample in samples for word in (argv[2], *sample)]]] if samples else []


def content_of(series: Series) -> SeriesContent:
    """The content of a series. It shares the series's chunks."""
    return SeriesContent(series.copy())


def value_of(content: SeriesContent) -> Series:
    """Build a series."""
    return Series(copy(content.series.header), [content.series.chunks.share()])


def restored_bytes(body: bytes, _size: int) -> int:
    """The memory of an encoded series, which may be sixty times its size. For a large one, this is an upper bound from
    the counts of its chunks. Raises RefusedWriteError if it is found to be invalid."""
    try:
        version = _version_of(body)
        source = ItemReader(Reader(body[PREFIX_BYTES:]))
        empty = Series(header := _read_header(source, version))
        samples = sum([
            _compressed_chunk(source).samples if header.is_compressed else len(_raw_chunk(source)) // RAW.size
            for _ in range(source.unsigned())
        ])  # fmt: skip
        source.end()
        if samples <= CHECKED_SAMPLES:
            return _read(Reader(body[PREFIX_BYTES:]), version).series.memory_bytes()
        return empty.memory_bytes() + RAW.size * samples + CHUNK_OVERHEAD_BYTES * (samples // empty.chunk_samples() + 1)
    except PayloadError:
        raise RefusedWriteError(BAD_DATA) from None


def _version_of(body: bytes) -> int:
    return next(version for version in RDB_TYPE.versions if body.startswith(module_values.prefix(TYPE_NAME, version)))


# Encoding.


def _raw_runs(series: Series, from_ms: int) -> Iterator[bytes]:
    return (chunks.pack_raw(*run) for run in series.samples(from_ms))


def _raw_chunks(series: Series) -> Iterator[bytes]:
    for raw in _raw_runs(series, 0) if series.header.tail else [b""]:
        data = raw or bytes(series.header.chunk_bytes)
        numbers = RAW.unpack_from(data)[0], len(raw) // RAW.size, len(data)
        yield b"".join([*map(items.unsigned, numbers), items.string(data)])


def _compressed_chunks(series: Series) -> Iterator[bytes]:
    from redraft.datatypes.timeseries import columns

    def encoded(chunk: gorilla.Chunk) -> bytes:
        return b"".join([*map(items.unsigned, chunk[:-1]), items.string(chunk.data)])

    header = series.header
    if not header.tail:
        yield encoded(gorilla.EMPTY._replace(size_bytes=header.chunk_bytes, data=bytes(header.chunk_bytes)))
        return
    stored = chain.from_iterable(series.chunks.runs(0, len(series.chunks)))
    while some := list(islice(stored, EXPORTED_CHUNKS)):
        yield encoded(gorilla.encode(columns.of_chunks(some)))
    yield encoded(gorilla.encode(columns.of_raw(header.tail)))


# Decoding.


def _read(reader: Reader, version: int) -> SeriesContent:
    """Decode and validate a value after its type id. Raises PayloadError."""
    source = ItemReader(reader)
    header = _read_header(source, version)
    series = Series(replace(header, retention_ms=0))
    previous_ms = -1
    for _ in range(source.unsigned()):
        times, values = (
            gorilla.decode(_compressed_chunk(source)) if header.is_compressed else chunks.unpack_raw(_raw_chunk(source))
        )
        if not all(map(lt, [previous_ms, *times], times)):
            raise PayloadError("the timestamps of a time series do not ascend")
        if times:
            previous_ms = times[-1]
            series.append(chunks.pack_raw(times, [*map(canonical, values)] if any(map(math.isnan, values)) else values))
    source.end()
    series.header.retention_ms = header.retention_ms
    return SeriesContent(series)


def _read_header(source: ItemReader, version: int) -> Header:
    header = Header(source.string(), source.unsigned(), source.unsigned(), not source.unsigned() & _UNCOMPRESSED)
    source.unsigned(), source.double(), source.unsigned()  # the last sample and the count follow from the chunks
    policy = source.unsigned() or Policy.BLOCK  # 0 stands for the server's default
    header.source = source.string() if source.unsigned() else None
    if version >= IGNORE_VERSION:
        header.ignored_ms = source.unsigned()
        header.ignored_difference = source.double()
    header.labels = tuple((source.string(), source.string()) for _ in range(source.unsigned()))
    header.rules = tuple(read_rule(source, version) for _ in range(source.unsigned()))
    destinations = {rule.destination for rule in header.rules}
    if (
        max(header.retention_ms, header.ignored_ms) > MAX_MS
        or not RAW.size <= header.chunk_bytes <= MAX_CHUNK_BYTES
        or policy > max(Policy)
        or not header.ignored_difference >= 0
        or len(destinations - {header.key}) < len(header.rules)
    ):
        raise PayloadError(_INVALID)
    header.policy = Policy(policy)
    return header


def _raw_chunk(source: ItemReader) -> bytes:
    _, count, _, data = source.unsigned(), source.unsigned(), source.unsigned(), source.string()
    if count * RAW.size > len(data):
        raise PayloadError(_INVALID)
    return data[: count * RAW.size]


def _compressed_chunk(source: ItemReader) -> gorilla.Chunk:
    numbers = [source.unsigned() for _ in gorilla.Chunk._fields[:-1]]
    chunk = gorilla.Chunk._make([*numbers, source.string()])
    if chunk.samples > min(MAX_CHUNK_SAMPLES, 4 * len(chunk.data) + 1):
        raise PayloadError(_INVALID)
    return chunk


RDB_TYPE = ModuleType(TYPE_NAME, (6, 7, 8, VERSION), _read)
