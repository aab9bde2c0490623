"""Faults that wipe, roll back, clone or corrupt a data directory.

One node is affected at a time, so a majority keeps all acknowledged writes. Violations are collected in `findings`.
"""

from __future__ import annotations

import os
import random
import shutil
import time
from contextlib import ExitStack, suppress

from chaos.members import Members
from chaos.nodes import Nodes
from redraft.testing import wait_until

END_SECONDS = 25.0
"""Timeout for a fenced node to exit."""
CATCH_UP_SECONDS = 60.0
REMOVALS = 20
MEANWHILE_ENTRIES = 100
"""Minimum number of entries that a rollback loses."""
FLIPS = 4
"""Bits flipped in each log file of a running node."""
FOUND, REPAIRED = "the Raft log is corrupt", "Raft log rebuilt"


class Directories:
    """Injects directory faults."""

    def __init__(self, nodes: Nodes, members: Members, random_: random.Random) -> None:
        self._nodes = nodes
        self._members = members
        self._random = random_

    def wipe(self, node: int) -> str:
        """Wipe a follower's directory and remove it from the cluster. An initial member is first restarted with its old
        command line and must be fenced."""
        nodes = self._nodes
        number = nodes.id_of(node)
        nodes.kill(node)
        shutil.rmtree(nodes.data(node))
        output = "is not started"
        if nodes.is_founder(node):
            nodes.start(node)
            status = nodes.wait_until_it_ends(node, END_SECONDS)
            output = nodes.last_line(node)
            if status is None:
                self._members.findings.append(f"node {node}, a founder that was wiped, goes on: {output}")
                nodes.kill(node)
        nodes.retire(node)
        for _ in range(REMOVALS):
            answer = self._members.remove_id(number, ask=self._random.choice(nodes.ids))
            if answer == "OK":
                break
            time.sleep(0.5)
        return f"node {node}: {output}; removed: {answer}"

    def restore(self, node: int) -> str:
        """Roll a follower's directory back to a recent copy. It must catch up without data loss."""
        nodes = self._nodes
        older = nodes.home(node) / "older"
        nodes.stop(node)
        shutil.copytree(nodes.data(node), older)
        nodes.start(node)
        self._catch_up(node, more=MEANWHILE_ENTRIES)
        nodes.kill(node)
        shutil.rmtree(nodes.data(node))
        older.rename(nodes.data(node))
        nodes.start(node)
        self._catch_up(node)
        return f"node {node}"

    def damage_log(self, node: int) -> str:
        """Flip bits in a running node's log and make it read them. It must repair the log and continue. Raises
        TimeoutError."""
        nodes = self._nodes
        # A restart moves the entries from memory to SST files.
        nodes.stop(node)
        nodes.start(node)
        nodes.wait_until_it_follows(node)
        before = len(nodes.log(node).read_bytes())

        def has_logged(words: str) -> bool:
            return words.encode() in nodes.log(node).read_bytes()[before:]

        with ExitStack() as files:
            places = []
            for path in sorted(nodes.data(node).glob("log/*.sst")):
                with suppress(FileNotFoundError):  # just compacted by RocksDB
                    file = files.enter_context(path.open("r+b")).fileno()
                    places += [(file, at) for at in self._random.sample(range(os.fstat(file).st_size // 2), FLIPS)]
            _flip(places)
            for shard in nodes.shards.applied(node):
                nodes.ask(node, "REDRAFT", "CHANGES", str(shard), "FROM", "-", seconds=END_SECONDS)
            time.sleep(0.2)  # log lines are written by a background thread
            if not has_logged(FOUND):
                _flip(places)  # undo, or a later start would fail
                return f"node {node} has not read the bits"
        wait_until(lambda: has_logged(REPAIRED), f"node {node} does not repair its log", END_SECONDS)
        self._catch_up(node)
        return f"node {node} has repaired its log"

    def _catch_up(self, node: int, more: int = 0) -> None:
        """Wait until a node has applied all current entries plus `more`. Raises TimeoutError."""
        nodes = self._nodes
        wanted = nodes.shards.furthest(nodes.ids)

        def has_caught_up() -> bool:
            has = nodes.shards.applied(node)
            lacks = [shard for shard, index in has.items() if index < wanted.get(shard, 0)]
            return bool(has) and not lacks and sum(has.values()) >= sum(wanted[shard] for shard in has) + more

        wait_until(has_caught_up, f"node {node} does not catch up", CATCH_UP_SECONDS)

    def copy(self, node: int) -> str:
        """Start a clone of a follower, which must be fenced."""
        nodes = self._nodes
        nodes.stop(node)
        twin = nodes.twin(node)
        nodes.start(node)
        self._catch_up(node)
        nodes.start(twin)
        status = nodes.wait_until_it_ends(twin, END_SECONDS)
        output = nodes.last_line(twin)
        if status is None:
            self._members.findings.append(f"node {twin}, a copy of node {node}, goes on: {output}")
        nodes.retire(twin)
        return f"node {node}: {output}"


def _flip(places: list[tuple[int, int]]) -> None:
    """Flip one bit at each (descriptor, offset)."""
    for file, at in places:
        os.pwrite(file, bytes([os.pread(file, 1, at)[0] ^ 4]), at)
