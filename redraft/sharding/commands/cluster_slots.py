"""Commands about the local contents of slots: CLUSTER KEYSLOT, COUNTKEYSINSLOT, GETKEYSINSLOT and SLOT-STATS.

Expired keys are excluded, except by SLOT-STATS, which counts all keys in memory as Redis does. Slot ownership is
reported by `cluster.py`.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT
from redraft.keyspace.slot_counts import COUNTED_KEYS
from redraft.node.base.coroutines import Steps
from redraft.node.node import Node, SessionContext
from redraft.resp.reply import Map
from redraft.shard.shard import Shard
from redraft.slots import key_slot

_LAST_SLOT = SLOT_COUNT - 1
_BAD_LIMIT = "ERR Limit has to lie in between 1 and 16384 (maximum number of slots)."

_METRICS = (b"key-count", b"cpu-usec", b"network-bytes-in", b"network-bytes-out")
"""The metrics of a slot; all but the first need `cluster-slot-stats-enabled yes`."""

_user_command = partial(command, flags="stale", group="cluster")


@_user_command(
    "CLUSTER KEYSLOT", 3, since="3.0.0", summary="Compute a key's hash slot", complexity="O(N) with N bytes",
    syntax="key:string",
)  # fmt: skip
def keyslot(context: SessionContext, argv: list[bytes]) -> Any:
    return key_slot(argv[2])


def _maybe_owner(context: SessionContext, slot: int) -> Shard | None:
    """None if the slot's shard was not created here yet."""
    shard_index, shards = context.node.slot_map.owners[slot], context.node.shards
    return shards[shard_index].shard if shard_index < len(shards) else None


def _keys_in(context: SessionContext, slot: int) -> Iterator[bytes]:
    if (shard := _maybe_owner(context, slot)) is None:
        return iter(())
    return shard.keyspace.databases[0].keys_in_slot(slot, shard.read_clock.expiry_cutoff_ms)


@_user_command(
    "CLUSTER COUNTKEYSINSLOT", 3, since="3.0.0", summary="Count the keys that this node has in a slot",
    complexity="O(N) with N keys in the slot", syntax="slot", traits="after_replies reports_data",
)  # fmt: skip
def countkeysinslot(context: SessionContext, argv: list[bytes]) -> Any:
    slot = parse.integer(argv[2])
    if not 0 <= slot <= _LAST_SLOT:
        raise CommandError("ERR Invalid slot")
    if (shard := _maybe_owner(context, slot)) is None:
        return 0
    return shard.keyspace.databases[0].count_in_slot(slot, shard.read_clock.expiry_cutoff_ms)


@_user_command(
    "CLUSTER GETKEYSINSLOT", 4, since="3.0.0", summary="List this node's keys in a slot",
    complexity="O(N) with N keys in the slot", tips=("nondeterministic_output",), syntax="slot count",
    traits="after_replies reports_data",
)  # fmt: skip
def getkeysinslot(context: SessionContext, argv: list[bytes]) -> Any:
    slot = parse.integer(argv[2])
    count = parse.integer(argv[3])
    if not 0 <= slot <= _LAST_SLOT or count < 0:
        raise CommandError("ERR Invalid slot or number of keys")
    return list(islice(_keys_in(context, slot), count))


@_user_command(
    "CLUSTER SLOT-STATS", -4, since="8.2.0", summary="Report key counts and resource usage per slot",
    complexity="O(N) with N keys in those slots", tips=("nondeterministic_output", "request_policy:all_shards"),
    syntax="filter=({SLOTSRANGE start-slot end-slot}|{ORDERBY metric [LIMIT limit] [order=ASC|DESC]})",
    traits="after_replies reports_data",
)  # fmt: skip
def slot_stats(context: SessionContext, argv: list[bytes]) -> Any:
    first = 0
    last = _LAST_SLOT
    limit = SLOT_COUNT
    metric = 0
    descending = False
    is_sorted = False
    how = argv[2].lower()
    if how == b"slotsrange" and len(argv) == 5:
        first, last = (parse.integer_in(word, 0, _LAST_SLOT, "ERR Invalid or out of range slot") for word in argv[3:])
        if first > last:
            raise CommandError(f"ERR Start slot number {first} is greater than end slot number {last}")
    elif how == b"orderby":
        metrics = _METRICS if context.node.settings.cluster_slot_stats_enabled else _METRICS[:1]
        if argv[3].lower() not in metrics:
            raise CommandError("ERR Unrecognized sort metric for ORDERBY.")
        metric = metrics.index(argv[3].lower())
        is_sorted = True
        limit, descending = _limit_and_order(argv[4:])
    else:
        raise CommandError(errors.SYNTAX)

    def steps() -> Steps[Any]:
        found = list(enumerate((yield from _slot_stats(context.node, first, last)), first))
        if is_sorted:
            found.sort(key=lambda each: -each[1][metric] if descending else each[1][metric])
        return [[slot, Map(list(zip(_METRICS, stats, strict=False)))] for slot, stats in found[:limit]]

    return context.answer(steps())


def _limit_and_order(args: list[bytes]) -> tuple[int, bool]:
    """Parse LIMIT and ASC or DESC; return the limit and whether the order is descending."""
    limit = None
    order = None
    while args:
        word = args.pop(0).lower()
        if word == b"limit" and args and limit is None:
            limit = parse.integer_in(args.pop(0), 1, SLOT_COUNT, _BAD_LIMIT)
        elif word in (b"asc", b"desc") and order is None:
            order = word
        else:
            raise CommandError(errors.SYNTAX)
    return limit or SLOT_COUNT, order != b"asc"


def _slot_stats(node: Node, first: int, last: int) -> Generator[None, None, list[list[int]]]:
    """Collect the key count of each slot from `first` to `last`, plus the other metrics if they are enabled."""
    owners = node.slot_map.owners
    metrics = len(_METRICS) if node.settings.cluster_slot_stats_enabled else 1
    found = [[0] * metrics for _ in range(first, last + 1)]
    for shard_index in sorted({*owners[first : last + 1]}.intersection(range(len(node.shards)))):
        shard = node.shards[shard_index].shard
        while shard.keyspace.databases[0].count_slots(COUNTED_KEYS):
            yield
        for slot, count in _within(shard.keyspace.databases[0].count_by_slot(), first, last):
            if owners[slot] == shard_index:
                found[slot - first][0] = count
        yield
        for slot, usage in () if shard.executor.slots is None else _within(shard.executor.slots.by_slot, first, last):
            if owners[slot] == shard_index:
                found[slot - first][1:] = usage.nanoseconds // 1000, usage.bytes_in, usage.bytes_out
    return found


def _within(by_slot: Mapping[int, Any], first: int, last: int) -> list[tuple[int, Any]]:
    """The items for a range of slots, visiting the range or the items, whichever has fewer."""
    slots = range(first, last + 1) if last - first < len(by_slot) else by_slot
    return [(slot, by_slot[slot]) for slot in slots if first <= slot <= last and slot in by_slot]
