"""The expiry index: the keys that have a deadline, ordered by (deadline, key), in about 9 bytes per key.

The order is partitioned into buckets, each an unsorted list of keys. Their deadlines are in `keyspace.deadlines`.
Adding a key appends it to a bucket. Removing it only decrements the bucket's count, and the stale entries are purged
once they outnumber the live ones. A query sorts the bucket it needs, which is then kept sorted until it is split.

Deadlines usually arrive in ascending order, so a full bucket is followed by a new one without sorting. A boundary may
fall between keys of one deadline, so no operation sorts much more than `MAX_BUCKET_KEYS` keys.

Invariants (`check`): each key is listed in the bucket for its (deadline, key); counts are exact; a sorted bucket has no
stale entries; a bucket is empty only if the index is.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import compress, islice, pairwise, repeat
from random import Random

from redraft.keyspace.segments import DEADLINE_SEGMENTS, LOADED_KEYS
from redraft.values.sizes import NUMBER_BYTES, SLOT_BYTES

NEVER_MS = 1 << 64
"""Later than any deadline."""
Position = tuple[int, bytes]
"""A deadline and a key."""
START: Position = -NEVER_MS, b""
BUCKET_KEYS = 512
"""Once a bucket has this many entries, a later deadline starts a new one."""
MAX_BUCKET_KEYS = 2048
"""A bucket with this many entries is split, in about 2 ms."""
MERGED_KEYS = 64
"""Neighboring buckets are merged if they have at most this many keys together."""
SPARE_ENTRIES = 8
"""The number of stale entries that a bucket always tolerates."""
SAMPLED_BUCKETS = 32
OVERSAMPLING = 8
"""The number of keys sampled per bucket to choose the boundaries of a loaded index."""


class _Bucket:
    __slots__ = ("count", "integers", "keys", "latest_ms", "times")

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.times: list[int] | None = None
        """The deadline of each key if the bucket is sorted, otherwise None."""
        self.count = 0
        """The number of live keys."""
        self.latest_ms = -NEVER_MS
        """An upper bound of the deadlines. Keys that are added with this deadline share the object."""
        self.integers = 0
        """The estimated number of `int` objects among the deadlines."""


class ExpiryIndex:
    """The keys of one database in order of expiry. Any change invalidates its iterators."""

    __slots__ = (
        "_buckets", "_deadlines", "_integers", "_start_keys", "_starts", "companion", "floor_ms", "spilled_floor_ms",
    )  # fmt: skip

    def __init__(self, deadlines: Sequence[Mapping[bytes, int]]) -> None:
        """`deadlines` has the current deadline of each key, by segment."""
        self._deadlines = deadlines
        self._buckets = [_Bucket()]
        self._starts, self._start_keys = [-NEVER_MS, NEVER_MS], [b"", b""]
        """The lowest (deadline, key) of each bucket, followed by the end of the last one."""
        self._integers = 0
        self.floor_ms = NEVER_MS
        """A lower bound of all deadlines, including those of `companion` and of spilled keys."""
        self.spilled_floor_ms = NEVER_MS
        """A lower bound of the deadlines of spilled keys, which the index does not have."""
        self.companion: ExpiryIndex | None = None

    def __bool__(self) -> bool:
        return self._buckets[0].count > 0

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        for number, bucket in enumerate(self._buckets):
            yield from zip(self._sort(number), bucket.keys, strict=True)

    # Updates. During `add` and `remove`, the key must have no deadline or `NEVER_MS`.

    def add(self, key: bytes, deadline_ms: int) -> int:
        """Add a key. Returns the deadline to store, as a shared object if possible."""
        bucket = self._buckets[-1 if deadline_ms > self._starts[-2] else self._find(deadline_ms, key)]
        keys = bucket.keys
        if len(keys) >= BUCKET_KEYS and (deadline_ms > bucket.latest_ms or len(keys) >= MAX_BUCKET_KEYS):
            self._make_room(deadline_ms, key)
            return self.add(key, deadline_ms)
        bucket.count += 1
        if deadline_ms < self.floor_ms:
            self.floor_ms = deadline_ms
        deadline_ms = bucket.latest_ms if deadline_ms == bucket.latest_ms else self._note_deadline(bucket, deadline_ms)
        if (times := bucket.times) is None:
            keys.append(key)
        else:
            position = _position(times, keys, deadline_ms, key)
            keys.insert(position, key)
            times.insert(position, deadline_ms)
        return deadline_ms

    def maybe_postpone(self, old_ms: int, new_ms: int) -> int | None:
        """Replace a key's deadline if that moves no entry. Returns the deadline to store, or None if it would."""
        if not self._starts[-2] < old_ms < new_ms or (bucket := self._buckets[-1]).times is not None:
            return None
        return bucket.latest_ms if new_ms == bucket.latest_ms else self._note_deadline(bucket, new_ms)

    def remove(self, key: bytes, deadline_ms: int) -> None:
        """Remove a key that was added with this deadline."""
        number = len(self._buckets) - 1 if deadline_ms > self._starts[-2] else self._find(deadline_ms, key)
        bucket = self._buckets[number]
        count = bucket.count = bucket.count - 1
        if not count:
            self._drop(number)
        elif (times := bucket.times) is not None:
            position = _position(times, bucket.keys, deadline_ms, key)
            del bucket.keys[position], times[position]
        elif len(bucket.keys) > 2 * count + SPARE_ENTRIES:
            self._purge(number)

    def remove_first(self, count: int) -> None:
        """Remove the first `count` keys, which `due` has just returned."""
        while count and count >= self._buckets[0].count:
            count -= self._buckets[0].count
            self._drop(0)
        if count:
            bucket = self._buckets[0]
            del self._sort(0)[:count], bucket.keys[:count]
            bucket.count -= count

    def load(self, keys: list[bytes], times: Sequence[int]) -> Iterator[tuple[list[bytes], list[int]]]:
        """Fill an empty index without sorting the keys. Yields each bucket's keys and the deadlines to store, of which
        equal ones are one object. Temporary data takes 8 bytes per key, so that a full node can restart."""
        step = max(1, MAX_BUCKET_KEYS // 2 // OVERSAMPLING)
        sample = sorted(zip(times[::step], keys[::step], strict=True))[::OVERSAMPLING]
        for (previous_ms, _), (start_ms, key) in pairwise(sample):
            self._insert(len(self._buckets), start_ms, key if start_ms == previous_ms else b"")
        number_of, lists = partial(bisect_right, self._starts[1:]), [bucket.keys for bucket in self._buckets]
        columns = [array("q") for _ in lists]
        divided = set(compress(self._starts, self._start_keys))
        for first in range(0, len(keys), LOADED_KEYS):
            some_keys, some_times = keys[first : first + LOADED_KEYS], list(times[first : first + LOADED_KEYS])
            numbers = list(map(number_of, some_times))
            for at in compress(range(len(numbers)), map(divided.__contains__, some_times)) if divided else ():
                numbers[at] = self._find(some_times[at], some_keys[at])
            deque(map(list.append, map(lists.__getitem__, numbers), some_keys), maxlen=0)
            deque(map(array.append, map(columns.__getitem__, numbers), some_times), maxlen=0)
        self.floor_ms = min(columns[0])
        next_ms = NEVER_MS
        for bucket in reversed(self._buckets):
            column, shared = columns.pop().tolist(), {next_ms: next_ms}  # one deadline can span several buckets
            column = list(map(shared.setdefault, column, column))
            bucket.count, bucket.integers, bucket.latest_ms = len(column), len(shared) - 1, max(column)
            self._integers += bucket.integers
            next_ms = min(column)
            yield bucket.keys, column

    def set_spilled_floor(self, floor_ms: int) -> None:
        """Set `spilled_floor_ms`."""
        self.spilled_floor_ms = floor_ms
        self.floor_ms = min(self.floor_ms, floor_ms)

    # Queries.

    def first_ms(self) -> int:
        """The earliest deadline, or `NEVER_MS`."""
        bucket = self._buckets[0]
        first_ms = (bucket.times or self._sort(0))[0] if bucket.count else NEVER_MS
        self.floor_ms = first_ms if self.companion is None else min(first_ms, self.companion.first_ms())
        if self.spilled_floor_ms < self.floor_ms:
            self.floor_ms = self.spilled_floor_ms
        return first_ms

    def has_between(self, after_ms: int, by_ms: int) -> bool:
        """Whether any deadline is in the interval (`after_ms`, `by_ms`]."""
        if after_ms >= by_ms or self.first_ms() > by_ms:
            return False
        number = bisect_right(self._starts, after_ms) - 1
        times = self._buckets[number].times or self._sort(number)
        if times[-1] > after_ms:
            return times[bisect_right(times, after_ms)] <= by_ms
        return self._starts[number + 1] <= by_ms and self._sort(number + 1)[0] <= by_ms

    def count_due(self, now_ms: int) -> int:
        """The number of deadlines at or before `now_ms`. Linear in the number of their buckets."""
        if now_ms < self.floor_ms:
            return 0
        last = bisect_right(self._starts, now_ms) - 1
        return sum([bucket.count for bucket in self._buckets[:last]]) + bisect_right(self._sort(last), now_ms)

    def due(self, now_ms: int, start: Position = START) -> Iterator[bytes]:
        """Iterate in order, from `start`, over the keys whose deadline is at or before `now_ms`."""
        for number in range(self._find(*start), bisect_right(self._starts, now_ms)) if now_ms >= self.floor_ms else ():
            times, keys = self._sort(number), self._buckets[number].keys
            yield from islice(keys, _position(times, keys, *start), bisect_right(times, now_ms))

    def sample(self, random: Random, count: int) -> list[bytes]:
        """Draw `count` keys almost uniformly, with replacement; none if the index is empty. O(count)."""
        if not self:
            return []
        buckets, deadlines = self._buckets, self._deadlines
        if len(buckets) > SAMPLED_BUCKETS + count:
            buckets = random.choices(buckets, k=SAMPLED_BUCKETS + count)
        found = []
        for bucket in random.choices(buckets, [bucket.count for bucket in buckets], k=count):
            while True:
                key = bucket.keys[int(random.random() * len(bucket.keys))]
                if deadlines[hash(key) % DEADLINE_SEGMENTS].get(key, NEVER_MS) <= bucket.latest_ms:
                    found.append(key)
                    break
        return found

    def mean_ms(self) -> int:
        """Estimate the mean deadline from an evenly spaced sample; 0 if the index is empty."""
        step = 1 + len(self._buckets) // SAMPLED_BUCKETS
        numbers = range(step // 2, len(self._buckets), step)
        total = weight = 0
        for number in numbers if self else ():
            bucket = self._buckets[number]
            keys = bucket.keys[:: 1 + len(bucket.keys) * len(numbers) // BUCKET_KEYS]
            live = self._live(number, keys) or self._live(number, bucket.keys)
            total += sum(live.values()) * bucket.count // len(live)
            weight += bucket.count
        return total // max(1, weight)

    def memory_bytes(self, size: int) -> int:
        """The memory used by the entries of `size` keys and by their deadline objects."""
        return int(SLOT_BYTES * size) + NUMBER_BYTES * min(size, self._integers)

    # Buckets.

    def _find(self, deadline_ms: int, key: bytes) -> int:
        """The number of the bucket for a key."""
        starts = self._starts
        number = bisect_right(starts, deadline_ms) - 1
        if starts[number] == deadline_ms and key < self._start_keys[number]:
            return bisect_right(self._start_keys, key, bisect_left(starts, deadline_ms), number) - 1
        return number

    def _note_deadline(self, bucket: _Bucket, deadline_ms: int) -> int:
        """Account for a deadline that is not shared, and return it."""
        if deadline_ms > bucket.latest_ms:
            bucket.latest_ms = deadline_ms
        if bucket.integers < bucket.count:
            bucket.integers += 1
            self._integers += 1
        return deadline_ms

    def _live(self, number: int, keys: list[bytes]) -> dict[bytes, int]:
        """Those of `keys` that belong in a bucket, with their deadlines."""
        deadlines, (start_ms, end_ms) = self._deadlines, self._starts[number : number + 2]
        start, end = (start_ms, self._start_keys[number]), (end_ms, self._start_keys[number + 1])
        keys = keys[::-1]  # of equal keys, keep the newest object, which the database shares
        segments = [deadlines[each % DEADLINE_SEGMENTS] for each in list(map(hash, keys))]
        times: list[int] = list(map(dict.get, segments, keys, repeat(NEVER_MS)))  # type: ignore[arg-type]
        return {
            key: time_ms
            for key, time_ms in zip(keys, times, strict=True)
            if time_ms <= end_ms and (start_ms < time_ms < end_ms or start <= (time_ms, key) < end)
        }

    def _sort(self, number: int) -> list[int]:
        """Sort a bucket unless it is sorted, and return its deadlines."""
        bucket = self._buckets[number]
        if bucket.times is None:
            live = self._live(number, bucket.keys)
            bucket.keys = sorted(sorted(live), key=live.__getitem__)
            bucket.times = list(map(live.__getitem__, bucket.keys))
        return bucket.times

    def _fill(self, bucket: _Bucket, keys: list[bytes], times: list[int]) -> None:
        """Replace a bucket's contents, leaving it unsorted."""
        integers = len(set(map(id, times)))
        self._integers += integers - bucket.integers
        bucket.keys, bucket.times, bucket.count = keys, None, len(keys)
        bucket.integers, bucket.latest_ms = integers, max(times)

    def _purge(self, number: int) -> None:
        """Drop a bucket's stale entries, and merge it with a neighbor if both are small."""
        buckets = self._buckets
        live = self._live(number, buckets[number].keys)
        for other in (number - 1, number + 1):
            if 0 <= other < len(buckets) and len(live) + buckets[other].count <= MERGED_KEYS:
                live |= self._live(other, buckets[other].keys)
                self._drop(max(number, other))
                number = min(number, other)
                break
        self._fill(buckets[number], list(live), list(live.values()))

    def _make_room(self, deadline_ms: int, key: bytes) -> None:
        """Add a bucket after the full one for a key, or split that."""
        number = self._find(deadline_ms, key)
        bucket = self._buckets[number]
        if deadline_ms > bucket.latest_ms:
            self._insert(number + 1, bucket.latest_ms + 1, b"")
            return
        times, keys = self._sort(number), bucket.keys
        cuts = {0, len(keys) // 2, len(keys)}
        # Also cut at a wide gap, which separates two TTLs: then each gets ascending deadlines again.
        gap = bisect_left(times, (times[0] + times[-1]) // 2)
        if times[gap] - times[gap - 1] > (times[-1] - times[0]) // 2:
            cuts.add(gap)
        for part, (first, end) in enumerate(pairwise(sorted(cuts)), number):
            if first:
                self._insert(part, times[first], keys[first] if times[first] == times[first - 1] else b"")
            self._fill(self._buckets[part], keys[first:end], times[first:end])

    def _insert(self, number: int, start_ms: int, start_key: bytes) -> None:
        self._buckets.insert(number, _Bucket())
        self._starts.insert(number, start_ms)
        self._start_keys.insert(number, start_key)

    def _drop(self, number: int) -> None:
        """Remove a bucket. Its range goes to the previous bucket, or else to the next."""
        self._integers -= self._buckets.pop(number).integers
        if self._buckets:
            del self._starts[number or 1], self._start_keys[number or 1]
        else:
            self._buckets.append(_Bucket())

    # Freeing and invariants.

    def lists(self) -> list[list[bytes]]:
        """The entries of each bucket, including stale ones."""
        return [bucket.keys for bucket in self._buckets]

    def check(self) -> None:
        """Assert the invariants; O(n log n)."""
        starts = list(zip(self._starts, self._start_keys, strict=True))
        assert len(starts) == len(self._buckets) + 1
        assert all(start < end for start, end in pairwise(starts))
        assert sum(bucket.count for bucket in self._buckets) == sum(map(len, self._deadlines))
        assert sum(bucket.integers for bucket in self._buckets) == self._integers
        for number, bucket in enumerate(self._buckets):
            live = self._live(number, bucket.keys)
            assert bucket.count == len(live)
            assert live or len(self._buckets) == 1
            assert len(bucket.keys) <= 2 * len(live) + SPARE_ENTRIES
            assert all(self.floor_ms <= time_ms <= bucket.latest_ms for time_ms in live.values())
            if bucket.times is not None:
                expected = sorted((time_ms, key) for key, time_ms in live.items())
                assert list(zip(bucket.times, bucket.keys, strict=True)) == expected


def _position(times: list[int], keys: list[bytes], deadline_ms: int, key: bytes) -> int:
    """A key's position in a sorted bucket."""
    first = bisect_left(times, deadline_ms)
    return bisect_left(keys, key, first, bisect_right(times, deadline_ms, first))
