"""Finds the cold keys of cross-shard work.

A coordinator prefetches from its own replicas before it takes any lock. A participant prefetches the rest while it
holds the lock, which delays that shard's writes but not its reads.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from redraft.commands.table import CommandTable
from redraft.commands.traits import WALKS_KEYS
from redraft.commands.value_keys import named_keys, value_keys
from redraft.keyspace.cache.staging import cold_among
from redraft.keyspace.cold.store import ColdKey
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext
from redraft.node.transport.transaction_messages import Probe, Submit
from redraft.shard.cold_keys import command_of, of_call, of_calls
from redraft.shard.shard import Shard
from redraft.sharding.transactions.operation import Operation
from redraft.slots import key_slot


def operation_keys(node: NodeResources[ShardContext], operation: Operation) -> Iterator[ColdKey]:
    """The keys of an operation that are cold on this node."""
    for number, argv in operation.calls():
        command = command_of(node.table, argv)
        if command is None:
            continue
        if WALKS_KEYS in command.traits and not command.has_keys and node.memory.value_cache.keys.spilled:
            for shard in [shard_ctx.shard for shard_ctx in node.shards]:
                yield from of_call(shard.keyspace, command, argv, number, shard.executor.read_context)
        read = dict.fromkeys(value_keys(command, argv))
        for key in named_keys(command, argv) if node.memory.value_cache.keys.spilled else read:
            index = node.slot_map.shard_indexes[key_slot(key)]
            if 0 <= index < len(node.shards) and (database := node.shards[index].shard.keyspace.databases.get(number)):
                yield from cold_among(database, [key] if key in read else (), [key])


def message_keys(shard: Shard, table: CommandTable, message: Probe | Submit) -> Iterator[ColdKey]:
    """The cold keys of a lock holder's message."""
    if isinstance(message, Probe):
        sections = [(database, [argv]) for database, argv in message.calls]
    else:
        sections = [(section.database, section.commands) for section in message.sections]
    for database, argvs in sections:
        yield from chain.from_iterable(of_calls(shard.keyspace, table, argvs, database, shard.executor.read_context))
