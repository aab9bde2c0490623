"""The sorted set type.

Redis pairs a hash table with a skip list. Here `Members` and a parallel list of scores replace the hash table, and a
sorted sequence of sort keys (`values.small_order`, `values.large_order`) replaces the skip list.

A sort key is a nine-byte order-preserving encoding of the score, followed by the member. Cache misses dominate in large
sets, and comparing strings causes half as many as comparing (float, string) tuples: an update takes 16 µs instead of
21.

A *span* is a `range` of ranks, so counting and LIMIT are arithmetic and only the requested members are visited.

Negative zero is stored as zero. Redis keeps the sign only in large sets, by a configurable threshold, but replicated
state must not depend on a node's configuration.

On disk (`values.slices`), the (score, member) pairs are in order, so loading needs no sort. The order of
`members` is therefore lost whenever a value is packed or unloaded, and no result may depend on it: select by rank.

Invariants (`check`): the sorted list has exactly the sort keys of the members; no score is NaN or -0.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Iterable, Iterator
from itertools import chain, pairwise, starmap
from operator import lt
from typing import ClassVar, Self

import msgspec

from redraft.errors import CorruptDataError
from redraft.values import codec
from redraft.values.large_order import BLOCK_KEYS, LargeOrder
from redraft.values.members import Members, longest
from redraft.values.sizes import NUMBER_BYTES, SLOT_BYTES, bytes_for_length, list_bytes
from redraft.values.slices import SLICE_MEMBERS, decode_slices, header, slices
from redraft.values.small_order import MAX_KEYS, SmallOrder
from redraft.values.thresholds import DEFAULT, Thresholds
from redraft.values.value import Frozen, Payload

ORDER_BYTES = 432
"""The memory used by a `LargeOrder` without its keys."""
INTEGER_SCORES = 2.0**32
"""Integral scores of a lower magnitude are packed as integers. Larger ones would be no shorter than floats."""

decode_pairs = msgspec.msgpack.Decoder(list[tuple[float, bytes]]).decode

Pair = tuple[float, bytes]
"""(score, member), which compares in sorted set order."""
NOTHING = range(0)
"""The empty span."""

SCORE_BYTES = 9
"""The length of the score prefix of a sort key."""
_pack_positive = struct.Struct(">Bd").pack
_pack_negative = struct.Struct(">BQ").pack
_score_at = struct.Struct(">d").unpack_from
_bits_at = struct.Struct(">Q").unpack_from
_ALL_BITS = (1 << 64) - 1
_SUCCESSOR = b"\0"
"""Appended to a string, gives the lowest string above it."""


def sort_key_of(score: float, member: bytes = b"") -> bytes:
    """Encode an order-preserving sort key. Without a member, it is the lowest key for that score."""
    if score >= 0:
        return _pack_positive(1, score) + member
    (bits,) = _bits_at(_pack_positive(0, score), 1)
    return _pack_negative(0, _ALL_BITS ^ bits) + member


def pair_at(sort_key: bytes) -> Pair:
    """Decode a sort key into (score, member)."""
    if sort_key[0]:
        return _score_at(sort_key, 1)[0], sort_key[SCORE_BYTES:]
    (bits,) = _bits_at(sort_key, 1)
    return _score_at(_pack_negative(0, _ALL_BITS ^ bits), 1)[0], sort_key[SCORE_BYTES:]


def scores_at(sort_keys: list[bytes]) -> list[float]:
    """The scores of sort keys."""
    return [(_score_at(each, 1) if each[0] else pair_at(each))[0] for each in sort_keys]


def _order_of(sort_keys: list[bytes]) -> SmallOrder | LargeOrder:
    """Index sort keys, in any order."""
    sort_keys.sort()
    return LargeOrder(sort_keys) if len(sort_keys) > MAX_KEYS else SmallOrder(sort_keys)


class ScoreBound(msgspec.Struct, frozen=True):
    """One end of a range of scores."""

    score: float
    exclusive: bool = False


class LexBound(msgspec.Struct, frozen=True):
    """One end of a lexicographic range: `member`, or minus or plus infinity if `infinity` is -1 or 1."""

    infinity: int
    member: bytes = b""
    exclusive: bool = False

    def is_below(self, member: bytes) -> bool:
        """Whether `member` satisfies this as a lower bound."""
        if self.infinity:
            return self.infinity < 0
        return self.member < member or (self.member == member and not self.exclusive)

    def is_above(self, member: bytes) -> bool:
        """Whether `member` satisfies this as an upper bound."""
        if self.infinity:
            return self.infinity > 0
        return member < self.member or (self.member == member and not self.exclusive)


class FrozenPairs:
    """A snapshot of a sorted set. It owns the list and drops each sort key once encoded: the value may have been
    deleted in the meantime, and freeing a million keys at once would stall the node."""

    __slots__ = ("_sort_keys",)

    def __init__(self, sort_keys: list[bytes]) -> None:
        self._sort_keys = sort_keys

    def pieces(self) -> Iterator[bytes]:
        """Encode the payload incrementally. Call only once."""
        sort_keys = self._sort_keys
        yield header(len(sort_keys))
        freed = [b""] * SLICE_MEMBERS
        for start in range(0, len(sort_keys), SLICE_MEMBERS):
            part = sort_keys[start : start + SLICE_MEMBERS]
            sort_keys[start : start + SLICE_MEMBERS] = freed[: len(part)]
            yield from encoded_pairs(part)


def encoded_pairs(sort_keys: list[bytes]) -> Iterator[bytes]:
    """Encode one slice of a sorted set's payload."""
    return slices(list(map(pair_at, sort_keys)), sum(map(len, sort_keys)))


