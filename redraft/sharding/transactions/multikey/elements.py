"""Pops and moves as ordinary single-key commands, so that their cost does not depend on the collections' sizes."""

from __future__ import annotations

from redraft.commands.bulk_moves import parse_move
from redraft.commands.command import Command, Reply
from redraft.commands.key_finders import NumkeysFinder
from redraft.commands.lists import move_ends
from redraft.errors import CommandError
from redraft.sharding.transactions.multikey.scratch import reply_without_keys
from redraft.sharding.transactions.prediction.calls import ShardCalls


def pop_first(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Try a multi-key pop on one key after another."""
    nothing = reply_without_keys(calls, command, argv)
    positions = command.key_positions(argv)
    before = argv[: positions[0]]
    after = argv[positions[-1] + 1 :]
    if isinstance(command.find_keys, NumkeysFinder):
        before[-1] = b"1"
    for at in positions:
        reply = calls.call(calls.shard_of(argv[at]), database, [*before, argv[at], *after])
        is_other_key = isinstance(reply, list) and reply[0] != argv[at]  # only a prediction can be
        if isinstance(reply, (list, CommandError)) and not is_other_key:
            return reply
    return nothing


def move_element(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute LMOVE, RPOPLPUSH or one of their blocking forms."""
    nothing = reply_without_keys(calls, command, argv)
    source, target = argv[1:3]
    from_left, to_left = move_ends(argv)
    error = _call(calls, database, b"LLEN", target)
    if isinstance(error, CommandError):
        return error if _call(calls, database, b"EXISTS", source) else nothing
    element = _call(calls, database, b"LPOP" if from_left else b"RPOP", source)
    if isinstance(element, bytes):
        _call(calls, database, b"LPUSH" if to_left else b"RPUSH", target, element)
    return element


def move_elements(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute LMOVEM or BLMOVEM."""
    nothing = reply_without_keys(calls, command, argv)
    move = parse_move(argv)
    length = _call(calls, database, b"LLEN", move.source)
    error = _call(calls, database, b"LLEN", move.target)
    if isinstance(length, CommandError):
        return length
    if isinstance(length, int) and length < move.min_count:
        return nothing
    if isinstance(error, CommandError):
        return error
    popped = _call(calls, database, move.pop_name, move.source, b"%d" % move.max_count)
    if not (isinstance(popped, list) and {*map(type, popped)} == {bytes}):  # an error or a wrong prediction
        return popped
    block = move.arranged(popped)
    _call(calls, database, *move.push_call(block))
    return block


def move_member(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute SMOVE."""
    source, target, member = argv[1:]
    error = _call(calls, database, b"SCARD", target)
    if isinstance(error, CommandError):
        return error if _call(calls, database, b"EXISTS", source) else 0
    removed = _call(calls, database, b"SREM", source, member)
    if removed == 1:
        _call(calls, database, b"SADD", target, member)
    return removed


def _call(calls: ShardCalls, database: int, name: bytes, key: bytes, *arguments: bytes) -> Reply:
    return calls.call(calls.shard_of(key), database, [name, key, *arguments])
