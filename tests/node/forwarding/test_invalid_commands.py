"""Invalid commands in a pipeline: replies stay in order, reads stay linearizable, and all limits apply."""

from __future__ import annotations

from itertools import chain
from random import Random

import pytest

from redraft.slots import key_slot
from support.fleet import Fleet, say
from support.processes import ReplyError
from support.shards import FourShardWorld, fleet_of_four
from support.world import World

VALID = ("SET {} 5", "SET {} text", "GET {}", "INCR {}", "DEL {}", "RPUSH {} a", "LRANGE {} 0 -1", "HGETALL {}")
INVALID = ("NOSUCH {}", "GET", "GET {} more", "SET {}", "CLIENT NOSUCH")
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


@pytest.mark.slow
@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize("node", [1, 3], ids=["leader", "follower"])
def test_replies_and_statistics_match_unpipelined_execution(shards: int, node: int) -> None:
    random = Random(shards + node)
    kinds = random.choices([VALID, INVALID, OTHERS], [10, 8, 1], k=240)
    lines = [random.choice(kind).format(f"key-{random.randrange(6)}") for kind in kinds]
    outcomes = []
    for size in (1, 40):
        fleet = new_fleet(shards)
        client = fleet[node].connect()
        for start in range(0, len(lines), size):
            client.ask(*lines[start : start + size])
            fleet.settle()
        rejected = {each.name: each.statistics.rejected_calls for each in fleet[node].node.table}
        outcomes.append((client.raw, rejected, fleet[node].node.stats.recorder.errors()))
    assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize(("line", "reply"), [("GET key-{}", None), ("INCR key-{}", 1)])
def test_a_follower_answers_in_order(shards: int, line: str, reply: object) -> None:
    fleet = new_fleet(shards)
    client = fleet[3].connect()
    say(fleet, client, line.format("seen"))
    client.ask(*between([line.format(number) for number in range(10)]))
    fleet.settle()
    replies = client.replies()
    assert replies[::2] == [reply] * 10
    assert {str(each)[:28] for each in replies[1::2]} == {"ERR unknown command 'NOSUCH'"}


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize("node", [1, 3], ids=["leader", "follower"])
def test_a_flood_of_invalid_commands_does_not_starve_other_clients(shards: int, node: int) -> None:
    fleet = new_fleet(shards)
    world = fleet[node]
    flooder, other = world.connect(), world.connect()
    world.clock.look_ns = 20_000
    flooder.ask(*[line.format(number) for number in range(200) for line in INVALID])
    other.ask("PING")
    world.tick()
    assert other.replies() == [b"PONG"]
    assert flooder.session.has_pending_replies()
    fleet.settle()
    assert len(flooder.replies()) == 200 * len(INVALID)


def test_reads_between_invalid_commands_see_earlier_writes(fleet: Fleet) -> None:
    client = fleet[2].connect()
    assert say(fleet, client, "SET k v", "PING", *between(["GET k"] * 3))[::2] == [b"OK", *[b"v"] * 3]


@pytest.mark.parametrize("kind", [World, FourShardWorld])
def test_a_leader_batches_short_runs_of_writes_between_invalid_commands(kind: type[World]) -> None:
    world = kind(pipeline_order="relaxed")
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
    assert [type(reply) for reply in client.replies()] == [ReplyError]
    fleet.heal()
    fleet.pass_time(1000)
    assert client.replies()[::2] == [b"new"] * 3


@pytest.mark.parametrize("policy", ["error", "close"])
def test_writes_between_invalid_commands_are_resolved_when_the_leader_dies(fleet: Fleet, policy: str) -> None:
    client = fleet[2].connect()
    say(fleet, client, f"CLIENT ON-UNKNOWN-OUTCOME {policy}")
    client.ask("NOSUCH", *between(["INCR n"] * 2))
    fleet.tick_all()
    fleet.kill(1)
    fleet.pass_time(4000)
    codes = [str(each).split()[0] for each in client.replies()]
    assert codes == (["ERR"] if policy == "close" else ["ERR", "UNKNOWN", "ERR", "1", "ERR"])
    assert client.closed == (policy == "close")


def test_the_rest_of_a_disconnected_clients_pipeline_is_dropped(fleet: Fleet) -> None:
    client = fleet[2].connect()
    client.ask("NOSUCH", *between(["INCR n"] * 2))
    fleet.tick_all()
    client.hang_up()
    fleet.settle()
    assert not fleet[1].node.registry.proxies
    assert say(fleet, fleet[1].connect(), "GET n") == [b"1"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize(
    "lines", [["GET k", "NOSUCH"], ["NOSUCH a"], [f"PING {'x' * 50}"]], ids=["mixed", "invalid", "ping"]
)
def test_the_output_limit_applies_within_a_tick(fleet: Fleet, node: int, lines: list[str]) -> None:
    client = fleet[node].connect()
    say(fleet, client, "READONLY", f"SET k {'x' * 100}")
    client("CONFIG", "SET", "client-output-buffer-limit", "normal 2kb 0 0")
    assert say(fleet, client, *lines * 100) == []
    assert client.closed


@pytest.mark.parametrize("before", ["PING", "READONLY"])
def test_a_redirected_client_gets_a_redirect_for_each_command(fleet: Fleet, before: str) -> None:
    lines = [f"{name} key-{number}" for name in ("GET", "INCR") for number in range(10)]
    lines += ["INCR", "INCR a", "MGET a b", "MGET b a", "NOSUCH", *between(["INCR a", "GET b", "INCR c"])]
    client, other = fleet[2].connect(), fleet[2].connect()
    for each in (client, other):
        say(fleet, each, "CLIENT REDIRECT moved", before)
    replies = say(fleet, client, *lines)
    assert replies == [reply for line in lines for reply in say(fleet, other, line)]
    assert replies[19] == ReplyError(f"MOVED {key_slot(b'key-9')} 10.0.0.1:7000")
