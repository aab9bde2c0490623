"""XREAD and XREADGROUP, one stream at a time."""

from __future__ import annotations

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.context import Context
from redraft.commands.stream_arguments import parse_read, parse_read_options
from redraft.commands.stream_limits import ReadBudget
from redraft.errors import CommandError
from redraft.resp.reply import NIL_ARRAY, OK, PairMap
from redraft.sharding.transactions.multikey.fan_out import checked
from redraft.sharding.transactions.multikey.scratch import reply_without_keys
from redraft.sharding.transactions.multikey.shard_reads import internal_read
from redraft.sharding.transactions.prediction.calls import ShardCalls


@internal_read("REDRAFT CHECK-READ", -3, summary="Report the error of an XREADGROUP call without executing it")
def check_read(context: Context, argv: list[bytes]) -> Reply:
    parse_read(context, argv[2:], in_group=True)
    return OK


def read_streams(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Read each stream. XREADGROUP delivers nothing unless all its streams, groups and ids are valid."""
    positions = command.key_positions(argv)
    options = argv[: positions[0]]
    count = len(positions)
    if len(options) + 2 * count != len(argv):
        return reply_without_keys(calls, command, argv)  # a syntax error
    parts = [(calls.shard_of(argv[at]), [*options, argv[at], argv[at + count]]) for at in positions]
    in_group = command.kind is Kind.DATA_WRITE
    if in_group:
        checked(calls, [calls.call(shard, database, [b"REDRAFT", b"CHECK-READ", *part]) for shard, part in parts])
    try:
        read = parse_read_options(None, argv, in_group=in_group)
    except CommandError:
        return reply_without_keys(calls, command, argv)  # its text depends on the reported version
    if in_group and read.limits is not None:
        return _deliver_within(calls, database, parts, read.max_count, ReadBudget(read.limits))
    replies = checked(calls, [calls.call(shard, database, part) for shard, part in parts])
    found = PairMap(reply[0] for reply in replies if isinstance(reply, PairMap))
    return (found if read.limits is None else _cut(found, ReadBudget(read.limits))) or NIL_ARRAY


def _cut(found: PairMap, budget: ReadBudget) -> PairMap:
    """Apply XREAD's limits to streams that were read independently, which takes one round trip for all."""
    kept = PairMap()
    for key, entries in found:
        if budget.admits(key):
            fitting = entries[: budget.allowance(key, len(entries), entries)]
            budget.spend(key, fitting)
            kept.append((key, fitting))
    return kept


def _deliver_within(
    calls: ShardCalls, database: int, parts: list[tuple[int, list[bytes]]], count: int, budget: ReadBudget
) -> Reply:
    """Execute each stream's XREADGROUP with the limits that the earlier ones have left."""
    found = PairMap()
    for shard, (*options, keyword, key, after) in parts:
        if budget.admits(key):
            argv = [*options, *budget.remaining_options(count), keyword, key, after]
            (reply,) = checked(calls, [calls.call(shard, database, argv)])
            if isinstance(reply, PairMap):
                budget.spend(*reply[0])
                found.append(reply[0])
    return found or NIL_ARRAY
