"""A member can delay its campaign in favor of others, but a leader is still elected."""

from __future__ import annotations

import pytest
from raft.cluster import Cluster

from redraft.ids import NodeId


@pytest.mark.parametrize("pre_vote", [True, False])
def test_electable_members_campaign_even_if_only_they_delay_their_campaigns(*, pre_vote: bool) -> None:
    """Member 3 lacks an entry."""
    cluster = Cluster(3, pre_vote=pre_vote)
    members = [member.raft for member in cluster.members.values()]
    members[0].campaign()
    cluster.settle()
    cluster.cut = lambda message: NodeId(3) in (message.sender, message.to)
    members[0].propose(b"entry")
    cluster.settle()
    cluster.crash(cluster.members[NodeId(1)])
    cluster.cut = lambda message: False
    cluster.members[NodeId(1)].up = True
    cluster.members[NodeId(1)].start()
    members[0] = cluster.members[NodeId(1)].raft
    members[0].delays_campaign = members[1].delays_campaign = True
    for _ in range(500):
        for raft in members:
            raft.tick(-1)
        cluster.settle()
        if any(raft.leader is not None for raft in members[:2]):
            return
    raise AssertionError("nobody leads")


@pytest.mark.parametrize("known", [(2, 2), (2, 3), (1, 1)], ids=["one", "each itself", "the one that is lost"])
def test_a_known_successor_campaigns_first_and_random_timeouts_are_the_fallback(known: tuple[int, int]) -> None:
    cluster = Cluster(3)
    members = [member.raft for member in cluster.members.values()]
    members[0].campaign()
    cluster.settle()
    cluster.crash(cluster.members[NodeId(1)])
    members[1].successor, members[2].successor = map(NodeId, known)
    ticks = 0
    while not any(raft.leader is not None for raft in members[1:]):
        ticks += 1
        assert ticks < 100
        for raft in members[1:]:
            raft.tick(-1)
        cluster.settle()
    if known == (2, 2):
        assert (members[1].leader is not None, ticks <= members[1].election_ticks + 2) == (True, True)


def test_a_successor_that_delays_its_campaign_goes_last() -> None:
    cluster = Cluster(3)
    members = [member.raft for member in cluster.members.values()]
    members[0].campaign()
    cluster.settle()
    cluster.crash(cluster.members[NodeId(1)])
    members[1].successor = members[2].successor = NodeId(2)
    members[1].delays_campaign = True
    members[2]._timeout_ticks = 2 * members[2].election_ticks - 1  # the longest random timeout
    for _ in range(3 * members[2].election_ticks):
        for raft in members[1:]:
            raft.tick(-1)
        cluster.settle()
    assert members[2].leader is not None
