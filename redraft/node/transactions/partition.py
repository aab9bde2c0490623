"""Divides the commands of direct operations by shard, and puts their replies back in order."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable

from redraft.node.transactions.operation import Operation
from redraft.node.transactions.reply_limits import ReplyLimit
from redraft.node.transport.transaction_messages import Section


class Partition:
    """The direct commands of one batch. Every shard gets the operations in the same order."""

    def __init__(self, operations: Iterable[Operation], limit: ReplyLimit) -> None:
        self._limit = limit
        self.sections: dict[int, list[Section]] = {}
        self._positions: dict[int, list[int]] = {}
        self._starts: dict[Operation, int] = {}
        groups: dict[tuple[int, int], list[Operation]] = {}
        for operation in operations:
            groups.setdefault((operation.session.database, operation.session.protocol), []).append(operation)
        commands: list[list[bytes]] = []
        targets: list[int] = []
        clients: list[int] = []
        for (database, protocol), members in groups.items():
            first = len(commands)
            for operation in members:
                self._starts[operation] = len(commands)
                commands += operation.commands
                targets += operation.targets
                clients += [operation.session.id] * len(operation.targets)
            order, start = sorted(range(first, len(commands)), key=targets.__getitem__), 0
            while start < len(order):
                shard = targets[order[start]]
                end = bisect_right(order, shard, start, key=targets.__getitem__)
                positions, start = order[start:end], end
                senders = list(map(clients.__getitem__, positions))
                section = Section(database, protocol, list(map(commands.__getitem__, positions)), senders)
                self.sections.setdefault(shard, []).append(section)
                self._positions.setdefault(shard, []).extend(positions)
        self._replies = [b""] * len(commands)

    def store(self, shard: int, replies: list[bytes]) -> None:
        """Take a shard's replies, and drop those that exceed the limit."""
        self._limit.fit_encoded(self.sections.get(shard, []), replies)
        deque(map(self._replies.__setitem__, self._positions.get(shard, ()), replies), maxlen=0)

    def replies_of(self, operation: Operation) -> list[bytes]:
        """The replies to an operation's commands."""
        start = self._starts[operation]
        return self._replies[start : start + len(operation.commands)]
