"""Scanning and random sampling, shared by the set, hash and sorted set commands."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from redraft.commands import errors, parse
from redraft.commands.context import Context
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.common import glob
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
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


_FILTERS = Option(b"match", bytes), Option(b"count", bounded(1, errors.SYNTAX, invalid=errors.NOT_AN_INTEGER))
SCAN_OPTIONS = *_FILTERS, Option(b"novalues", finish=_refuse_novalues)
"""The options of all scans but HSCAN. Their state is the context."""
SSCAN = Grammar(*SCAN_OPTIONS)
HSCAN = Grammar(*_FILTERS, Option(b"novalues", into=b"flag"))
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
    count = start = 0
    while count < limit and start < len(smallest):
        members = smallest.members[start : (start := start + min(max(limit, start), COUNTED_MEMBERS))]
        for other in others:
            members = other.common(members)
        count += len(members)
    return min(count, limit)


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
