"""The value type: samples in the order of their timestamps, with the settings, labels and rules of their series.

The newest samples are raw in the header, so that an append touches no page. Older ones are in a sorted sequence of
chunks (`chunks`).

Samples beyond the retention period are hidden at once, and deleted by whole chunks whenever a new chunk is made.

Invariants (`check`): timestamps ascend through the chunks and then the tail; the tail is empty only if the series is;
only a series with rules has deferred samples.
"""

from __future__ import annotations

import enum
import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain, pairwise

import msgspec

from redraft.datatypes.timeseries import chunks
from redraft.datatypes.timeseries.chunks import MAX_MS, MAX_SAMPLES, RAW, Sample, Samples
from redraft.datatypes.timeseries.rules import Rule
from redraft.values.composite import Composite, Items
from redraft.values.linked import Linked

Labels = tuple[tuple[bytes, bytes], ...]
"""Names and values, in the order in which they were given. A name may repeat."""

DEFAULT_CHUNK_BYTES = 4096
MIN_CHUNK_BYTES = 48
MAX_CHUNK_BYTES = 1 << 20
COMPRESSED_SAMPLE_BYTES = 4
"""The size that a compressed sample is assumed to have, for CHUNK_SIZE."""
LABEL_BYTES = 250
"""About the memory of a label besides its text, with its entry in the index."""
RULE_BYTES = 700


class Policy(enum.IntEnum):
    """What a sample does to an earlier one with its timestamp. The numbers are those of RDB files."""

    BLOCK = 1
    LAST = 2
    FIRST = 3
    MIN = 4
    MAX = 5
    SUM = 6


class Header(msgspec.Struct, array_like=True, gc=False):
    """All of a series but its chunks."""

    key: bytes = b""
    """The key under which it is stored. RDB files repeat it inside the value."""
    retention_ms: int = 0
    chunk_bytes: int = DEFAULT_CHUNK_BYTES
    is_compressed: bool = True
    policy: Policy = Policy.BLOCK
    ignored_ms: int = 0
    ignored_difference: float = 0.0
    labels: Labels = ()
    source: bytes | None = None
    rules: tuple[Rule, ...] = ()
    chunked_samples: int = 0
    tail: bytes = b""
    """The raw samples after the last chunk."""
    deferred: bytes = b""
    """Raw samples that belong to the open bucket of every rule, and that the summaries in `rules` do not include yet.
    Whoever reads a summary or changes `rules` must allow for them, by `current` or `update_rules`."""

    def last(self) -> Sample | None:
        """The sample with the highest timestamp."""
        return RAW.unpack(self.tail[-RAW.size :]) if self.tail else None

    def retained_from_ms(self) -> int:
        """The lowest timestamp within the retention period."""
        last = self.last()
        return max(0, last[0] - self.retention_ms) if last and self.retention_ms else 0

    def rule_for(self, destination: bytes) -> Rule | None:
        """The rule with a destination."""
        return next((rule for rule in self.rules if rule.destination == destination), None)

    def current(self, rule: Rule) -> Rule:
        """One of `rules` with the deferred samples in its summary."""
        return rule.appended(*chunks.unpack_raw(self.deferred)) if self.deferred else rule

    def update_rules(self) -> None:
        """Add the deferred samples to the summaries."""
        if self.deferred:
            self.rules = tuple(map(self.current, self.rules))
            self.deferred = b""


