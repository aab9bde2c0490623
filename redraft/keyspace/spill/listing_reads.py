"""Predicts what listing the keys of a database reads from disk, so that it can be prefetched.

The rows come first, and they name the records. So each function takes `then`, which lists keys and returns the cold
ones that are needed. It is called at once if the rows were read ahead, and otherwise by the prefetcher after that.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice

from redraft.keyspace.cache.staging import cold_among
from redraft.keyspace.cold.store import ColdKey, ColdReadError, ColdRows
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import NEVER_MS, START, Position
from redraft.keyspace.spill.rows import POSITION_BYTES, Order, deadline_entry, row_range
from redraft.keyspace.spill.spilled_database import SpilledDatabase

ROWS_BYTES = 256 << 10
"""What a read-ahead counts against the prefetcher's limit while it runs."""

type Then = Callable[[], Sequence[ColdKey]]


def may_be_due(database: Database, now_ms: int) -> bool:
    """Whether a spilled key may have expired, as far as is known without a read."""
    return database.expiry_index.spilled_floor_ms <= now_ms


def by_name(database: Database, start: bytes, end: bytes | None, then: Then = tuple) -> Sequence[ColdKey]:
    """The reads for the keys in [`start`, `end`)."""
    return _reads(database, Order.NAME, start if database.spilled else None, end, then)


def by_position(database: Database, position: int, then: Then = tuple) -> Sequence[ColdKey]:
    """The reads for the keys from a scan position on."""
    start = database.spill.orders.first_position_row(position) if database.spilled else None
    return _reads(database, Order.POSITION, start, None, then)


def by_deadline(database: Database, start: Position = START, then: Then = tuple) -> Sequence[ColdKey]:
    """The reads for the keys from a deadline and key on."""
    first = database.spill.orders.first_deadline_row(deadline_entry(*start)) if database.spilled else None
    return _reads(database, Order.DEADLINE, first, None, then)


def of_first_deadlines(
    database: Database, count: int, by_ms: int = NEVER_MS - 1, start: Position = START
) -> Sequence[ColdKey]:
    """The reads for the first `count` keys of `Database.due`, with their records."""
    if not database.deadlines.spilled:
        return ()
    return by_deadline(database, start, lambda: records_of(database, list(islice(database.due(by_ms, start), count))))


def of_warm_up(database: SpilledDatabase) -> Sequence[ColdKey]:
    """The rows for the next step of a warm-up."""
    return by_position(database, int.from_bytes(database.spill.warmed_to[:POSITION_BYTES]))


def of_samples(database: Database, count: int) -> Sequence[ColdKey]:
    """The reads for the spilled ones among the next `count` keys that `Database.sample` returns, with their records."""
    if not isinstance(database, SpilledDatabase):
        return ()
    orders = database.spill.orders
    start = orders.sampled_to
    if start is None or not database.spilled:
        return ()
    count = count * database.spilled // database.size
    return _reads(
        database, Order.POSITION, start, None, lambda: records_of(database, orders.sample_from(start, count)[0])
    )


def records_of(database: Database, keys: Sequence[bytes]) -> Sequence[ColdKey]:
    """The reads that look up some keys, without their values."""
    return cold_among(database, (), keys)


def _reads(database: Database, order: Order, start: bytes | None, end: bytes | None, then: Then) -> Sequence[ColdKey]:
    """`start` is None if the listing reads no rows."""
    if start is not None:
        store = database.cold_store
        first, last = row_range(database.generation, order, start, end)
        if not store.rows_read_ahead.covers(first, last, store.latency.monotonic_ns()):
            return [ColdRows(database, first, ROWS_BYTES, end=last, then=partial(_unless_halted, then))]
    return _unless_halted(then)


def _unless_halted(then: Then) -> Sequence[ColdKey]:
    try:
        return then()
    except ColdReadError:
        return ()
