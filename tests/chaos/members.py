"""Removes, adds and replaces members of a running cluster.

After a fault, `reconcile` restores the cluster's size: removed nodes must have exited on their own, and new ones join.
Violations are collected in `findings`.
"""

from __future__ import annotations

import random
from typing import Any

from chaos.nodes import Nodes
from redraft.testing import wait_until
from support.processes import ReplyError

CHANGE_SECONDS = 12.0
"""A node waits ten seconds for a membership change."""
SETTLE_SECONDS = 40.0
NOT_DONE = ("ERR ", "CLUSTERDOWN ", "LOADING ")
"""Error prefixes that guarantee that nothing changed."""


class Members:
    """Manages the membership of a cluster with a fixed target size."""

    def __init__(self, nodes: Nodes, random_: random.Random) -> None:
        self._nodes = nodes
        self._random = random_
        self._size = len(nodes.ids)
        self.findings: list[str] = []
        self.changed = False
        """Whether membership may have changed since the last `reconcile`."""

    def table(self) -> dict[int, str] | None:
        """Return the members' roles by ID according to the leader, or None without a leader."""
        leader = self._nodes.leader()
        rows = None if leader is None else self._nodes.ask(leader, "REDRAFT", "MEMBERS")
        if not isinstance(rows, list):
            return None
        members = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
        return {member[b"id"]: member[b"role"].decode() for member in members}

    def remove(self, node: int, *, ask: int) -> str:
        """Request a node's removal through node `ask` and return the reply. The node may then exit."""
        self.changed = True
        number = self._nodes.id_of(node)
        assert number is not None
        self._nodes.may_end(node)
        output = _reply_text(self._nodes.ask(ask, "REDRAFT", "REMOVE", str(number), seconds=CHANGE_SECONDS))
        self._note(node, output)
        return output

    def remove_id(self, number: int | None, *, ask: int) -> str:
        """Request the removal of a wiped node by ID and return the reply."""
        self.changed = True
        return _reply_text(self._nodes.ask(ask, "REDRAFT", "REMOVE", str(number), seconds=CHANGE_SECONDS))

    def replace(self, old: int, new: int, *, ask: int) -> str:
        """Request that `new` replace `old` and return the reply."""
        self.changed = True
        numbers = [self._nodes.id_of(each) for each in (old, new)]
        assert None not in numbers
        self._nodes.may_end(old)
        output = _reply_text(self._nodes.ask(ask, "REDRAFT", "REPLACE", *map(str, numbers), seconds=CHANGE_SECONDS))
        self._note(old, output)
        return output

    def _note(self, node: int, output: str) -> None:
        """Record the outcome of a removal request."""
        if output == "OK":
            self._nodes.leaving.add(node)
        elif not output.startswith(NOT_DONE):
            self._nodes.doubtful.add(node)

    def join(self, to: int | None = None, *, wait: bool = True) -> int:
        """Join a new node and return it, by default once it is a voter. Raises TimeoutError."""
        self.changed = True
        sure = [each for each in self._nodes.ids if self._nodes.runs(each) and self._votes(each)]
        node = self._nodes.add(to or (sure or self._nodes.ids)[0])
        self._nodes.start(node)
        self._nodes.ids = [*self._nodes.ids, node]
        if wait:
            wait_until(lambda: self._votes(node), f"node {node} does not become a voter", SETTLE_SECONDS)
        return node

    def _votes(self, node: int) -> bool:
        number, table = self._nodes.id_of(node), self.table()
        return number is not None and table is not None and table.get(number) in ("voter", "leader")

    def _is_member(self, node: int) -> bool:
        """Whether the leader lists a node as a member. Retries while there is no leader."""
        reported: list[dict[int, str]] = []

        def is_reported() -> bool:
            if (table := self.table()) is not None:
                reported.append(table)
            return bool(reported)

        wait_until(is_reported, "no leader names the members", SETTLE_SECONDS)
        return self._nodes.id_of(node) in reported[0]

    def reconcile(self) -> None:
        """Restore the cluster's size. All nodes must be up and connected. Raises TimeoutError."""
        if not self.changed:
            return
        wait_until(self._rests, "changes do not come to an end", SETTLE_SECONDS)
        wait_until(
            lambda: None not in map(self._nodes.id_of, self._nodes.ids), "a new node is not taken in", SETTLE_SECONDS
        )
        wait_until(self._rests, "changes do not come to an end", SETTLE_SECONDS)
        for node in list(self._nodes.ids):
            if not self._is_member(node):
                self._see_off(node)
        while len(self._nodes.ids) > self._size:
            node = self._random.choice(self._nodes.ids)
            output = self.remove(node, ask=self._random.choice([each for each in self._nodes.ids if each != node]))
            if output == "OK":
                self._see_off(node)
        while len(self._nodes.ids) < self._size:
            self.join()
        self.changed = False

    def _rests(self) -> bool:
        """Whether no node is joining or leaving."""
        table = self.table()
        return table is not None and {*table.values()} == {"leader", "voter"}

    def _see_off(self, node: int) -> None:
        """Check that a removed node exits on its own, and retire it."""
        if self._nodes.runs(node) and self._nodes.wait_until_it_ends(node, SETTLE_SECONDS) is None:
            self.findings.append(f"node {node} was removed, and still runs: {self._nodes.last_line(node)}")
        self._nodes.retire(node)


def _reply_text(reply: Any) -> str:
    if reply is None:
        return "no answer"
    if isinstance(reply, bytes):
        return reply.decode()
    return str(reply) if isinstance(reply, ReplyError) else repr(reply)
