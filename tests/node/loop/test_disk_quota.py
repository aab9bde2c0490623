"""When most nodes are low on disk space, only writes that need space are rejected."""

from __future__ import annotations

import pytest

from redraft.node.base.process_info import NoProcess
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.processes import ReplyError
from support.world import World


class Disk(NoProcess):
    """A fake disk that can be set to nearly full."""

    is_full = False
    left_bytes = 50 << 20
    """Free space when nearly full."""

    def disk_size(self) -> tuple[int, int]:
        """Report low or ample free space."""
        return (self.left_bytes if self.is_full else 1 << 40), 1 << 40


def disks(fleet: Fleet) -> dict[int, Disk]:
    """Give each node a disk."""
    found = {}
    for node, world in fleet.worlds.items():
        world.node.process = found[int(node)] = Disk()
    return found


def refused(answers: list[object]) -> list[bool]:
    """Return which commands were rejected for lack of space."""
    return [isinstance(each, ReplyError) and str(each).startswith("MISCONF the disks") for each in answers]


@pytest.mark.parametrize("asked", [1, 2])
def test_a_majority_must_have_free_disk_space(asked: int) -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    disk, client = disks(fleet), fleet[asked].connect()
    assert say(fleet, client, "SET a 1", "SET b 1") == [b"OK"] * 2
    disk[1].is_full = True
    fleet.pass_time(4 * RAFT_TICK_MS)
    assert say(fleet, client, "SET a 2") == [b"OK"]
    disk[2].is_full = True
    fleet.pass_time(4 * RAFT_TICK_MS)
    assert refused(say(fleet, client, "SET a 3", "LPUSH l 1", "EVAL return(redis.call('set','a','3')) 0")) == [True] * 3
    assert refused(say(fleet, client, "SET a 3", "SET a 4")) == [True] * 2
    assert say(fleet, client, "MULTI", "GET a", "DEL c", "EXEC")[-1] == [b"2", 0]
    assert say(fleet, client, "GET a", "DEL b", "EXPIRE a 100", "DBSIZE") == [b"2", 1, 1, 1]
    assert str(say(fleet, client, "MULTI", "SET a 3", "EXEC")[-1]).startswith("EXECABORT")
    disk[1].is_full = False
    fleet.pass_time(4 * RAFT_TICK_MS)
    assert say(fleet, client, "SET a 5", "GET a") == [b"OK", b"5"]


def test_an_unreachable_node_counts_as_full() -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    disk, client = disks(fleet), fleet[1].connect()
    disk[2].is_full = True
    fleet.pass_time(4 * RAFT_TICK_MS)
    assert say(fleet, client, "SET a 1") == [b"OK"]
    fleet.kill(3)
    fleet.pass_time(4 * RAFT_TICK_MS)
    assert refused(say(fleet, client, "SET a 2")) == [True]
    fleet.kill(1)
    fleet.start(3)
    disk = disks(fleet)
    fleet.pass_time(3000)
    assert say(fleet, fleet[fleet.leader()].connect(), "SET a 3") == [b"OK"]


def test_the_disk_quota_applies_to_a_single_node() -> None:
    world = World()
    world.node.process = disk = Disk()
    client = world.connect()
    disk.is_full = True
    world.node.raft_tick()
    assert refused([client("SET a 1")]) == [True]
    assert client("GET a") is None
    disk.is_full = False
    world.node.raft_tick()
    assert client("SET a 1") == b"OK"


def test_eviction_continues_while_the_disk_is_full() -> None:
    world = World(maxmemory_policy="allkeys-random")
    world.node.process = disk = Disk()
    client = world.connect()
    assert client("SET a 1") == b"OK"
    disk.is_full = True
    world.node.raft_tick()
    assert client("CONFIG SET maxmemory 1") == b"OK"
    world.finish()
    assert client("EXISTS a") == 0


def test_an_idle_node_low_on_disk_drops_the_log_retained_for_followers() -> None:
    """Otherwise it could stay full forever: writes are rejected, so no flush is triggered."""
    world = World()
    world.node.process = disk = Disk()
    client = world.connect()
    assert client("SET a 1") == b"OK"
    world.node.shards[0].flusher.request()
    world.finish()
    raft = world.node.shards[0].shard.raft
    assert world.node.shards[0].shard.logged_bytes_since_flush == 0
    assert raft.first_index < raft.last_index
    disk.is_full = True
    world.node.raft_tick()
    world.finish()
    assert raft.first_index > raft.last_index


def test_a_node_skips_a_flush_that_may_not_fit_on_disk() -> None:
    """A failed flush would stop a node that could keep running until space is freed."""
    world = World()
    world.node.process = disk = Disk()
    client = world.connect()
    assert client("SET a 1") == b"OK"
    disk.is_full, disk.left_bytes = True, 0
    for expected in (0, 0, 1):
        world.node.raft_tick()
        world.finish()
        assert refused([client("SET a 1")]) == [True]
        assert world.node.shards[0].flusher.flushes == expected
        disk.left_bytes += 30 << 20


def test_the_quota_applies_to_forwarded_transactions() -> None:
    """This includes the memory quota."""
    fleet = Fleet(3)
    fleet.elect(1)
    say(fleet, fleet[1].connect(), "SET a 1", "CONFIG SET maxmemory 1")
    client = fleet[2].connect()
    *_, aborted = say(fleet, client, "MULTI", "SET a 2", "EXEC")
    assert str(aborted).startswith("EXECABORT Transaction discarded because of: OOM")
    assert say(fleet, client, "MULTI", "DEL a", "EXEC")[-1] == [1]
