"""Active expiry removes keys without client access, and only through the log."""

from __future__ import annotations

import pytest

from redraft.node.replica.access.expiry import INTERVAL_MS, MAX_KEYS, MIN_KEYS, SLICE_NS
from redraft.shard import entry
from support.world import Client, World


def logged(world: World) -> list[tuple[int, list[bytes]]]:
    """Every write in the log, with its database."""
    entries = world.log.entries(world.log.first_index(), world.log.last_index() + 1, 1 << 30)
    return [tuple(command) for each in entries if each.data for command in entry.commands(each.data)]


def test_an_expired_key_is_removed_by_a_log_entry(world: World, client: Client) -> None:
    client.pipeline("SET a 1 PX 50", "SELECT 3", "SET b 1 PX 70", "SET c 1", "SELECT 0")
    world.advance(49)
    assert len(logged(world)) == 3
    assert client("DBSIZE") == 1
    world.advance(INTERVAL_MS)
    assert client("DBSIZE") == 0
    assert logged(world)[3:] == [(0, [b"REDRAFT", b"REAP", b"%d" % MIN_KEYS])]
    world.advance(20)
    assert logged(world)[4:] == [(3, [b"REDRAFT", b"REAP", b"%d" % MIN_KEYS])]
    assert client.pipeline("SELECT 3", "DBSIZE") == [b"OK", 1]


def test_the_entry_timestamp_comes_from_the_leader_clock(world: World, client: Client) -> None:
    client("SET a 1 PX 50")
    world.advance(50)
    world.settle()
    [last] = world.log.entries(world.log.last_index(), world.log.last_index() + 1, 0)
    assert entry.header(last.data).time_ms == world.clock.now_ms()


READS = ("GET a", "EXISTS a", "TTL a", "KEYS *", "SCAN 0", "RANDOMKEY", "MGET b a")
GONE = [None, 0, -2, [], [b"0", []], None, [None, None]]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("number", range(len(READS)))
def test_a_read_of_an_expired_key_waits_until_the_expiry_is_logged(world: World, client: Client, number: int) -> None:
    client("SET a 1 PX 50")
    world.hold = True
    world.advance(50)
    client.ask(READS[number])
    world.settle()
    assert client.replies() == []
    world.release()
    assert client.replies() == [GONE[number]]


@pytest.mark.slow
def test_a_transaction_of_reads_waits_for_the_log_too(world: World, client: Client) -> None:
    client.pipeline("SELECT 3", "SET a 1 PX 50", "SELECT 0")
    world.hold = True
    world.advance(50)
    client.ask("MULTI", "SELECT 3", "GET a", "EXEC")
    world.settle()
    assert client.replies() == [b"OK", b"QUEUED", b"QUEUED"]
    world.release()
    assert client.replies() == [[b"OK", None]]


def test_other_reads_do_not_wait_for_an_expired_key(world: World, client: Client) -> None:
    client.pipeline("SET a 1 PX 50", "SET b 2", "SET c 3 PX 100")
    world.hold = True
    world.advance(50)
    assert client.pipeline("GET b", "GET c", "MGET b c", "DBSIZE") == [b"2", b"3", [b"2", b"3"], 3]


def test_a_run_of_reads_stays_in_order_around_an_expired_key(world: World, client: Client) -> None:
    client.pipeline("SET a 1 PX 50", "SET b 2")
    client("DEBUG SET-ACTIVE-EXPIRE 0")
    world.advance(50)
    assert client.pipeline("GET b", "GET a", "GET b", "SET a 3", "GET a") == [b"2", None, b"2", b"OK", b"3"]


def test_a_write_removes_an_expired_key_that_it_accesses(world: World, client: Client) -> None:
    client("DEBUG SET-ACTIVE-EXPIRE 0")
    client("SET a 41 PX 50")
    world.advance(60)
    assert client("INCR a") == 1
    assert client("TTL a") == -1


@pytest.mark.slow
def test_many_expired_keys_are_removed_in_successive_batches(world: World, client: Client) -> None:
    count = 2 * MAX_KEYS + 100
    for start in range(0, count, 100):
        client.pipeline(*(f"SET key{number} 1 PX 10" for number in range(start, start + 100)))
    world.clock.ns += 10_000_000
    sizes = []
    for _ in range(3):
        world.tick()
        sizes.append(len(world.node.shards[0].shard.keyspace.databases[0]))
    assert sizes == [count - MAX_KEYS, count - 2 * MAX_KEYS, 100], "what one slice holds has time"
    assert not world.wants_tick()
    world.advance(INTERVAL_MS)
    assert len(world.node.shards[0].shard.keyspace.databases[0]) == 0