@codec.register
class SortedSet(Members):
    """Distinct members, each with a score; ordered by score, and members of equal score by their bytes.

    >>> race = SortedSet()
    >>> race.put(b"b", 2.0, DEFAULT), race.put(b"a", 1.0, DEFAULT), race.put(b"b", 0.5, DEFAULT)
    (True, True, False)
    >>> race.maybe_rank(b"a"), list(race.walk(race.rank_span(0, -1)))
    (1, [(0.5, b'b'), (1.0, b'a')])
    """

    __slots__ = ("_longest", "_order", "scores")

    type_name: ClassVar[bytes] = b"zset"
    tag: ClassVar[int] = codec.TAG_ZSET

    def __init__(self, pairs: list[Pair] | None = None, limits: Thresholds = DEFAULT) -> None:
        """`pairs` must have distinct members and no NaN or -0 scores. Sorted input is fastest."""
        self._fill(pairs or [], True)
        if pairs:
            self.compact = fits_listpack(self.members, limits)

    def _fill(self, pairs: Iterable[Pair], compact: bool) -> None:
        members, scores, sort_keys = [], [], []
        for score, member in pairs:
            members.append(member)
            scores.append(score)
            sort_keys.append(sort_key_of(score, member))
        Members.__init__(self, members, compact)
        self.scores: list[float] = scores
        """The scores, parallel to `members`. Read-only."""
        self._order = _order_of(sort_keys)
        self._longest = max(map(len, members)) if members else 0
        """A length that no member exceeds."""

    @classmethod
    def of(cls, scores: dict[bytes, float]) -> Self:
        """Build a sorted set from scores by member, normalizing -0 to 0."""
        return cls([(score + 0.0, member) for member, score in scores.items()])

    # One member.

    def maybe_score(self, member: bytes) -> float | None:
        """The member's score, or None if it is absent. O(1)."""
        position = self.position(member)
        return self.scores[position] if position >= 0 else None

    def has_pairs(self, pairs: list[Pair]) -> bool:
        """Whether each of these members is present with this score."""
        for score, member in pairs:
            position = self.position(member)
            if position < 0 or self.scores[position] != score:
                return False
        return True

    def maybe_rank(self, member: bytes) -> int | None:
        """The member's rank, or None if it is absent. O(log n)."""
        position = self.position(member)
        return self._order.rank(sort_key_of(self.scores[position], member)) if position >= 0 else None

    def put(self, member: bytes, score: float, limits: Thresholds) -> bool:
        """Set a member's score, which must not be NaN. Returns whether the member is new. O(log n)."""
        score += 0.0  # drops the sign of a zero
        position = self.position(member)
        if position < 0:
            self.append(member)
            self.scores.append(score)
            self._order.add(sort_key_of(score, member))
            if len(member) > self._longest:
                self._longest = len(member)
            if len(self.scores) > MAX_KEYS and type(self._order) is SmallOrder:
                self._order = _order_of(self._order)
            if self.compact and (
                len(self.members) > limits.zset_max_listpack_entries or len(member) > limits.zset_max_listpack_value
            ):
                self.compact = False
            return True
        old = self.scores[position]
        if old != score:
            self._order.remove(sort_key_of(old, member))
            self._order.add(sort_key_of(score, member))
            self.scores[position] = score
        return False

    def put_all(self, pairs: list[Pair], limits: Thresholds) -> None:
        """Batch version of `put`."""
        for score, member in pairs:
            self.put(member, score, limits)

    def remove(self, member: bytes) -> bool:
        """Remove a member and return whether it existed. O(log n)."""
        position = self.position(member)
        if position < 0:
            return False
        self._order.remove(sort_key_of(self.scores[position], member))
        self._forget(member)
        return True

    def pop(self, *, highest: bool) -> Pair:
        """Remove and return the lowest or highest pair. O(log n)."""
        rank = len(self.members) - 1 if highest else 0
        member = self._order.take(rank, rank + 1)[0][SCORE_BYTES:]
        return self._forget(member), member

    def _forget(self, member: bytes) -> float:
        """Drop a member whose sort key was already removed, and return its score."""
        position, scores = self.discard(member), self.scores
        last = scores.pop()
        if position == len(scores):
            return last
        score, scores[position] = scores[position], last
        return score

    # Spans.

    def rank_span(self, start: int, end: int) -> range:
        """The span from rank `start` to `end`, both included; negative ones count from the end."""
        count = len(self.members)
        first = max(start + count, 0) if start < 0 else start
        last = end + count if end < 0 else end if end < count else count - 1
        return range(first, last + 1) if first <= last else NOTHING

    def score_span(self, low: ScoreBound, high: ScoreBound) -> range:
        """The span of the scores between two bounds. O(log n)."""
        start = self._after(low.score) if low.exclusive else self._before(low.score)
        stop = self._before(high.score) if high.exclusive else self._after(high.score)
        return range(start, stop) if start < stop else NOTHING

    def _before(self, score: float) -> int:
        """The number of lower scores."""
        return 0 if score == -math.inf else self._order.rank(sort_key_of(score + 0.0))

    def _after(self, score: float) -> int:
        """The position of the first score that is greater."""
        if score == math.inf:
            return len(self._order)
        return self._order.rank(sort_key_of(math.nextafter(score, math.inf) + 0.0))

    def lex_span(self, low: LexBound, high: LexBound, backwards: bool = False) -> range:
        """The span between two lexicographic bounds.

        O(log n) if all scores are equal, as such ranges require. Otherwise it is the first matching stretch of an O(n)
        scan, from the end if `backwards`, as with Redis's listpacks.
        """
        order = self._order
        if not order:
            return NOTHING
        score = order[0][:SCORE_BYTES]
        if score != order[len(order) - 1][:SCORE_BYTES]:
            return self._walked_span(low, high, backwards)
        start, stop = 0, len(order)
        if low.infinity == 0:
            start = order.rank(score + low.member + (_SUCCESSOR if low.exclusive else b""))
        if high.infinity == 0:
            stop = order.rank(score + high.member + (b"" if high.exclusive else _SUCCESSOR))
        return range(start, stop) if start < stop and low.infinity <= 0 <= high.infinity else NOTHING

    def _walked_span(self, low: LexBound, high: LexBound, backwards: bool) -> range:
        size = len(self)
        first, last = self._order[0][SCORE_BYTES:], self._order[size - 1][SCORE_BYTES:]
        if not low.is_below(last) or not high.is_above(first):
            return NOTHING
        enters, stays = low.is_below, high.is_above
        if backwards:
            enters, stays = stays, enters
        start = stop = 0
        for _, member in self.walk(range(size), backwards):
            if start == stop and not enters(member):
                start += 1
            elif not stays(member):
                break
            stop += 1
        return range(size - stop, size - start) if backwards else range(start, stop)

    def walk(self, span: range, backwards: bool = False) -> Iterator[Pair]:
        """Iterate over the pairs of a span, optionally in reverse. Any change invalidates the iterator."""
        offsets = range(0, len(span), BLOCK_KEYS)
        for offset in reversed(offsets) if backwards else offsets:
            yield from map(pair_at, self._keys_in(span[offset : offset + BLOCK_KEYS], backwards))

    def members_in(self, span: range, backwards: bool = False) -> list[bytes]:
        """The members of a span, optionally in reverse."""
        return [sort_key[SCORE_BYTES:] for sort_key in self._keys_in(span, backwards)]

    def scored_members_in(self, span: range, backwards: bool = False) -> list[tuple[bytes, float]]:
        """The (member, score) pairs of a span, optionally in reverse."""
        return [
            (sort_key[SCORE_BYTES:], (_score_at(sort_key, 1) if sort_key[0] else pair_at(sort_key))[0])
            for sort_key in self._keys_in(span, backwards)
        ]

    def _keys_in(self, span: range, backwards: bool) -> list[bytes]:
        sort_keys = self._order.between(span.start, span.stop)
        if backwards:
            sort_keys.reverse()
        return sort_keys

    def at_ranks(self, ranks: list[int]) -> Iterator[Pair]:
        """Iterate over the pairs with the given ranks. O(log n) each, or O(n) in total if that is faster."""
        order = list(self._order) if type(self._order) is LargeOrder and len(ranks) * 64 > len(self) else self._order
        pairs = {rank: pair_at(order[rank]) for rank in set(ranks)}  # a repeated member must not be copied again
        return map(pairs.__getitem__, ranks)

    def between(self, low: float, high: float) -> Iterator[Pair]:
        """Iterate over the pairs with scores in [`low`, `high`). Any change invalidates the iterator."""
        return self.walk(range(self._before(low), self._before(high)))

    def remove_span(self, span: range) -> None:
        """Remove the members of a span."""
        self._forget_all([sort_key[SCORE_BYTES:] for sort_key in self._order.take(span.start, span.stop)])

    def _forget_all(self, members: list[bytes]) -> None:
        for member in members:
            self._forget(member)

    # Whole-collection operations.

    def release(self, count: int) -> int:
        """Free up to `count` members of a discarded value and return the number freed."""
        released = super().release(count)
        del self.scores[-released:]
        self._order.take(len(self.members), len(self.members) + released)
        return released

    def freeze(self) -> Frozen:
        """Snapshot the sorted set for later encoding. A million members take about 21 ms."""
        return FrozenPairs(list(self._order))

    def copy(self) -> Self:
        """Return an independent copy."""
        clone = type(self)()
        self._copy_into(clone)
        clone.scores = self.scores.copy()
        clone._order, clone._longest = self._order.copy(), self._longest
        clone.compact = self.compact
        return clone

    def portion(self, start: int, end: int) -> SortedSet:
        """A sorted set of the members from rank `start` up to but not including `end`, with its encoding."""
        return SortedSet.from_items(list(self.walk(range(start, min(end, len(self))))), self.compact)

    def join(self, other: SortedSet) -> None:
        """Append the next portion, whose members must all be new."""
        self.extend(other.members)
        self.scores += other.scores
        self._longest = max(self._longest, other._longest)
        if isinstance(self._order, SmallOrder):
            self._order = _order_of([*self._order, *other._order])
        else:
            for sort_key in other._order:
                self._order.add(sort_key)
        self.compact = self.compact and other.compact

    def maybe_items(self, max_bytes: int) -> list[Pair] | None:
        """The items of the record (`values.slices`), or None if their strings exceed `max_bytes`. Read-only."""
        if sum(map(len, self.members)) > max_bytes:
            return None
        scores = [
            math.trunc(each) if each % 1.0 == 0.0 and abs(each) < INTEGER_SCORES else each for each in self.scores
        ]
        return sorted(zip(scores, self.members))  # noqa: B905 (the keyword argument takes 0.2 µs)

    @classmethod
    def from_items(cls, items: Iterable[Pair], compact: bool = True) -> Self:
        """Build a sorted set from the items of its record, taking ownership of them."""
        value = cls.__new__(cls)
        value._fill(items, compact)
        return value

    def _validate(self) -> None:
        """Check the result of `from_items`. Raises CorruptDataError."""
        pairs = zip(self.scores, self.members, strict=True)
        if not all(starmap(lt, pairwise(pairs))) or (self.scores and math.isnan(self.scores[0])):
            raise CorruptDataError("a sorted set is out of order")
        if not self.are_distinct():
            raise CorruptDataError("a sorted set has a duplicate member")

    @classmethod
    def decode(cls, payload: Payload) -> Self:
        """Decode a sorted set from its payload. Raises CorruptDataError."""
        value = cls.from_items(chain.from_iterable(decode_slices(payload, decode_pairs)))
        value._validate()
        return value

    def encoding(self) -> bytes:
        """`listpack` or `skiplist`."""
        return b"listpack" if self.compact else b"skiplist"

    def memory_bytes(self) -> int:
        """Memory usage. Each member is held twice: by itself, and in its sort key."""
        count = len(self.members)
        scores_bytes = list_bytes(self.scores) + NUMBER_BYTES * count
        keys_bytes = max(self._strings_bytes() + SCORE_BYTES * count, bytes_for_length(SCORE_BYTES) * count)
        return super().memory_bytes() + scores_bytes + ORDER_BYTES + keys_bytes + int(SLOT_BYTES * count)

    def subset_bytes(self, count: int) -> int:
        """The memory usage of a sorted set of `count` of the members, which may be the longest ones."""
        size = self.memory_bytes()
        return min(size, count * max(size // max(1, len(self)), 2 * self._longest))

    def check(self) -> None:
        """Assert the invariants."""
        super().check()
        if isinstance(self._order, LargeOrder):
            self._order.check()
        assert len(self.scores) == len(self.members)
        assert self._longest >= longest(self.members)
        assert list(self._order) == sorted(map(sort_key_of, self.scores, self.members))
        assert list(self.walk(range(len(self)))) == sorted(zip(self.scores, self.members, strict=True))
        assert all(score == score and (score or math.copysign(1, score) > 0) for score in self.scores)


def fits_listpack(members: list[bytes], limits: Thresholds) -> bool:
    """Whether Redis would hold these members as a listpack."""
    return len(members) <= limits.zset_max_listpack_entries and longest(members) <= limits.zset_max_listpack_value
