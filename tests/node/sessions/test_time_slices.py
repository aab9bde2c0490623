"""Time slices limit each client's share of a tick without changing its replies
(`redraft.node.sessions.time_slices`)."""

from __future__ import annotations

from random import Random

import pytest

from redraft.node.sessions.time_slices import PIECE_BYTES, SLOW_PIECE_BYTES, TIME_SLICE_NS
from redraft.sharding.routing.locator import ShardLocator
from support.cross_shard import B, sharded_fleet
from support.fleet import Fleet, say
from support.tries import tries
from support.world import Client, World

LOOK_NS = TIME_SLICE_NS // 100
"""Makes a time slice last 100 clock reads, at one read per command."""
PING = b"*1\r\n$4\r\nPING\r\n"


@pytest.fixture
def busy(world: World) -> World:
    """A test node whose clock advances as it works."""
    world.clock.look_ns = LOOK_NS
    return world


def test_a_client_behind_a_flood_is_served_in_the_same_tick(busy: World) -> None:
    flood, other = busy.connect(), busy.connect()
    flood.send(PING * 1000)
    other.send(PING)
    busy.tick()
    assert other.replies() == [b"PONG"]
    assert 0 < len(flood.replies()) < 150
    busy.settle()
    assert len(flood.replies()) > 800


