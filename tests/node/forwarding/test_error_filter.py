"""Invalid commands in a pipeline: the valid ones are still batched, and replies stay in order."""

from __future__ import annotations

from itertools import chain
from random import Random

import pytest

from redraft.slots import key_slot
from support.fleet import Fleet, say
from support.processes import ReplyError
from support.shards import FourShardWorld, fleet_of_four
from support.world import World

GOOD = ("SET {} 5", "SET {} text", "GET {}", "INCR {}", "DEL {}", "RPUSH {} a", "LRANGE {} 0 -1", "HGETALL {}")
MISTAKES = ("NOSUCH {}", "GET", "GET {} more", "SET {}", "CLIENT NOSUCH")
OTHERS = ("PING", "SELECT 1", "SELECT 0", "DBSIZE", "MULTI", "EXEC", "gEt {}", "BLPOP {} x", "HELLO 4")


def new_fleet(shards: int) -> Fleet:
    if shards == 4:
        return fleet_of_four()
    fleet = Fleet()
    fleet.elect()
    return fleet


def between(lines: list[str]) -> list[str]:
    """Follow each command with an invalid one."""
    return [each for line in lines for each in (line, "NOSUCH")]


@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize("node", [1, 3], ids=["leader", "follower"])
def test_replies_and_statistics_match_unpipelined_execution(shards: int, node: int) -> None:
    random = Random(shards + node)
    kinds = random.choices([GOOD, MISTAKES, OTHERS], [10, 8, 1], k=240)
    lines = [random.choice(kind).format(f"key-{random.randrange(6)}") for kind in kinds]
    outcomes = []
    for size in (1, 40):
        fleet = new_fleet(shards)
        client = fleet[node].connect()
        for start in range(0, len(lines), size):
            client.ask(*lines[start : start + size])
            fleet.settle()
        rejected = {each.name: each.rejected_calls for each in fleet[node].node.table}
        outcomes.append((client.raw, rejected, fleet[node].node.recorder.errors()))
    assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize(("line", "reply"), [("GET key-{}", None), ("INCR key-{}", 1)])
def test_a_follower_batches_its_requests_to_the_leader(shards: int, line: str, reply: object) -> None:
    fleet = new_fleet(shards)
    client = fleet[3].connect()
    say(fleet, client, line.format("seen"))
    client.ask(*between([line.format(number) for number in range(200)]))
    for _ in range(20):
        fleet.tick_all()
    replies = client.replies()
    assert replies[::2] == [reply] * 200
    assert {str(each)[:28] for each in replies[1::2]} == {"ERR unknown command 'NOSUCH'"}


def test_reads_between_invalid_commands_see_earlier_writes(fleet: Fleet) -> None:
    client = fleet[2].connect()
    assert say(fleet, client, "SET k v", "PING", *between(["GET k"] * 3))[::2] == [b"OK", *[b"v"] * 3]


@pytest.mark.parametrize("kind", [World, FourShardWorld])
def test_a_leader_batches_short_runs_of_writes_between_invalid_commands(kind: type[World]) -> None:
    world = kind()
    client = world.connect()
    client("SET", "seen", "before")
    before = [shard_ctx.shard.applied.index for shard_ctx in world.node.shards]
    stretches = [[*between([f"SET {{{number}}}{key} v" for key in "ab"]), "PING"] for number in range(60)]
    replies = client.pipeline(*chain.from_iterable(stretches))
    assert replies[::5] == replies[2::5] == [b"OK"] * 60
    assert [shard_ctx.shard.applied.index for shard_ctx in world.node.shards] == [index + 1 for index in before]


def test_a_partitioned_leader_serves_no_read_between_invalid_commands(fleet: Fleet) -> None:
    client = fleet[1].connect()
    fleet.cut(1)
    fleet.pass_time(3000, paused=(1,))
    say(fleet, fleet[fleet[2].node.shards[0].shard.raft.leader_id].connect(), "SET k new")
    client.ask("NOSUCH", *between(["GET k"] * 3))
    fleet.settle()
    assert not client.replies()
    fleet.heal()
    fleet.pass_time(1000)
    assert client.replies()[1::2] == [b"new"] * 3


@pytest.mark.parametrize("wish", ["error", "close"])
def test_writes_between_invalid_commands_are_resolved_when_the_leader_dies(fleet: Fleet, wish: str) -> None:
    client = fleet[2].connect()
    say(fleet, client, f"CLIENT ON-UNKNOWN-OUTCOME {wish}")
    client.ask("NOSUCH", *between(["INCR n"] * 2))
    fleet.tick_all()
    fleet.kill(1)
    fleet.settle()
    codes = [str(each).split()[0] for each in client.replies()]
    assert codes == (["ERR"] if wish == "close" else ["ERR", "UNKNOWN", "ERR", "UNKNOWN", "ERR"])
    assert client.closed == (wish == "close")


def test_a_disconnected_client_leaks_no_state(fleet: Fleet) -> None:
    client = fleet[2].connect()
    client.ask("NOSUCH", *between(["INCR n"] * 2))
    fleet.tick_all()
    assert fleet[2].node.registry.sub_sessions
    client.hang_up()
    fleet.settle()
    assert not fleet[2].node.registry.sub_sessions
    assert not fleet[2].node.scatter_gather.in_flight


def test_invalid_commands_do_not_bypass_the_reply_limit(fleet: Fleet) -> None:
    client = fleet[2].connect()
    say(fleet, client, f"SET k {'x' * 100_000}")
    client("CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0")
    say(fleet, client, *between(["GET k"] * 400))
    assert client.closed
    assert fleet[2].node.table.by_name[b"get"].calls < 200


@pytest.mark.parametrize("before", ["PING", "READONLY"])
def test_a_redirected_client_gets_a_redirect_for_each_command(fleet: Fleet, before: str) -> None:
    lines = [f"{name} key-{number}" for name in ("GET", "INCR") for number in range(100)]
    lines += ["INCR", "INCR a", "MGET a b", "MGET b a", "NOSUCH", *between(["INCR a", "GET b", "INCR c"])]
    client, other = fleet[2].connect(), fleet[2].connect()
    for each in (client, other):
        say(fleet, each, "CLIENT REDIRECT moved", before)
    replies = say(fleet, client, *lines)
    assert replies == [reply for line in lines for reply in say(fleet, other, line)]
    assert replies[199] == ReplyError(f"MOVED {key_slot(b'key-99')} 10.0.0.1:7000")
