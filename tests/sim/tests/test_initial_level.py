"""A simulated cluster starts at the newest feature level that its initial members share."""

from __future__ import annotations

import pytest

from redraft.ids import METADATA_GROUP
from redraft.levels import FIRST, HANDSHAKE_LEVELS, NEWEST
from sim.machines.events import SECOND
from sim.runs.cluster import Cluster
from sim.workloads.short_connection import ShortConnection
from sim.workloads.single_request import SingleRequest
from support.newer import NEWER


def start(cluster: Cluster) -> None:
    cluster.start()
    cluster.run_until(lambda: len(cluster.up()) == len(cluster.machines), SECOND, "a node did not start")


def eval_everywhere(cluster: Cluster) -> list[object]:
    replies: list[object] = []
    for machine in cluster.up():
        script = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, f"key{machine.number}")
        SingleRequest(cluster, machine, script, replies.append)
    cluster.run_until(lambda: len(replies) == len(cluster.up()), 10 * SECOND, "EVAL got no reply")
    return replies


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("size", "shards", "copies"), [(1, 1, 0), (3, 1, 0), (3, 3, 0), (3, 3, 1)])
def test_eval_succeeds_as_the_first_command(size: int, shards: int, copies: int) -> None:
    cluster = Cluster(size, shards=shards, copies=copies)
    start(cluster)
    assert eval_everywhere(cluster) == [1] * size


@pytest.mark.parametrize("copies", [0, 1])
def test_a_cross_shard_transaction_succeeds_as_the_first_request(copies: int) -> None:
    cluster = Cluster(3, shards=2, copies=copies)
    start(cluster)
    assert cluster.group_of("a") != cluster.group_of("b")
    client = ShortConnection(cluster.machines[1], lambda _: None)
    client.send(("MULTI",), ("INCR", "a"), ("INCR", "b"), ("EXEC",))
    cluster.run_until(lambda: len(client.replies) == 4, 10 * SECOND, "EXEC got no reply")
    assert client.replies[-1] == [1, 1]


def test_a_script_spans_shards_although_its_leader_does_not_know_the_level_yet() -> None:
    cluster = Cluster(3, shards=2)
    start(cluster)
    cluster.run_until(lambda: cluster.leader(METADATA_GROUP) is not None, 10 * SECOND, "no metadata leader")
    first = cluster.leader(METADATA_GROUP)
    late, group = next(each for each in cluster.up() if each is not first), cluster.group_of("a")
    cluster.lagging = METADATA_GROUP, late.id
    cluster.run(2 * SECOND)
    if (leader := cluster.leader(group)) is not late:
        shard_ctx = leader.shard_ctx(group)
        shard_ctx.activate()
        shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, late.id)
    cluster.run_until(lambda: cluster.leader(group) is late, SECOND, "no transfer")
    replies: list[object] = []
    SingleRequest(cluster, first, ("EVAL", "return redis.call('DEL', 'b')", 1, "a"), replies.append)
    cluster.run(SECOND)
    assert late.node.table.level < first.node.table.level == NEWEST
    cluster.lagging = None
    cluster.run(2 * SECOND)
    assert replies == [0]


def test_a_member_that_fails_after_its_handshakes_does_not_lower_the_level() -> None:
    cluster = Cluster()
    start(cluster)
    cluster.run_until(
        lambda: not any(each.node.network.bootstrap.in_progress for each in cluster.up()), SECOND, "no handshake"
    )
    assert not any(each.node.config.metadata.version for each in cluster.up())
    cluster.up()[-1].kill()
    assert eval_everywhere(cluster) == [1, 1]
    assert [each.node.config.metadata.level for each in cluster.up()] == [NEWEST] * 2


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("oldest", [FIRST, HANDSHAKE_LEVELS - 1, NEWEST])
def test_mixed_versions_start_at_the_level_of_the_oldest(oldest: int) -> None:
    cluster = Cluster()
    for machine, level in zip(cluster.machines.values(), (NEWER, oldest, NEWER), strict=True):
        machine.level = level
    start(cluster)
    expected = "ERR 'eval' needs feature level 4" if oldest == FIRST else "1"
    assert [str(each).partition(",")[0] for each in eval_everywhere(cluster)] == [expected] * 3
    cluster.run(SECOND)
    for machine in cluster.up():
        assert machine.node.config.metadata.level == oldest
        assert machine.node.memory.eviction_hold.is_active == (oldest == FIRST)
