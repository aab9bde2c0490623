"""A lazily sorted index of a database's keys, organized like a log-structured merge tree.

Inserting into a `SortedList` of a million keys costs at least 2 µs, mostly in cache misses, and the order is rarely
needed soon after a write. New keys therefore go into the dict `_fresh`. Every thousand are sorted into a *run* (0.3 µs
per key), and eight runs are merged into one (0.1 µs per key, since the sort detects sorted input). Idle time moves runs
into the sorted list incrementally; cache locality makes that twice as fast for long runs. A scan merges the sorted list
with the remaining runs.

A loaded database starts with unsorted runs, so that a restart does not wait for the sort. They are sorted in idle time,
or when a query needs them.

Deleting a key that is in a run only adds a tombstone to `_tombstones`. Once a quarter of the runs' keys are deleted,
the runs are purged in turn.

Invariants (`check`): each key is in exactly one of `_merged`, one run and `_fresh`; `_tombstones` has only keys of
runs.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, filterfalse, islice, repeat
from operator import itemgetter
from random import Random
from typing import Any

from sortedcontainers import SortedList

RUN_KEYS = 1024
"""Keys per sorted run. Sorting them takes about 0.3 ms."""
RUNS_MERGED = 8
"""The number of runs merged at once, in about 1 ms. Merged runs are not merged again."""
SMALL_RUN_KEYS = 64
"""A run of at most this many keys goes directly into the sorted list."""
MAX_RUNS = 128
"""Beyond this many pending runs, each new run moves twice its length into the sorted list."""
STEP_KEYS = 128
"""That work is spread over the following inserts, in a step after this many."""
LOADED_RUN_KEYS = RUN_KEYS * RUNS_MERGED
"""Keys per run of a loaded database. Sorting them takes about 3 ms."""
DELETIONS_PER_PURGE = 256


def _insert(merged: Any, keys: list[bytes]) -> None:
    """Add ascending keys to a SortedList, changing each sublist once. Its own methods would search for every key, or
    sort all again, holding the GIL for at least 0.1 s per million keys."""
    lists, maxes, end = merged._lists, merged._maxes, len(keys)
    merged._len += end
    merged._index.clear()
    while end:
        at = max(0, min(bisect_left(maxes, keys[end - 1]), len(maxes) - 1))
        start = bisect_right(keys, maxes[at - 1], 0, end) if at else 0
        part = lists[at] if lists else keys
        deque(map(insort, repeat(part), keys[start:end] if lists else ()), maxlen=0)
        size = -(-len(part) // max(1, len(part) // merged._load))  # equal parts, of less than twice the load
        parts = [part] if size == len(part) else [part[first : first + size] for first in range(0, len(part), size)]
        lists[at : at + 1], maxes[at : at + 1], end = parts, map(itemgetter(-1), parts), start


def _remove(merged: Any, keys: list[bytes]) -> list[bytes]:
    """Remove keys from a SortedList, and return those that it lacks. Its own methods would search twice for each."""
    lists, maxes, missing = merged._lists, merged._maxes, []
    for key in keys:
        at = bisect_left(maxes, key)
        if at < len(maxes) and (part := lists[at])[position := bisect_left(part, key)] == key:
            merged._delete(at, position)
        else:
            missing.append(key)
    return missing


class KeyOrder:
    """An ordered set of byte strings, optimized for frequent inserts and rare scans.

    >>> order = KeyOrder([b"a", b"c"])
    >>> order.add(b"b")
    >>> list(order.keys_from(b"b"))
    [b'b', b'c']
    """

    __slots__ = ("_fresh", "_merged", "_on_run", "_overdue", "_purged", "_tombstones", "_unsorted", "run_keys", "runs")

    def __init__(
        self, keys: Sequence[bytes] = (), on_run: Callable[[list[bytes]], None] | None = None, *, is_sorted: bool = True
    ) -> None:
        """`on_run` receives the keys that are added later, in batches to amortize its cost."""
        self._on_run = on_run
        self._unsorted = 0 if is_sorted else len(keys) // LOADED_RUN_KEYS
        """The number of leading runs that are not sorted yet."""
        end = self._unsorted * LOADED_RUN_KEYS
        self._merged: SortedList[bytes] = SortedList()
        _insert(self._merged, list(keys) if is_sorted else sorted(keys[end:]))
        self.runs = [list(keys[first : first + LOADED_RUN_KEYS]) for first in range(0, end, LOADED_RUN_KEYS)]
        """Runs not yet merged into the sorted list. Read-only."""
        self._fresh: dict[bytes, None] = {}
        self._tombstones: set[bytes] = set()
        self._overdue = 0
        """The number of keys to move into the sorted list before the next run closes."""
        self._purged = 0
        """The number of the run that was purged last."""
        self.run_keys = RUN_KEYS
        """The number of new keys that closes a run. Raised during speculation, whose inserts are rolled back."""

    def __len__(self) -> int:
        return len(self._merged) + sum(map(len, self.runs)) + len(self._fresh) - len(self._tombstones)

    def add(self, key: bytes) -> None:
        """Add a new key. O(1) plus amortized sorting."""
        if self._tombstones and key in self._tombstones:
            self._tombstones.remove(key)
            if self._on_run is not None:
                self._on_run([key])
            return
        self._fresh[key] = None
        if len(self._fresh) >= self.run_keys:
            self.close_run()
        elif self._overdue and not len(self._fresh) % STEP_KEYS:
            self._index_overdue(2 * STEP_KEYS)

    def add_all(self, keys: list[bytes]) -> None:
        """Add distinct new keys."""
        if self._tombstones and (back := list(filter(self._tombstones.__contains__, keys))):
            keys = list(filterfalse(self._tombstones.__contains__, keys))
            for key in back:  # difference_update would rebuild the whole set after many removals
                self._tombstones.remove(key)
            if self._on_run is not None:
                self._on_run(back)
        self._fresh.update(dict.fromkeys(keys))
        if len(self._fresh) >= self.run_keys:
            self.close_run()
        elif self._overdue:
            self._index_overdue(2 * len(keys))

    def _index_overdue(self, max_keys: int) -> None:
        keys = self._overdue if self._unsorted else min(max_keys, self._overdue)  # a sort cannot be divided
        self._overdue -= keys
        self.index_pending(keys)

    def discard(self, key: bytes) -> None:
        """Remove an existing key. O(log n)."""
        if key in self._fresh:
            del self._fresh[key]
        elif not self.runs or key in self._merged:
            self._merged.remove(key)
        else:
            self._tombstones.add(key)
            deleted = len(self._tombstones)
            if not deleted % DELETIONS_PER_PURGE and 4 * deleted > sum(map(len, self.runs)):
                self._purge_run()

    def discard_all(self, keys: list[bytes]) -> None:
        """Batch version of `discard`."""
        fresh = [key for key in keys if self._fresh.pop(key, True) is None]
        keys = _remove(self._merged, [*filterfalse({*fresh}.__contains__, keys)])
        self._tombstones.update(keys)
        for _ in range(-(-len(keys) // DELETIONS_PER_PURGE)):
            if 4 * len(self._tombstones) > sum(map(len, self.runs)):
                self._purge_run()

    def _purge_run(self) -> None:
        """Drop the deleted keys of the next run, and their tombstones. If few keys remain, end the run: many short runs
        would send each new one to the sorted list."""
        number = self._purged = (self._purged + 1) % len(self.runs)
        self.runs[number] = self._drop_deleted(self.runs[number])
        if len(self.runs[number]) <= RUN_KEYS // 2:
            _insert(self._merged, sorted(self.runs.pop(number)))
            self._unsorted -= number < self._unsorted
            self._purged -= 1

    def _drop_deleted(self, keys: list[bytes]) -> list[bytes]:
        deleted = self._tombstones.intersection(keys)
        deque(map(self._tombstones.remove, deleted), maxlen=0)
        return [*filterfalse(deleted.__contains__, keys)]

    def keys_from(self, start: bytes, *, after: bool = False) -> Iterator[bytes]:
        """Iterate in ascending order from `start` (exclusive if `after`). Any change invalidates the iterator."""
        self.close_run()
        self._sort_runs(self._unsorted)
        merged = self._merged.irange(start, inclusive=(not after, True))
        if not self.runs:
            return merged
        find = bisect_right if after else bisect_left
        runs = [islice(run, find(run, start), None) for run in self.runs]
        tombstones = self._tombstones
        return (key for key in heapq.merge(merged, *runs) if key not in tombstones)

    def maybe_range(self, start: bytes, end: bytes | None, limit: int) -> list[bytes] | None:
        """The sorted keys in [`start`, `end`), or None if there are more than `limit`. An `end` of None is unbounded.
        Recently deleted keys may count toward the limit. Also None while many loaded keys are unsorted."""
        self._sort_runs(2)
        if self._unsorted:
            return None
        self.close_run()
        found = list(islice(self._merged.irange(start, end, inclusive=(True, False)), limit + 1))
        for run in self.runs:
            first = bisect_left(run, start)
            last = len(run) if end is None else bisect_left(run, end, lo=first)
            if len(found) + last - first > limit:
                return None
            found += run[first:last]
        if len(found) > limit:
            return None
        if self.runs:
            found = sorted(key for key in found if key not in self._tombstones)
        return found

    def matching(self, start: bytes, end: bytes | None, matches: Callable[[bytes], object]) -> list[bytes]:
        """The sorted matching keys in [`start`, `end`). An `end` of None is unbounded.

        Only the matches are sorted: merging a million keys from 128 runs takes 2 s, filtering them 0.3 s.
        """
        self.close_run()
        self._sort_runs(self._unsorted)
        parts = [self._merged.irange(start, end, inclusive=(True, False))]
        for run in self.runs:
            parts.append(islice(run, bisect_left(run, start), None if end is None else bisect_left(run, end)))
        found = list(filter(matches, chain.from_iterable(parts)))
        if self.runs:
            found = sorted(key for key in found if key not in self._tombstones)
        return found

    def sample_keys(self, count: int) -> list[bytes]:
        """An evenly spaced sample of about `count` keys, which may include recently deleted ones."""
        step = max(1, len(self) // count)
        found = [key for part in (self._merged, *self.runs) for key in part[::step]]
        return found + list(islice(self._fresh, 0, None, step))

    def random(self, random: Random) -> bytes:
        """A uniformly random key. Raises IndexError if the index is empty."""
        self.close_run()
        if not len(self):
            raise IndexError("the key index is empty")
        parts = [self._merged, *self.runs]
        while True:
            position = random.randrange(sum(map(len, parts)))
            for part in parts:
                if position < len(part):
                    key: bytes = part[position]
                    break
                position -= len(part)
            if key not in self._tombstones:
                return key

    def draw(self, random: Random, count: int) -> list[bytes]:
        """Draw `count` keys almost uniformly, with replacement; none if the index is empty. Unlike `random`, this sorts
        nothing and needs no positional index."""
        lists: list[list[bytes]] = self._merged._lists  # type: ignore[attr-defined]
        if len(lists) > MAX_RUNS:
            lists = random.choices(lists, k=count)
        scale = len(self._merged) / max(1, sum(map(len, lists)))
        others = [*self.runs, list(self._fresh)]
        parts, weights = [*lists, *others], [*[scale * len(part) for part in lists], *map(len, others)]
        found: list[bytes] = []
        while len(found) < count and len(self):
            chosen = random.choices(parts, weights, k=count - len(found))
            keys = [part[int(random.random() * len(part))] for part in chosen if part]
            found += filterfalse(self._tombstones.__contains__, keys)
        return found

    def index_pending(self, keys: int) -> None:
        """Move about `keys` keys from the runs into the sorted list, at a few microseconds each."""
        while self._unsorted and keys > 0:
            self._sort_runs(1)
            keys -= LOADED_RUN_KEYS
        while self.runs and keys > 0:
            run = self.runs[-1]
            taken = run[-keys:]
            del run[-keys:]
            keys -= len(taken)
            _insert(self._merged, self._drop_deleted(taken))
            if not run:
                self.runs.pop()

    def _sort_runs(self, count: int) -> None:
        """Sort up to `count` of the loaded runs."""
        for _ in range(min(count, self._unsorted)):
            self._unsorted -= 1
            self.runs[self._unsorted].sort()

    def release(self, keys: int) -> int:
        """Free about `keys` keys of a discarded index and return the count. Afterwards `len` includes deleted keys that
        remain in a run."""
        self._tombstones.clear()
        for part in (*self.runs, self._merged):
            if len(part):
                taken = min(keys, len(part))
                del part[-taken:]
                return taken
        taken = len(self._fresh)
        self.runs.clear()
        self._fresh.clear()
        return max(taken, 1)

    def close_run(self) -> None:
        """Sort the newly added keys into a run."""
        fresh = self._fresh
        if not fresh:
            return
        self._fresh = {}
        if self._on_run is not None:
            self._on_run(list(fresh))
        if len(fresh) <= SMALL_RUN_KEYS:
            self._merged.update(fresh)
            return
        runs = self.runs
        self.index_pending(self._overdue)
        self._overdue = 2 * len(fresh) if len(runs) >= MAX_RUNS else 0
        runs.append(sorted(fresh))
        newest = runs[-RUNS_MERGED:]
        if len(runs) - self._unsorted >= RUNS_MERGED and max(map(len, newest)) < 2 * RUN_KEYS:
            merged = newest[0]
            for run in newest[1:]:
                merged += run
            merged.sort()
            del runs[1 - RUNS_MERGED :]

    def check(self) -> None:
        """Assert the invariants; O(n log n)."""
        parts = [list(self._merged), *self.runs, sorted(self._fresh)]
        assert all(part == sorted(part) for part in (parts[0], *self.runs[self._unsorted :]))
        together = [key for part in parts for key in part]
        assert len(together) == len(set(together))
        assert self._tombstones <= {key for run in self.runs for key in run}
