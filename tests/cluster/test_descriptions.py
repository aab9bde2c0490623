"""The log has changes of the cluster in words, and no names of classes."""

from __future__ import annotations

import pytest

from redraft.cluster.changes import Admit, Announce, Change, Drop, Found, Left, Retire, Rise, Survive
from redraft.cluster.descriptions import change_in_words, members_in_words
from redraft.cluster.records import NodeRecord
from redraft.ids import GroupId, NodeId
from redraft.raft.membership import ChangeKind, ConfChange, MemberChange


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (
            Found({NodeId(1): NodeRecord("a:1"), NodeId(2): NodeRecord("b:1")}),
            "the cluster is founded by node 1 at a:1, node 2 at b:1",
        ),
        (Announce(NodeId(3), "a:2", "abc", 2), "node 3 is at a:2, and knows feature level 2"),
        (Left(GroupId(1), NodeId(3)), "node 3 has left shard 1"),
        (Drop(NodeId(3)), "node 3 is of the cluster no more"),
        (Survive(NodeId(3)), "node 3 goes on alone"),
        (Rise(2), "feature level 2 is in use"),
        (Admit("10.0.0.4:6379", "abc"), "the node at 10.0.0.4:6379 is admitted to the cluster"),
        (Retire(NodeId(3)), "node 3 is to leave the cluster"),
        (Retire(NodeId(3), NodeId(4)), "node 4 is to take the place of node 3"),
    ],
    ids=lambda value: "" if isinstance(value, str) else type(value).__name__,
)
def test_every_change_of_the_table(change: Change, words: str) -> None:
    assert change_in_words(change) == words


def test_every_change_of_members() -> None:
    change = ConfChange(tuple(MemberChange(kind, NodeId(node)) for node, kind in enumerate(ChangeKind, 1)))
    assert members_in_words(change) == "node 1 becomes a voter, node 2 becomes a learner, node 3 is taken out"
