"""Chooses how a command that spans shards is executed. A new command needs no entry here: see `evaluation`."""

from __future__ import annotations

from collections.abc import Callable

from redraft.commands.command import Command, Kind, Reply
from redraft.sharding.transactions.multikey import elements, evaluation, fan_out, linked, streams
from redraft.sharding.transactions.prediction.calls import ShardCalls
from redraft.sharding.transactions.splitting import is_splittable

Strategy = Callable[[ShardCalls, Command, list[bytes], int], Reply]

_STRATEGIES: dict[str, Strategy] = {
    **dict.fromkeys(("blpop", "brpop", "lmpop", "blmpop"), elements.pop_first),
    **dict.fromkeys(("bzpopmin", "bzpopmax", "zmpop", "bzmpop"), elements.pop_first),
    **dict.fromkeys(("lmove", "blmove", "rpoplpush", "brpoplpush"), elements.move_element),
    **dict.fromkeys(("lmovem", "blmovem"), elements.move_elements),
    **dict.fromkeys(("xread", "xreadgroup"), streams.read_streams),
    "smove": elements.move_member,
    "msetnx": fan_out.msetnx,
    "msetex": fan_out.msetex,
    "scan": fan_out.scan,
    "clusterscan": fan_out.cluster_scan,
    "randomkey": fan_out.random_key,
}


def execute_spanning(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute a data command that uses several shards, without blocking. An error is returned or raised."""
    if command.links is not None and command.kind is Kind.DATA_READ:
        return linked.follow_links(calls, command, argv, database)
    if command.is_coordinated:
        assert command.handler is not None
        return command.handler((calls, command, database), argv)
    return _strategy_of(command)(calls, command, argv, database)


def _strategy_of(command: Command) -> Strategy:
    if command.name in _STRATEGIES:
        return _STRATEGIES[command.name]
    if not command.has_keys:
        return fan_out.broadcast
    return fan_out.split if is_splittable(command) else evaluation.evaluate
