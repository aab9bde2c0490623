"""A checkpoint includes every acknowledged write, even if the node that is asked lags or was deposed."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any

import pytest

from redraft.cli.backup import source
from redraft.cli.backup.cut import Replica
from redraft.cli.backup.records import Checkpoint, Position
from redraft.cli.backup.source import DivergedError, NoLeaderError, Source
from redraft.errors import UserError


@dataclass
class Node:
    """One of three replicas of a shard."""

    number: int
    commit: int
    leader: int | None = 2
    term: int = 1
    has_replica: bool = True
    consistency: bytes = b"lease"
    learns: dict[str, int] | None = None
    """The state that the replica learns from a linearizable read."""
    reads: int = 0
    address = "a node"

    def __call__(self, *words: str) -> Any:
        if words == ("DBSIZE",):
            self.reads += 1
            return vars(self).update(self.learns or {})
        shard = [
            b"id", 1, b"leader-id", self.leader, b"term", self.term, b"commit-index", self.commit,
            b"applied-index", self.commit if self.has_replica else None, b"replicas", [1, 2, 3],
        ]  # fmt: skip
        return {
            "TIME": [b"5", b"0"],
            "GET": [b"read-consistency", self.consistency],
            "STATUS": [b"cluster-id", b"c", b"node-id", self.number],
            "TABLE": [b"nodes", [[b"id", number, b"address", str(number)] for number in (1, 2, 3)]],
            "SHARDS": [shard],
            "ENTRIES": [b"", b"\x90", self.commit, self.commit, self.term],
        }[words[:2][-1]]

    def wait(self, seconds: float) -> None:
        pass


def source_of(*nodes: Node) -> Source:
    def reach(address: str) -> Node:
        if int(address or 1) > len(nodes):
            raise UserError("unreachable")
        return nodes[int(address or 1) - 1]

    return Source(reach)


def test_the_leaders_index_counts_and_a_stable_shard_is_read_only_once() -> None:
    cluster = source_of(near := Node(1, 3), Node(2, 7))
    assert ([cluster.checkpoint().indexes for _ in range(3)], near.reads) == ([{1: 7}] * 3, 1)


def test_a_deposed_leader_is_not_trusted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "POLL_SECONDS", 0)
    cluster = source_of(near := Node(1, 3, leader=1), Node(2, 7, term=2))
    cluster.checkpoint()
    near.learns = {"leader": 2, "term": 2}
    assert cluster.checkpoint().indexes == {1: 7}


def test_a_linearizable_read_stands_in_for_an_unreachable_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "REPLY_SECONDS", -1)
    assert source_of(Node(1, 3, learns={"commit": 7})).checkpoint().indexes == {1: 7}
    for node in (Node(1, 3, consistency=b"stale"), Node(1, 3, has_replica=False)):
        with pytest.raises(UserError, match="unreachable"):
            source_of(node).checkpoint()


def test_there_is_no_checkpoint_without_a_leader() -> None:
    with pytest.raises(NoLeaderError):
        source_of(Node(1, 3, leader=None)).checkpoint()


def test_another_term_at_the_archived_index_is_another_history() -> None:
    with pytest.raises(DivergedError):
        source_of(Node(1, 3, term=2)).read(1, Position(3, 1))


def test_a_node_that_dropped_its_replica_is_not_waited_for() -> None:
    cluster = source_of(near := Node(1, 3))
    cluster.wait_for(1, 3)
    near.has_replica = False
    with pytest.raises(UserError, match="no replica of shard 1"):
        cluster.wait_for(1, 4)


def test_a_shared_port_is_redialed_until_the_replica_answers() -> None:
    processes = (nullcontext(Node(number, 0)) for number in (1, 3, 1, 2))
    assert Replica(2, "shared").connect(lambda _: next(processes)).number == 2


@pytest.mark.parametrize(
    ("polls", "expected"),
    [([(1, 1)], (1, 1)), ([(2, 1), (3, 1)], (2, 1)), ([(2, 1), (2, 2)], (9, 9)), ([(2, 2)], (9, 9))],
)
def test_shards_are_locked_only_if_several_have_changed(
    monkeypatch: pytest.MonkeyPatch, polls: Any, expected: Any
) -> None:
    cluster = source_of(Node(1, 3))
    polled, cuts = ([Checkpoint(0, dict(enumerate(each))) for each in [(1, 1), *rest]] for rest in (polls, [(9, 9)]))
    monkeypatch.setattr(cluster, "_poll", lambda: polled.pop(0))
    monkeypatch.setattr(cluster, "_supports_cuts", lambda: True)
    monkeypatch.setattr(source, "make_cut", lambda _: cuts.pop(0))
    assert [tuple(cluster.checkpoint().indexes.values()) for _ in range(2)] == [(1, 1), expected]