@pytest.mark.parametrize("unit", [b"x\n", b"\n", b'"a"\n', b"GET k\r\n", b"*0\r\n", b"NOSUCH a b\r\n"])
def test_a_large_chunk_is_parsed_in_pieces(busy: World, unit: bytes) -> None:
    busy.clock.look_ns = TIME_SLICE_NS // 2
    client, other = busy.connect(), busy.connect()
    client.send(unit * (300_000 // len(unit)))
    busy.tick()
    other.send(PING)
    assert client.session.unread
    assert client.session.parser.pending_bytes <= PIECE_BYTES
    assert len(client.session.backlog) <= max(SLOW_PIECE_BYTES, PIECE_BYTES // 4)
    busy.tick()
    assert other.replies() == [b"PONG"]


@pytest.mark.slow
def test_a_flood_before_auth_is_time_sliced(world: World) -> None:
    world = World(requirepass="secret")
    world.clock.look_ns = LOOK_NS
    client, other = world.connect(), world.connect()
    client.send(b"PING\nGET k\n" * 10_000 + b"AUTH secret\r\n" + PING)
    world.tick()
    assert client.session.unread
    other.send(b"AUTH secret\r\n" + PING)
    world.tick()
    assert other.replies() == [b"OK", b"PONG"]
    while client.session.unread or client.session.backlog:
        world.tick()
    world.settle()
    replies = client.replies()
    assert len(replies) == 20_002
    assert {str(reply) for reply in replies[:20_000]} == {"NOAUTH Authentication required."}
    assert replies[20_000:] == [b"OK", b"PONG"]


def test_the_time_slice_is_checked_after_a_slow_read(world: World) -> None:
    client = world.connect()
    client("RPUSH", "l", *range(10))
    command = world.node.table.find(b"lrange")
    assert command is not None
    command.statistics.calls, command.statistics.nanoseconds = 1, 1_000_000_000
    world.clock.look_ns = TIME_SLICE_NS
    client.ask(*["LRANGE l 0 -1"] * 50)
    world.tick()
    assert len(client.replies()) <= 8
    world.clock.look_ns = 0
    world.settle()
    assert len(client.replies()) >= 42


def test_writes_are_charged_by_the_cost_of_their_command(world: World) -> None:
    client = world.connect()
    client("SET", "k", "v")
    command = world.node.table.find(b"set")
    assert command is not None
    command.statistics.calls, command.statistics.nanoseconds = 10, 10 * TIME_SLICE_NS // 5
    client.ask(*[f"SET k{number} v" for number in range(50)])
    world.tick()
    assert world.node.stats.counters is not None
    assert len(client.replies()) == 5
    world.settle()
    assert len(client.replies()) == 45
    assert client("DBSIZE") == 51


@pytest.mark.parametrize("line", ["SORT s LIMIT 0 1", "SUNIONSTORE d s", "ZUNIONSTORE d 1 s", "COPY s d REPLACE"])
def test_writes_that_traverse_large_values_take_one_tick_each(world: World, client: Client, line: str) -> None:
    client.pipeline(*[line] * 100)  # so far the command has taken no time
    client("SADD", "s", *range(2000))
    client.ask(*[line] * 5)
    for _ in range(5):
        world.tick()
        assert len(client.replies()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("ticks", range(5))
def test_a_follower_forwards_slow_writes_one_by_one_even_to_a_new_leader(fleet: Fleet, ticks: int) -> None:
    client, leader = fleet[3].connect(), fleet[1].node
    say(fleet, client, "SADD s " + " ".join(map(str, range(1100))))
    before = leader.shards[0].shard.applied.index
    client.ask(*["INCR n", "SUNIONSTORE d s"] * 4)
    for _ in range(ticks):
        fleet.tick_all()
    leader.shards[0].leadership.transfer_leadership(leader.shards[0].shard.raft, fleet[2].id)
    fleet.pass_time(1000)
    assert client.replies()[::2] == [1, 2, 3, 4]
    assert leader.shards[0].shard.applied.index > before + 4


def test_a_previously_fast_read_is_timed_individually(world: World, client: Client) -> None:
    client.pipeline(*["SMEMBERS s"] * 100)
    world.clock.look_ns = TIME_SLICE_NS
    client.ask(*["SMEMBERS s"] * 50)
    world.tick()
    assert len(client.replies()) == 1


def test_a_protocol_error_follows_all_earlier_replies(busy: World) -> None:
    client = busy.connect()
    client.send(PING * 500 + b"*1\r\n+PING\r\n" + PING * 100_000)
    busy.settle()
    *pongs, error = client.replies()
    assert pongs == [b"PONG"] * 500
    assert str(error) == "ERR Protocol error: expected '$', got '+'"
    assert client.closed
    assert not client.session.unread


def test_a_descheduled_client_that_disconnects_is_cleaned_up(busy: World) -> None:
    client = busy.connect()
    client.send(b"x\ny\n" * 200_000)
    busy.tick()
    assert busy.node.wants_tick()
    client.hang_up()
    busy.tick()
    assert not busy.node.wants_tick()
    busy.settle()


def test_a_flood_on_a_follower_is_time_sliced() -> None:
    fleet = Fleet()
    fleet.elect()
    follower = fleet[2]
    follower.clock.look_ns = LOOK_NS
    flood, other = follower.connect(), follower.connect()
    flood.send(PING * 1000)
    other.send(PING)
    fleet.tick_all()
    assert other.replies() == [b"PONG"]
    assert len(flood.replies()) < 150
    fleet.settle()
    assert len(flood.replies()) > 800


def test_forwarded_commands_are_time_sliced_on_the_leader() -> None:
    fleet = Fleet()
    fleet.elect()
    leader, follower = fleet[1], fleet[2]
    flood, other = follower.connect(), leader.connect()
    leader.clock.look_ns = LOOK_NS
    say(fleet, other, "INCR a", "SET a 1", "GET a")  # batched calls are charged their mean duration
    lines = [line for number in range(300) for line in (f"INCR n{number % 3}", f"SET k{number} v", f"GET k{number}")]
    flood.ask(*lines)
    fleet.tick_all()
    fleet.tick_all()
    assert leader.node.wants_tick()
    other.send(PING)
    fleet.tick_all()
    assert other.replies() == [b"PONG"]
    fleet.settle()
    assert flood.replies() == [reply for number in range(300) for reply in (number // 3 + 1, b"OK", b"v")]


COMMANDS = [
    "SET k{0} {0}", "GET k{0}", "INCR n", "PING", "ECHO {0}", "RPUSH l {0}", "LRANGE l 0 3", "MULTI", "EXEC", "DISCARD",
    "NOSUCH {0}", "GET", "SELECT {1}", "CLIENT GETNAME", "CLIENT SETNAME c{0}", "WATCH k{0}", "UNWATCH", "DEL k{0}",
    "BLPOP l 0.01", "HELLO 3", "HELLO 2", "CLIENT REPLY SKIP", "RESET", "DBSIZE", "LPOP l", "WAIT 0 0", "OBJECT HELP",
]  # fmt: skip


def chunks(random: Random) -> list[bytes]:
    """Random commands, inline or RESP, chunked arbitrarily."""
    parts = []
    for _ in range(random.randint(50, 400)):
        line = random.choice(COMMANDS).format(random.randint(0, 9), random.randint(0, 2)).encode()
        words = line.split()
        packed = b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        parts.append(random.choice((packed, packed, packed, line + b"\r\n")))
    data = b"".join(parts)
    found = []
    while data:
        size = random.choice((1, 20, 500, 20_000))
        found.append(data[:size])
        data = data[size:]
    return found


def answered(world: World, client: Client, sent: list[bytes]) -> bytes:
    """Return the replies to the given chunks."""
    for data in sent:
        client.send(data)
        world.tick()
    for _ in range(20):
        world.settle()
        world.advance(20)
    return client.raw


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(6)))
def test_time_slicing_does_not_change_replies(seed: int) -> None:
    sent = chunks(Random(seed))
    calm, busy = World(), World()
    busy.clock.look_ns = TIME_SLICE_NS // Random(seed).choice((1, 2, 5, 20))
    expected = answered(calm, calm.connect("10.1.1.1:1"), sent)
    client = busy.connect("10.1.1.1:1")
    for data in sent:
        client.send(data)
    assert answered(busy, client, []) == expected


@pytest.mark.parametrize("node", [1, 2])
def test_nothing_overtakes_the_rest_of_a_preempted_run(node: int) -> None:
    """A follower executes a run of reads from the middle of a chunk. The rest of the run must precede the rest of the
    chunk."""
    fleet = Fleet()
    fleet.elect()
    client = fleet[node].connect()
    assert say(fleet, client, "SET a 1", "SET b 2", "READONLY") == [b"OK", b"OK", b"OK"]
    # The time slice is long enough to collect the reads but too short to execute them.
    fleet[node].clock.look_ns = TIME_SLICE_NS // 4
    client.ask("GET a", "STRLEN b", "EXISTS a", "SET a 3", "ECHO end", "STRLEN a", "GET a")
    fleet.pass_time(200)
    assert client.replies() == [b"1", 1, 1, b"OK", b"end", 1, b"3"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("first", "commands"),
    [
        ("PING", ["GET k"]),
        ("READONLY", ["GET k"]),
        ("READONLY", ["SET k v", "GET k", "GET k", "GET k"]),
        ("PING", ["GET k", "SET k v", "ECHO e", "TYPE k"]),
    ],
)
def test_a_follower_answers_the_whole_of_a_large_pipeline(first: str, commands: list[str]) -> None:
    """The input exceeds one parse step, and the session blocks while waiting for the leader."""
    fleet = Fleet(3)
    fleet.elect(1)
    client = fleet[2].connect()
    say(fleet, client, first)
    rounds = 40 // len(commands)
    client.ask(*[line.replace("k", "k" * 10_000) for line in commands] * rounds)
    fleet.settle()
    # Even a stale read waits for its session's writes, whose commit the leader announces as time passes.
    fleet.pass_time(1000)
    assert len(client.replies()) == rounds * len(commands)


def test_a_protocol_error_after_a_follower_read_is_reported() -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    client = fleet[2].connect()
    client.send(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*1\r\nbroken\r\n")
    fleet.settle()
    none, error = client.replies()
    assert none is None
    assert "Protocol error" in str(error)
    assert client.closed


def test_a_pipeline_held_until_another_node_is_elected_is_fully_answered() -> None:
    fleet = Fleet(3, redirect="moved")
    client = fleet[2].connect()
    client.ask(*["GET " + "k" * 1000] * 300)
    fleet.settle()
    assert client.replies() == []
    fleet.elect(1)
    fleet.settle()
    assert [str(reply)[:5] for reply in client.replies()] == ["MOVED"] * 300


@pytest.mark.parametrize("line", [f"XGROUP CREATE {B} g{{}} 0 MKSTREAM", f"EVAL return(1) 1 {B} {{}}"])
def test_a_pipeline_advances_although_finding_its_shard_takes_a_time_slice(line: str, monkeypatch) -> None:
    fleet, only_shard, located = sharded_fleet("remote"), ShardLocator.only_shard, []

    def slowly(locator, session, commands):
        located.append(len(commands))
        fleet[1].clock.ns += len(commands) * TIME_SLICE_NS // 200
        return only_shard(locator, session, commands)

    say(fleet, client := fleet[1].connect(), line.format("first"))
    monkeypatch.setattr(ShardLocator, "only_shard", slowly)
    assert len(say(fleet, client, *map(line.format, range(220)))) == 220
    assert sum(located) < 3 * 220
