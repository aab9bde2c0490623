"""Executes the multi-key reads of many clients with one call per shard, on a node that holds the shards' leases.

This applies to commands that reply with one element per key. With a and c in one shard and b and d in another,
`MGET a b` and `MGET c d` execute as `MGET a c` and `MGET b d`. As in a bulk run (`shard.executor`), each call is
recorded with the mean duration, so reads are not merged while statistics need individual figures.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import islice

from redraft.commands.command import Command, Kind, Reply
from redraft.node.clients.no_touch import NO_TOUCH_FLAG
from redraft.node.shards.context import ShardContext
from redraft.node.transactions.attempt import Environment
from redraft.node.transactions.client_operations import CommandPipeline
from redraft.node.transactions.local_reads import may_read_locally
from redraft.node.transactions.operation import Operation
from redraft.node.transactions.splitting import is_splittable, policy_of
from redraft.resp.budget import UNLIMITED
from redraft.resp.encoder import encode_each
from redraft.shard.error_counts import ErrorCounts
from redraft.shard.executor import RUN_NS
from redraft.slots import slots_of

MAX_OPERATION_KEYS = 500
"""A larger read is not merged, since it may be slow enough for SLOWLOG."""
MAX_MERGED_KEYS = 2000
"""No more reads are merged at this many keys, which take less than a time slice."""


def is_mergeable(command: Command) -> bool:
    """Whether a command is a read whose arguments are all keys, each with its own element of the reply."""
    return (
        command.kind is Kind.DATA_READ
        and (command.first_key, command.last_key, command.key_step) == (1, -1, 1)
        and is_splittable(command)
        and not policy_of(command, "response_policy")
    )


class MergeableReads(CommandPipeline):
    """A client's calls of one command for which `is_mergeable` holds."""


def read_merged(env: Environment, queue: list[Operation]) -> list[Operation]:
    """Complete the mergeable reads that need no lock. Returns the other operations, in order."""
    groups: defaultdict[tuple[Command, int], list[MergeableReads]] = defaultdict(list)
    done: set[Operation] = set()
    for operation in queue:
        if type(operation) is MergeableReads and not (operation.has_units or NO_TOUCH_FLAG in operation.session.flags):
            groups[operation.called[0], operation.session.database].append(operation)
    for (command, database), group in groups.items():
        for operations, keys in _batches(group):
            if _complete(env, command, database, operations, keys):
                done.update(operations)
    return [each for each in queue if each not in done] if done else queue


def _batches(group: list[MergeableReads]) -> Iterator[tuple[list[MergeableReads], list[bytes]]]:
    keys: list[bytes] = []
    start = 0
    for end, operation in enumerate(group, 1):
        for argv in operation.commands:
            keys += argv[1:]
        if len(keys) >= MAX_MERGED_KEYS or end == len(group):
            yield group[start:end], keys
            keys, start = [], end


def _complete(
    env: Environment, command: Command, database: int, operations: list[MergeableReads], keys: list[bytes]
) -> bool:
    """Read the operations' keys and reply to their clients. Returns False if they need the commit protocol."""
    executor = env.node.shards[0].shard.executor
    if executor.slow_ns < RUN_NS or executor.slots is not None:
        return False
    budget = executor.read_context.replies
    # A shard's call is no client's, so its size and count are attributed to the clients' calls below.
    before, started_ns = (budget.unmetered_bytes, command.calls, command.latency_buckets.copy()), command.nanoseconds
    budget.unmetered_bytes = UNLIMITED
    try:
        values = _read_keys(env, command, database, keys)
        size = UNLIMITED - budget.unmetered_bytes
    finally:
        budget.unmetered_bytes, command.calls, command.latency_buckets[:] = before
    if values is None:
        return False
    calls = sum([len(each.commands) for each in operations])
    command.calls += calls
    command.latency_buckets[((command.nanoseconds - started_ns) // calls).bit_length()] += calls
    env.statistics.reads += len(operations)
    if is_unmetered := size <= budget.unmetered_bytes:
        budget.unmetered_bytes -= size
    for operation in operations:
        session = operation.session
        replies: list[Reply] = [list(islice(values, len(argv) - 1)) for argv in operation.commands]
        if not is_unmetered:
            replies = [executor.limited(command, session, reply) for reply in replies]
        operation.respond(session, encode_each(replies, session.protocol))
    return True


def _read_keys(env: Environment, command: Command, database: int, keys: list[bytes]) -> Iterator[Reply] | None:
    """The reply element of each key, read at one instant; None if a shard cannot answer now."""
    targets = list(map(env.slot_map.owners.__getitem__, slots_of(keys)))
    argvs = {shard: [command.name.encode()] for shard in sorted({*targets})}
    if not may_read_locally(env.node, env.slot_map, env.availability, argvs):
        return None
    for shard, key in zip(targets, keys, strict=True):
        argvs[shard].append(key)
    time_ms = max([env.node.shards[shard].clocks.now_ms() for shard in argvs])
    elements: dict[int, Iterator[Reply]] = {}
    for shard, argv in argvs.items():
        reply = _read_shard(env.node.shards[shard], command, argv, database, time_ms)
        if not isinstance(reply, list):
            return None
        elements[shard] = iter(reply)
    return map(next, map(elements.__getitem__, targets))


def _read_shard(shard_ctx: ShardContext, command: Command, argv: list[bytes], database: int, time_ms: int) -> Reply:
    """Execute one shard's call. An error is not counted, since the clients' calls are then executed separately."""
    read_clock = shard_ctx.shard.read_clock
    executor, failed_calls, clock_ms = shard_ctx.shard.executor, command.failed_calls, read_clock.clock_ms
    errors, executor.errors = executor.errors, ErrorCounts()
    read_clock.set_clock(time_ms)
    try:
        replies = shard_ctx.access.read([(None, 1)], command, [argv], database)
    finally:
        read_clock.set_clock(clock_ms)
        executor.errors, command.failed_calls = errors, failed_calls
    return None if replies is None else replies[0]
