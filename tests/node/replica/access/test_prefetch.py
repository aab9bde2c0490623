"""Cold values are read in jobs. A job that the test has not run yet stands for a slow disk."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from unittest import mock

import pytest

from redraft.commands.value_keys import value_keys
from redraft.errors import StorageError
from redraft.keyspace.cache.replacement import unload
from redraft.keyspace.cold import read_latency
from redraft.node.replica.access import prefetcher
from redraft.shard import cold_keys
from support.cross_shard import sharded_fleet
from support.fleet import Fleet, say
from support.shards import PartiallyReplicatedWorld, fleet_of_four, know_each_other, run_with_jobs
from support.table_calls import EVERY, FIXTURES, drawn
from support.world import World


def unload_all(world: World) -> None:
    world.node.flush()
    world.finish()
    for shard_ctx in world.node.shards:
        for database in shard_ctx.shard.keyspace.databases.values():
            for key in list(database.keys_from(b"")):
                assert database.is_flushed(key)
                unload(database, key)
            database.cache.changed[database] = None
            database.cache.request_trim()
    world.node.memory.value_cache.trim()


@contextmanager
def slow_disks(*worlds: World) -> Iterator[None]:
    """Make all values cold, and assert that none is read on the event loop."""
    inline = mock.Mock(return_value=None)
    latency = mock.Mock(wraps=read_latency.ReadLatency(), record=inline)
    with ExitStack() as stack:
        for world in worlds:
            unload_all(world)
            world.node.memory.prefetcher.latency.forced = True
            for shard_ctx in world.node.shards:
                store = shard_ctx.shard.keyspace.cold_store
                stack.enter_context(mock.patch.object(store, "source", inline))
                stack.enter_context(mock.patch.object(store, "latency", latency))
        yield
    inline.assert_not_called()


def finish(fleet: Fleet) -> None:
    fleet.settle()
    while any(world.jobs for world in fleet.worlds.values()):
        for world in fleet.worlds.values():
            world.run_jobs()
        fleet.settle()


def three_nodes() -> Fleet:
    fleet = Fleet()
    fleet.elect()
    know_each_other(fleet)
    return fleet


def partially_replicated() -> Fleet:
    fleet = Fleet(world=PartiallyReplicatedWorld)
    fleet.pass_time(3000)
    know_each_other(fleet)
    return fleet


REQUESTS = [
    (["GET a", "PING", "GET b"], [b"1", b"PONG", b"2"]),
    (["GET a", "GET b"], [b"1", b"2"]),
    (["MGET a b"], [[b"1", b"2"]]),
    (["INCR a", "GET a"], [2, b"2"]),
    (["MULTI", "INCR a", "GET b", "EXEC"], [b"OK", b"QUEUED", b"QUEUED", [2, b"2"]]),
    (["EVAL return{redis.call('incr',KEYS[1]),redis.call('get',KEYS[2])} 2 a b"], [[2, b"2"]]),
    (["BLPOP list 0"], [[b"list", b"x"]]),
    (["SELECT 1", "GET a"], [b"OK", b"other"]),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("new_fleet", "node"),
    [(three_nodes, 1), (three_nodes, 2), (fleet_of_four, 2), (partially_replicated, 1), (partially_replicated, 3)],
)
def test_a_request_waits_for_the_disk_while_other_reads_are_served(new_fleet, node: int) -> None:
    fleet = new_fleet()
    other = fleet[node].connect()
    for lines, expected in REQUESTS:
        say(fleet, other, "SET a 1", "SET b 2", "DEL list", "RPUSH list x", "SELECT 1", "SET a other", "SELECT 0")
        finish(fleet)
        other.replies()
        fleet.pass_time(100)
        finish(fleet)  # a follower that learns of a commit late may read cold values for it
        with slow_disks(*fleet.worlds.values()):
            say(fleet, other, "SET {a}hot 3")
            client = fleet[node].connect()
            early = say(fleet, client, *lines)
            assert len(early) < len(lines), lines
            assert say(fleet, other, "GET {a}hot") == [b"3"], lines
            finish(fleet)
            assert early + client.replies() == expected
            fleet.pass_time(100)
            finish(fleet)


def test_a_deposed_leader_does_not_answer_with_its_old_permit() -> None:
    fleet = three_nodes()
    client = fleet[1].connect()
    say(fleet, client, "SET a old")
    with slow_disks(fleet[1]):
        assert say(fleet, client, "GET a") == []
        fleet.cut(1)
        fleet.pass_time(3000)
        assert say(fleet, fleet[2].connect(), "SET a new") == [b"OK"]
        client.ask("GET a")
        finish(fleet)
        assert client.replies() == []
        fleet.heal()
        fleet.pass_time(500)
        assert client.replies() == [b"new", b"new"]


def test_followers_acknowledge_entries_while_they_wait_for_the_disk() -> None:
    fleet = three_nodes()
    client, follower = fleet[1].connect(), fleet[2].node.shards[0].shard
    say(fleet, client, "SET a 1")
    with slow_disks(fleet[2], fleet[3]):
        assert say(fleet, client, "INCR a") == [2]
        fleet.pass_time(3000)
        assert say(fleet, client, "INCR a") == [3]
        assert fleet.leader() == 1
        assert follower.applied.index == follower.raft.commit_index - 2
        finish(fleet)
        assert follower.keyspace.databases[0].peek(b"a") == b"3"


def test_commands_that_need_no_value_read_nothing() -> None:
    world = World()
    client = world.connect()
    client.pipeline("MSET a 1 b 2 c 3 d 4")
    with slow_disks(world):
        replies = client.pipeline("EXISTS a", "TYPE a", "TTL a", "EXPIRE a 9", "SET b 1", "SET c 1 XX", "DEL d")
        assert replies == [1, b"string", -1, 1, b"OK", b"OK", 1]
        assert not world.jobs


@pytest.mark.slow
def test_every_value_that_a_command_reads_is_predicted() -> None:
    world, random, missed = World(), Random(1), set()
    client = world.connect()
    for command in [each for each in EVERY if each.has_keys and not (each.internal or each.blocking)]:
        client.pipeline("FLUSHALL", *FIXTURES)
        unload_all(world)
        store = world.node.shards[0].shard.keyspace.cold_store
        for argv in [drawn(random, command) for _ in range(4)]:
            with mock.patch.object(store, "source", wraps=store.source) as source:
                if isinstance(client(*argv), Exception):
                    continue
            if not all(call.args[0].endswith(tuple(value_keys(command, argv))) for call in source.mock_calls):
                missed.add(command.name)
    assert missed == set()


def test_the_keys_of_a_tick_are_read_together_and_once() -> None:
    world = World()
    clients = [world.connect() for _ in range(3)]
    clients[0].pipeline("MSET a 1 b 2")
    with slow_disks(world):
        for client, key in zip(clients, "aba", strict=True):
            client.ask(f"GET {key}")
        world.tick()
        assert len(world.jobs) == 1
        clients[0].hang_up()
        world.finish()
        assert [each.replies() for each in clients[1:]] == [[b"2"], [b"1"]]


@pytest.mark.parametrize("completes_first", [True, False])
def test_a_record_read_before_a_flush_is_not_used_after_it(completes_first: bool) -> None:
    world = World()
    reader, writer = world.connect(), world.connect()
    writer("SET", "a", "old")
    with slow_disks(world):
        reader.pipeline("GET a")
    job = world.jobs.pop()
    job.run()
    if completes_first:
        job.done()
    writer("SET", "a", "new")
    unload_all(world)
    if not completes_first:
        job.done()
    writer.ask("GET a")
    world.finish()
    assert writer.replies() == [b"new"]
    assert reader.replies() == [b"old" if completes_first else b"new"]


def test_a_flush_prefetches_the_cold_records_that_it_copies() -> None:
    world = World()
    client = world.connect()
    client("SET", "a", "1")
    with slow_disks(world):
        client("EXPIRE", "a", 100)
        world.node.flush()
        world.settle()
        assert [job.is_read for job in world.jobs] == [True]
        world.finish()
    world.restart()
    assert world.connect().pipeline("GET a", "TTL a") == [b"1", 100]


@pytest.mark.slow
def test_long_pipelines_progress_with_a_tiny_budget_and_bounded_staging() -> None:
    world = World(value_cache_size=1)
    clients, values = [world.connect() for _ in range(4)], [bytes([number]) * 100_000 for number in range(120)]
    for number, value in enumerate(values):
        clients[0]("SET", number, value)
        world.finish()
    staging = world.node.memory.prefetcher.staging
    with slow_disks(world):
        for first, client in enumerate(clients):
            client.ask(*[f"GET {number}" for number in range(first, len(values), 4)])
        world.settle()
        while world.jobs:
            world.run_jobs()
            assert 0 < staging.size_bytes <= prefetcher.MIN_STAGED_BYTES
            world.settle()
    assert [client.replies() == values[first::4] for first, client in enumerate(clients)] == [True] * 4
    for _ in range(prefetcher.IDLE_TICKS):
        world.node.raft_tick()
    assert staging.size_bytes == 0


def test_a_failed_prefetch_leaves_the_read_to_the_command() -> None:
    world = World()
    client = world.connect()
    client.pipeline("MSET a 1 b 2")
    with slow_disks(world):
        assert client.pipeline("MGET a b") == []
    world.node.shards[0].shard.keyspace.cold_store.batch_source = mock.Mock(side_effect=StorageError("timeout"))
    world.finish()
    assert client.replies() == [[b"1", b"2"]]


@pytest.mark.parametrize(
    ("counters", "may_await_gil", "expected_ns"),
    [((0, 0), False, 0), ((0, 1), False, 9_000_000), ((0, 1), True, 0), ((8, 1), True, 9_000_000)],
)
def test_waiting_for_a_cpu_or_the_gil_is_not_blamed_on_the_disk(
    counters, may_await_gil: bool, expected_ns: int
) -> None:
    latency = read_latency.ReadLatency(mock.Mock(side_effect=[0, 9_000_000]))
    latency.thread_counters = mock.Mock(side_effect=[(0, 0), counters])
    assert latency.disk_ns(latency.mark(), may_await_gil=may_await_gil) == expected_ns


def test_a_full_cache_takes_the_strings_of_a_batch_at_their_second_miss() -> None:
    world = World(value_cache_size=100_000)
    client, database = world.connect(), world.node.shards[0].shard.keyspace.databases[0]
    client.pipeline("SET a 1", "SET expired 2 PX 5000", "RPUSH list x")
    unload_all(world)
    client("SET", "large", bytes(97_000))
    for stored in (database.stored(b"a"), b"1"):
        values = database.get_all([b"none", b"a", b"expired", b"large", b"a"], world.clock.now_ms() + 6000)
        assert values == [None, b"1", None, bytes(97_000), b"1"]
        assert database.stored(b"a") == stored
    assert client("MGET", "list", "a") == [None, b"1"]


def test_reads_are_inline_only_while_they_are_fast() -> None:
    clock = mock.Mock(return_value=0)
    latency = read_latency.ReadLatency(clock)

    def is_slow_after(count: int, took_ns: int) -> bool:
        for _ in range(count):
            latency.record(took_ns, 1, 4096)
        return latency.is_slow

    assert is_slow_after(100, 200_000)
    assert not is_slow_after(read_latency.FAST_READS, 10_000)
    assert not is_slow_after(1, 1_000_000)
    assert is_slow_after(1, 10_000_000)
    assert is_slow_after(100, 10_000)
    clock.return_value = 1_000_000_000
    assert not is_slow_after(100, 10_000)
    assert is_slow_after(50, 200_000)


def test_the_commands_of_a_long_transaction_are_looked_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet, of_call = three_nodes(), mock.Mock(wraps=cold_keys.of_call)
    client = fleet[1].connect()
    say(fleet, client, "SET a 1")
    with slow_disks(*fleet.worlds.values()):
        say(fleet, client, "MULTI")
        monkeypatch.setattr(cold_keys, "of_call", of_call)
        say(fleet, client, *["STRLEN a"] * 3000)
        assert not of_call.called
        replies = say(fleet, client, "EXEC")
        finish(fleet)
    assert (replies + client.replies())[-1] == [1] * 3000


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", ["GET a", "INCR a", "EVAL return(redis.call('get',KEYS[1])) 1 a"])
def test_a_read_that_hangs_fails_the_node_and_ends_its_requests(line: str) -> None:
    fleet = three_nodes()
    sick = fleet[1]
    sick.settings.node_stall_timeout = 1000
    say(fleet, client := sick.connect(), "SET a 1")
    with slow_disks(sick), mock.patch.object(sick.node.network.inbound, "cut", side_effect=lambda _: fleet.cut(1)):
        assert say(fleet, client, line) == []
        fleet.pass_time(7000)
        assert sick.node.disk.stalled_ms
        assert [str(each).split()[0] for each in client.replies()] == ["CLUSTERDOWN"]
        finish(fleet)
    fleet.heal()
    fleet.pass_time(1000)
    client.ask("GET a")
    run_with_jobs(fleet, 2000)
    assert client.replies() == [b"1"]


@pytest.mark.parametrize(
    "lines", [["GET a"], ["INCR a"], ["MGET a b"], ["RENAME a b"], ["MULTI", "GET a", "EXEC"]], ids=" ".join
)
def test_a_sole_voter_refuses_what_would_read_a_hung_disk(lines: list[str]) -> None:
    fleet = sharded_fleet("one node", node_stall_timeout=1000)
    first, second = fleet[1].connect(), fleet[1].connect()
    say(fleet, first, "MSET a 1 b 2")
    with slow_disks(fleet[1]):
        for client, wait_ms in ((first, 1200), (second, 200)):
            client.ask(*lines)
            fleet.pass_time(wait_ms)
            assert "CLUSTERDOWN" in str(client.replies()[-1])
        assert say(fleet, first, "GET missing") == [None]
        finish(fleet)
    fleet.pass_time(100)
    first.ask("MGET a b")
    finish(fleet)
    assert first.replies() == [[b"1", b"2"]]


def test_a_follower_applies_nothing_that_would_read_a_hung_disk() -> None:
    fleet = three_nodes()
    fleet[2].settings.node_stall_timeout = 1000
    say(fleet, client := fleet[1].connect(), "SET a 1")
    with slow_disks(fleet[2]):
        assert say(fleet, client, "INCR a") == [2]
        fleet.pass_time(1500)
        assert fleet[2].node.disk.stalled_ms
        finish(fleet)
    assert say(fleet, fleet[2].connect(), "READONLY", "GET a") == [b"OK", b"2"]


def test_only_calls_that_need_a_hung_disk_fail_and_they_leave_nothing_behind() -> None:
    for fleet in (Fleet(1, node_stall_timeout=1000), sharded_fleet("one node", node_stall_timeout=1000)):
        world, client = fleet[1], fleet[1].connect()
        say(fleet, client, "MSET a 1 b 2")
        with slow_disks(world):
            client.ask("GET a")
            fleet.pass_time(1200)
            assert len(client.replies()) == 1
            assert say(fleet, client, "MULTI", "GET a", "DISCARD", "PING") == [b"OK", b"QUEUED", b"OK", b"PONG"]
            assert say(fleet, client, *["GET missing"] * 5000) == [None] * 5000
            with mock.patch.object(prefetcher, "_Request") as request:
                client.ask("MGET a b")
                fleet.pass_time(200)
            assert (str(client.replies()[0]).split()[0], request.called) == ("CLUSTERDOWN", False)
            finish(fleet)


@pytest.mark.parametrize(
    ("before", "lines"),
    [
        (["AUTH p", "MULTI", "GET b"], ["WATCH x", "EXEC"]),
        (["AUTH p", "MULTI", "GET b"], ["MULTI", "EXEC"]),
        (["AUTH p", "SELECT 1"], ["RESET", "AUTH p", "GET b"]),
        (["AUTH p"], ["SELECT 99", "GET b"]),
        (["PING"], ["AUTH p", "GET b"]),
    ],
)
def test_no_change_of_the_session_hides_a_read_of_a_hung_disk(before, lines) -> None:
    fleet = Fleet(1, node_stall_timeout=1000)
    say(fleet, first := fleet[1].connect(), "MSET a 1 b 2", "CONFIG SET requirepass p")
    with slow_disks(fleet[1]):
        first.ask("GET a")
        fleet.pass_time(1200)
        say(fleet, client := fleet[1].connect(), *before)
        assert "CLUSTERDOWN" in str(say(fleet, client, *lines)[-1])
        finish(fleet)