@pytest.mark.slow
def test_expiry_batches_shrink_when_they_are_slow(world: World, client: Client) -> None:
    for start in range(0, 3 * MAX_KEYS, 100):
        client.pipeline(*(f"SET key{number} 1 PX 10" for number in range(start, start + 100)))
    world.clock.ns += 10_000_000
    command = world.node.table.find(b"redraft|reap")
    sizes = []
    for took_ns in (SLICE_NS, 2 * SLICE_NS, 100 * SLICE_NS):
        before = len(world.node.shards[0].shard.keyspace.databases[0])
        world.tick()
        sizes.append(before - len(world.node.shards[0].shard.keyspace.databases[0]))
        command.statistics.nanoseconds += took_ns
    assert sizes == [MAX_KEYS, MAX_KEYS, MAX_KEYS // 2]
    world.tick()
    assert logged(world)[-1][1][-1] == b"%d" % MIN_KEYS


@pytest.mark.slow
def test_removal_keeps_up_with_the_expiry_rate(world: World, client: Client) -> None:
    # 60,000 keys a second, each for 100 ms: 6,000 are alive at a time.
    sizes = []
    check, world.node.check = world.node.check, lambda: None  # it looks at all keys, and there are 250 ticks
    for millisecond in range(250):
        client.send(b"".join(b"SET %d:%d 1 PX 100\r\n" % (millisecond, number) for number in range(60)))
        world.advance(1)
        world.settle()
        sizes.append(len(world.node.shards[0].shard.keyspace.databases[0]))
    check()
    assert max(sizes) < 6000 + MAX_KEYS


@pytest.mark.slow
def test_removal_keeps_up_when_more_keys_expire_per_tick_than_fit_in_a_batch(world: World, client: Client) -> None:
    # Four clients with pipelines of 500: a tick of 20 ms, in which 2,000 keys come for 100 ms each.
    sizes = []
    check, world.node.check = world.node.check, lambda: None
    for number in range(20):
        client.send(b"".join(b"SET %d:%d 1 PX 100\r\n" % (number, key) for key in range(2000)))
        world.clock.ns += 20_000_000
        world.tick()
        sizes.append(len(world.node.shards[0].shard.keyspace.databases[0]))
    check()
    assert max(sizes) < 15_000


def test_the_next_batch_follows_when_the_previous_one_is_applied(world: World, client: Client) -> None:
    client.pipeline(*(f"SET key{number} 1 PX 10" for number in range(3 * MIN_KEYS)))
    world.hold = True
    before = len(logged(world))
    for _ in range(5):
        world.advance(INTERVAL_MS)
    world.release()
    assert len(logged(world)) == before + 1


def test_nothing_is_proposed_while_no_key_has_expired(world: World, client: Client) -> None:
    client("SET a 1 PX 1000")
    before = world.node.shards[0].shard.raft.last_index
    for _ in range(99):
        world.advance(10)
    assert world.node.shards[0].shard.raft.last_index == before


def test_keys_that_expired_during_downtime_are_removed_after_restart(world: World, client: Client) -> None:
    client("SET a 1 PX 50")
    client("SET b 1 PX 100000")
    world.clock.ns += 1_000_000_000
    world.restart()
    world.tick()
    again = world.connect()
    assert again("GET a") is None
    assert again("DBSIZE") == 1
    assert again("PTTL b") == 99_000


def test_a_replay_hides_and_removes_exactly_what_the_first_run_did(world: World, client: Client) -> None:
    """The same entries give the same keyspace although the clock has gone on."""
    client.pipeline("SET a 1 PX 50", "SET b 2 PX 50", "SET c 3")
    world.advance(40)
    client("APPEND a x")
    world.advance(20)
    client("APPEND b x")
    digest = client("DEBUG DIGEST")
    world.clock.ns += 10**12
    world.restart()
    assert world.connect()("DEBUG DIGEST") == digest


def test_a_backward_clock_jump_neither_revives_keys_nor_stops_time(world: World, client: Client) -> None:
    client("SET a 1 PX 50")
    world.advance(60)
    world.settle()
    client("SET b 1 PX 50")
    world.clock.wall_ms -= 3_600_000
    assert client("GET a") is None
    assert client("PTTL b") == 50
    world.advance(30)
    assert client("PTTL b") == 20
    world.advance(20)
    assert client("GET b") is None


def test_maxmemory_rejects_only_writes_that_add_data(world: World, client: Client) -> None:
    oom = "OOM command not allowed when used memory > 'maxmemory'."
    client.pipeline("SET a 1", "SET b 2")
    client("CONFIG SET maxmemory 1")
    for line in ("SET a 1", "APPEND a x", "INCR a", "MSET a 1", "COPY a c", "SETRANGE a 0 x"):
        assert client(line).args == (oom,), line
    assert client.pipeline("SET a 1", "SET a 2", "GET a")[0].args == (oom,), "a run of them too"
    replies = client.pipeline("GET a", "DEL a", "EXPIRE b 100", "RENAME b c", "CONFIG GET maxmemory", "INFO memory")
    assert replies[:4] == [b"1", 1, 1, b"OK"]
    client("CONFIG SET maxmemory 0")
    assert client("SET a 1") == b"OK"
