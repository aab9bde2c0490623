"""Lets a command follow links (`commands.links`) across the shards of a transaction."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from redraft.acl.requirements import READ
from redraft.commands.command import Command, Kind, Reply
from redraft.commands.unfinished import Steps, finished
from redraft.errors import CommandError
from redraft.node.base.coroutines import error_reply
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext
from redraft.sharding.transactions.prediction.calls import Continuation, Continuing, Paused, ShardCalls

log = logging.getLogger("redraft.node")


def follow_links(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute a call by its command's `follow`. An error is returned or raised."""
    assert command.links is not None
    assert command.links.follow is not None
    return command.links.follow(_CrossShardCalls(calls, database), argv)


class _CrossShardCalls:
    """Implements `LinkedReads`."""

    def __init__(self, calls: ShardCalls, database: int) -> None:
        self._calls = calls
        self._database = database
        self._may_continue = calls.continuing is not Continuing.NEVER
        self._writes = 0

    @property
    def is_predicting(self) -> bool:
        return self._calls.is_predicting

    def call(self, argv: list[bytes]) -> Reply:
        command = self._calls.table.lookup_logged(argv)
        reply = self._calls.execute_unnamed(command, argv, self._database)
        self._writes += command.kind is Kind.DATA_WRITE and not isinstance(reply, CommandError)
        return reply

    @contextmanager
    def all_or_nothing(self) -> Iterator[None]:
        writes = self._writes
        try:
            yield
        except CommandError as error:
            if self._writes != writes:
                self._calls.refuse_unit(error.text)
            raise

    def call_shards(self, argv_for: Callable[[bool], list[bytes]], key: bytes | None = None) -> list[Reply]:
        calls = self._calls
        return [
            calls.call(shard, self._database, argv_for(self._may_continue and calls.remote_shard(shard) is None))
            for shard in (calls.all_shards() if key is None else [calls.shard_of(key)])
        ]

    def may_read(self, key: bytes) -> bool:
        session = self._calls.session
        return session is None or session.permissions is None or session.permissions.allows_key(key, READ)

    def exceeds_reply_limit(self, size: int) -> bool:
        return self._calls.node.clients.limits.replies.exceeds_limit(size)

    def postpone(self) -> None:
        raise Paused

    def finish(self, steps_for: Callable[[int], Steps]) -> Reply:
        session = self._calls.session
        if session is None or not self._may_continue:
            return finished(steps_for(0))
        return _InSlices(self._calls.node, steps_for(session.protocol))


class _InSlices(Continuation):
    """The steps of a read, which run as an incremental command."""

    def __init__(self, node: NodeResources[ShardContext], steps: Steps) -> None:
        self._node = node
        self._steps = steps

    def start(self, on_done: Callable[[Reply], None]) -> None:
        self._node.scheduler.begin[lambda: self._node.clients.incremental.start(self._reply(), on_done)] = None
        self._node.scheduler.request_tick()

    def _reply(self) -> Steps:
        try:
            return (yield from self._steps)
        except Exception as error:  # noqa: BLE001 - `error_reply` logs or raises it
            return error_reply(error, log, "a read of several keys")

    def discard(self) -> None:
        self._steps.close()
