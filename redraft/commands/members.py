"""Scanning and random sampling, shared by the set, hash and sorted set commands."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random

from redraft.commands import errors, parse
from redraft.commands.context import Context
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.common import glob
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
from redraft.values.btree.paged import Paged
from redraft.values.members import Members

SCAN_DEFAULT_COUNT = 10
COUNTED_MEMBERS = 1 << 16
MAX_DRAWS = 1 << 20
"""The most members that a negative count may ask for. Redis has no limit, and runs out of memory at `SRANDMEMBER key
-9223372036854775807`."""

_COUNT_OUT_OF_RANGE = f"ERR value is out of range, value must between {-INT64_MAX} and {INT64_MAX}"

Matcher = Callable[[bytes], object]


def _refuse_novalues(keyword: bytes, context: Context) -> None:
    raise CommandError("ERR NOVALUES option can only be used in HSCAN" if context.follows_redis_8() else errors.SYNTAX)


SCAN_FILTERS = Option(b"match", bytes), Option(b"count", bounded(1, errors.SYNTAX, invalid=errors.NOT_AN_INTEGER))
SCAN_OPTIONS = *SCAN_FILTERS, Option(b"novalues", finish=_refuse_novalues)
"""The options of all scans but HSCAN. Their state is the context."""
SSCAN = Grammar(*SCAN_OPTIONS)
HSCAN = Grammar(*SCAN_FILTERS, Option(b"novalues", into=b"flag"))
ZSCAN = Grammar(*SCAN_OPTIONS, Option(b"noscores", into=b"flag"))


def scan_options(context: Context, argv: list[bytes], grammar: Grammar) -> tuple[Matcher | None, int, bool]:
    """Return a collection scan's MATCH, COUNT, and whether it returns only members. None matches everything."""
    options = grammar.parse(argv, 3, context)
    pattern, count = options.get(b"match", b"*"), options.get(b"count", SCAN_DEFAULT_COUNT)
    return (None if pattern == b"*" else glob.matcher(pattern)), count, b"flag" in options


def is_local(context: Context) -> bool:
    """Whether a scan may follow this replica's storage order, because no other node repeats or predicts the call."""
    return not (context.writes or context.in_transaction)


def scanned(context: Context, held: Members, cursor: int, count: int, *, whole: bool) -> tuple[bytes, Sequence[int]]:
    """The next cursor and the member positions of one scan page. With `whole` the page has all members, as Redis
    returns for compact encodings."""
    if whole:
        return b"0", range(len(held))
    positions, following = held.scan(cursor, count, is_local=is_local(context))
    return b"%d" % following, positions


def count_common(collections: Sequence[Members], limit: int) -> int:
    """The size of an intersection, up to a nonzero `limit`. It holds only a batch of members at a time."""
    smallest, *others = sorted(collections, key=len)
    limit = min(limit or len(smallest), len(smallest))
    count = 0
    for members in _batches(smallest, limit):
        for other in others:
            members = other.common(members)
        count += len(members)
        if count >= limit:
            return limit
    return count


def count_lacking(first: Members, others: Sequence[Members], limit: int) -> int:
    """Like `count_common`, for the members of `first` that none of the others has."""
    limit = min(limit or len(first), len(first))
    if not others:
        return limit
    count = 0
    for members in _batches(first, limit):
        count += len(_lacking(members, others))
        if count >= limit:
            return limit
    return count


def count_distinct(collections: Sequence[Members], limit: int) -> int:
    """The size of a union, up to a nonzero `limit`. It copies neither the largest collection nor a paged one."""
    by_size = sorted(collections, key=len, reverse=True)
    limit = limit or sum(map(len, by_size))
    count = 0
    counted: list[Members] = []
    merged: list[Members] = []
    for held in by_size:
        if counted and not isinstance(held, Paged):
            merged.append(held)
            continue
        count += count_lacking(held, counted, limit - count)
        if count >= limit:
            return limit
        counted.append(held)
    further: set[bytes] = set()
    for held in merged:
        for members in _batches(held, limit - count):
            further.update(_lacking(members, counted))
            if count + len(further) >= limit:
                return limit
    return count + len(further)


def _batches(held: Members, first_size: int) -> Iterator[list[bytes]]:
    """A collection's members in growing batches, so that a caller that needs few reads few."""
    start = 0
    while start < len(held):
        end = start + min(max(first_size, start), COUNTED_MEMBERS)
        yield held.members[start:end]
        start = end


def _lacking(members: list[bytes], collections: Sequence[Members]) -> list[bytes]:
    for held in collections:
        members = held.lacking(members)
    return members


def draw_count(word: bytes) -> int:
    """Parse the count of SRANDMEMBER, HRANDFIELD or ZRANDMEMBER. A negative count allows repeats."""
    count = parse.integer(word)
    if count < -INT64_MAX:
        raise CommandError(_COUNT_OUT_OF_RANGE)
    return count


def draw(random: Random, size: int, count: int) -> list[int]:
    """Sample positions below a nonzero `size`: up to `count` distinct ones, or `-count` with replacement.

    Use this only for reads, because the results of `sample` may differ between Python versions.
    """
    if count < 0:
        if -count > MAX_DRAWS:
            raise CommandError(errors.OUT_OF_RANGE)
        return random.choices(range(size), k=-count)
    if count >= size:
        return list(range(size))
    return random.sample(range(size), count)