class Series(Composite[Header], Linked):
    """A time series. Its methods ignore rules, the duplicate policy and the retention period unless they say otherwise.
    Ranges include both ends."""

    __slots__ = ()

    type_name = b"TSDB-TYPE"
    tag = 16
    header_class = Header
    is_sorted = (True,)

    @property
    def chunks(self) -> Items:
        return self.sequences[0]

    def header_bytes(self) -> int:
        header = self.header
        size = len(header.key) + len(header.tail) + LABEL_BYTES * len(header.labels) + RULE_BYTES * len(header.rules)
        return size + len(header.deferred) + sum(map(len, chain.from_iterable(header.labels)))

    def has_links(self) -> bool:
        return bool(self.header.rules) or self.header.source is not None

    def place_at(self, key: bytes, *, may_keep_links: bool = False) -> None:
        header = self.header
        if not (may_keep_links and header.key == key):
            header.source = None
            header.rules = ()
            header.deferred = b""
        header.key = key

    # Reading.

    def positions(self, from_ms: int, to_ms: int) -> range:
        """The positions of the chunks that may have samples in a range."""
        if from_ms > to_ms or not self.header.chunked_samples or from_ms >= RAW.unpack_from(self.header.tail)[0]:
            return range(0)
        rank = self.chunks.rank
        return range(max(0, rank(chunks.key_of(from_ms + 1)) - 1), rank(chunks.key_of(to_ms + 1)))

    def samples(self, from_ms: int = 0, to_ms: int = MAX_MS, *, backwards: bool = False) -> Iterator[Samples]:
        """Yield the samples of a range in ascending runs, none of which is empty."""
        if from_ms > to_ms:
            return
        positions = self.positions(from_ms, to_ms)
        runs = self.chunks.runs(positions.start, positions.stop, backwards=backwards)
        older = map(chunks.unpack, chain.from_iterable(map(reversed, runs) if backwards else runs))
        newest = map(chunks.unpack_raw, [self.header.tail])
        for times, values in chain(newest, older) if backwards else chain(older, newest):
            part = slice(bisect_left(times, from_ms), bisect_right(times, to_ms))
            if part.start < part.stop:
                yield times[part], values[part]

    def maybe_value(self, time_ms: int) -> float | None:
        """The value at a timestamp."""
        if (last := self.header.last()) is not None and last[0] == time_ms:
            return last[1]
        return next((values[0] for _, values in self.samples(time_ms, time_ms)), None)

    def number_before(self, time_ms: int) -> Sample | None:
        """The last sample before a timestamp that is retained and not NaN."""
        runs = self.samples(self.header.retained_from_ms(), time_ms - 1, backwards=True)
        return _first_number(zip(times[::-1], values[::-1], strict=True) for times, values in runs)

    def number_after(self, time_ms: int) -> Sample | None:
        """The first sample after a timestamp that is retained and not NaN."""
        runs = self.samples(max(self.header.retained_from_ms(), time_ms + 1))
        return _first_number(zip(*run, strict=True) for run in runs)

    def count_between(self, from_ms: int, to_ms: int) -> int:
        """The number of samples in a range. Only the chunks at its ends are decoded."""
        positions = self.positions(from_ms, to_ms)
        count = _count_between(chunks.unpack_raw(self.header.tail)[0], from_ms, to_ms)
        for chunk in chain.from_iterable(self.chunks.runs(positions.start, positions.stop)):
            is_inside = from_ms <= chunks.first_ms(chunk) and chunks.last_ms(chunk) <= to_ms
            count += chunks.count_of(chunk) if is_inside else _count_between(chunks.unpack(chunk)[0], from_ms, to_ms)
        return count

    def sample_count(self) -> int:
        """The number of stored samples."""
        return self.header.chunked_samples + len(self.header.tail) // RAW.size

    # Writing.

    def chunk_samples(self) -> int:
        """The number of samples in a new chunk."""
        header = self.header
        return min(MAX_SAMPLES, header.chunk_bytes // (COMPRESSED_SAMPLE_BYTES if header.is_compressed else RAW.size))

    def append(self, raw: bytes) -> None:
        """Add raw samples that follow all others. Chunks beyond the retention period may be deleted."""
        header = self.header
        header.tail += raw
        size = len(header.tail)
        if size > MIN_CHUNK_BYTES and size > (full := RAW.size * self.chunk_samples()):
            end = (size - 1) // full * full
            pieces = [chunks.unpack_raw(header.tail[start : start + full]) for start in range(0, end, full)]
            self.chunks.extend([chunks.pack(*piece, compresses=header.is_compressed) for piece in pieces])
            header.chunked_samples += end // RAW.size
            header.tail = header.tail[end:]
            if header.retention_ms:
                self._trim()

    def _trim(self) -> None:
        from_ms = self.header.retained_from_ms()
        end = self.chunks.rank(chunks.key_of(from_ms))
        if end and chunks.last_ms(self.chunks[end - 1]) >= from_ms:
            end -= 1
        self._drop_chunks(0, end)

    def _drop_chunks(self, start: int, stop: int) -> None:
        if start < stop:
            self.header.chunked_samples -= sum(map(chunks.count_of, chain.from_iterable(self.chunks.runs(start, stop))))
            self.chunks.delete(start, stop)

    def put(self, time_ms: int, value: float) -> None:
        """Add a sample, or replace the one with its timestamp."""
        header = self.header
        last = header.last()
        if last is None or time_ms >= last[0]:
            if last is not None and time_ms == last[0]:
                header.tail = header.tail[: -RAW.size]
            self.append(RAW.pack(time_ms, value))
            return
        positions = self.positions(time_ms, MAX_MS)
        times, values = chunks.unpack(self.chunks[positions.start]) if positions else chunks.unpack_raw(header.tail)
        place = slice(bisect_left(times, time_ms), bisect_right(times, time_ms))
        times[place] = [time_ms]
        values[place] = [value]
        if positions:
            self._replace_chunk(positions.start, times, values)
        else:
            header.tail = b""
            self.append(chunks.pack_raw(times, values))

    def _replace_chunk(self, position: int, times: list[int], values: list[float]) -> None:
        """Replace a chunk by samples that fit between its neighbors: by no chunk, by one, or by two halves."""
        old = self.chunks[position]
        size = len(times) if len(times) <= MAX_SAMPLES else (len(times) + 1) // 2
        new = [
            chunks.pack(times[start : start + size], values[start : start + size], compresses=self.header.is_compressed)
            for start in range(0, len(times), size or 1)
        ]
        if new and chunks.first_ms(old) == times[0]:
            self.chunks[position] = new.pop(0)
        else:
            self.chunks.delete(position, position + 1)
        for chunk in new:
            self.chunks.add(chunk)
        self.header.chunked_samples += len(times) - chunks.count_of(old)

    def delete(self, from_ms: int, to_ms: int) -> int:
        """Delete the samples of a range, and return their number."""
        header = self.header
        before = self.sample_count()
        if positions := self.positions(from_ms, to_ms):
            self._delete_in_chunk(positions[-1], from_ms, to_ms)
            if len(positions) > 1:
                self._drop_chunks(positions.start + 1, positions[-1])
                self._delete_in_chunk(positions.start, from_ms, to_ms)
        header.tail = chunks.pack_raw(*_without(chunks.unpack_raw(header.tail), from_ms, to_ms))
        if not header.tail and (count := len(self.chunks)):
            header.tail = chunks.pack_raw(*chunks.unpack(self.chunks[count - 1]))
            self._drop_chunks(count - 1, count)
        return before - self.sample_count()

    def _delete_in_chunk(self, position: int, from_ms: int, to_ms: int) -> None:
        self._replace_chunk(position, *_without(chunks.unpack(self.chunks[position]), from_ms, to_ms))

    def check(self) -> None:
        """Assert the invariants. A migrating value may lack its last chunks."""
        super().check()
        runs = [*map(chunks.unpack, self.chunks), chunks.unpack_raw(self.header.tail)]
        assert all(before < after for before, after in pairwise(chain.from_iterable(times for times, _ in runs)))
        assert sum(map(chunks.count_of, self.chunks)) <= self.header.chunked_samples
        assert self.header.tail or not self.header.chunked_samples
        assert self.header.rules or not self.header.deferred


def _first_number(runs: Iterator[Iterator[Sample]]) -> Sample | None:
    return next((sample for sample in chain.from_iterable(runs) if not math.isnan(sample[1])), None)


def _count_between(times: list[int], from_ms: int, to_ms: int) -> int:
    return max(0, bisect_right(times, to_ms) - bisect_left(times, from_ms))


def _without(samples: Samples, from_ms: int, to_ms: int) -> Samples:
    times, values = samples
    part = slice(bisect_left(times, from_ms), bisect_right(times, to_ms))
    del times[part], values[part]
    return times, values
