"""A session that is killed, closed or shutting down executes nothing more, and leaves nothing behind."""

from __future__ import annotations

import hiredis
import pytest

from support.fleet import Fleet, say
from support.shards import ShardedWorld
from support.world import Client, World

LONG_SCRIPT = hiredis.pack_command(("EVAL_RO", "for i = 1, 1e6 do end return 1", 0))


def test_a_killed_client_executes_no_later_input(world: World, client: Client, other: Client) -> None:
    client.ask(f"CLIENT KILL ID {other.id}", "SET owner new")
    other.ask("SET owner old")
    world.settle()
    assert client.replies() == [1, b"OK"]
    assert client("GET owner") == b"new"


def test_a_killed_client_is_gone_for_the_next_command(client: Client, other: Client) -> None:
    kill = f"CLIENT KILL ID {other.id}"
    assert client.pipeline(kill, kill, f"CLIENT LIST ID {other.id}") == [1, 0, b""]


@pytest.mark.parametrize("lines", [["{kill}"], ["MULTI", "SET key 1", "{kill}", "EXEC"]])
def test_a_killed_client_pops_nothing_from_a_later_push(client: Client, other: Client, lines: list[str]) -> None:
    assert other.pipeline("BLPOP jobs 0") == []
    client.pipeline(*[line.format(kill=f"CLIENT KILL ID {other.id}") for line in lines], "RPUSH jobs a")
    assert (other.closed, other.replies()) == (True, [])
    assert client("LRANGE jobs 0 -1") == [b"a"]


def test_commands_behind_a_shutdown_are_not_executed(client: Client, other: Client) -> None:
    assert client.pipeline("SHUTDOWN", "SET key 1") == []
    assert other("GET key") is None


@pytest.mark.parametrize(("line", "replies"), [(b"QUIT", [b"+OK\r\n"]), (b"SHUTDOWN NOSAVE", [])])
def test_a_busy_node_answers_nothing_behind_a_final_command(
    world: World, client: Client, line: bytes, replies: list[bytes]
) -> None:
    world.node.busy_input.receive(client.session, line + b"\r\nMULTI\r\n")
    assert client.session.out == replies


def test_unwatch_at_a_busy_node_ends_the_watches_in_any_shard() -> None:
    world = ShardedWorld()
    client, other = world.connect(), world.connect()
    client("WATCH a")
    world.node.busy_input.receive(client.session, b"UNWATCH\r\n")
    other("SET a 1")
    assert client.pipeline("MULTI", "GET a", "EXEC") == [b"OK", b"OK", b"QUEUED", [b"1"]]
    assert not any(each.watches.watchers for each in world.node.shards)


def test_a_preempted_client_may_close_during_the_script_of_another() -> None:
    world = World(busy_reply_threshold=1)
    client, other = world.connect(), world.connect()
    world.clock.look_ns = 10_000_000
    client.send(hiredis.pack_command(("ECHO", "x")) + LONG_SCRIPT)
    other.ask("ECHO x", "PING")
    world.tick()
    assert [*world.node.clients.slices.preempted] == [client.session, other.session]

    def close_other() -> None:
        other.hang_up()
        world.clock.look_ns = 0  # leave time in this round for the next client

    world.clock.look_ns = 200_000
    world.node.scripting.busy.poll_sockets = close_other
    world.settle()
    assert other.closed
    assert client.replies() == [b"x", 1]


def test_a_pause_keeps_neither_closed_clients_nor_old_timers(world: World, client: Client, other: Client) -> None:
    timers = len(world.node.registry.timers)
    for _ in range(3):
        client("CLIENT PAUSE 100000000 WRITE")
    assert other.pipeline("SET key 1") == []
    other.hang_up()
    assert not world.node.clients.pause._sessions
    client("CLIENT UNPAUSE")
    assert len(world.node.registry.timers) == timers


@pytest.mark.parametrize("wait", ["BLPOP jobs 0", "XREAD BLOCK 0 STREAMS events $"])
@pytest.mark.parametrize("cause", ["disconnect", "query buffer"])
def test_a_dropped_client_pops_nothing_in_its_last_tick(
    world: World, client: Client, other: Client, wait: str, cause: str
) -> None:
    assert other.pipeline(wait) == []
    if cause == "disconnect":
        world.node.registry.disconnect(other.session)
    else:
        world.settings.client_query_buffer_limit = 1000
        other.ask("ECHO " + "x" * 2000)
    assert client("RPUSH jobs a") == 1
    assert (other.closed, other.replies()) == (True, [])
    assert client("LRANGE jobs 0 -1") == [b"a"]


def test_a_dropped_client_of_a_deposed_leader_leaves_no_write_behind() -> None:
    fleet = Fleet(on_unknown_outcome="close")
    fleet.elect(1)
    client = fleet[1].connect()
    fleet.cut(1)
    say(fleet, client, "SET key 1", "BLPOP jobs 0")
    fleet.pass_time(12_000)
    assert client.closed
    assert not fleet[1].node.pending_writes()
    assert not fleet[1].node.shards[0].blocking
