"""`sentinel-port` is a Sentinel of its own: it shares no password, command or channel with the data port."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from redraft.features.sentinel.discovery import SavedView
from redraft.features.sentinel.link import COMMANDS_PER_TURN, MAX_INPUT_BYTES
from redraft.server.persistence.sentinel_file import FILE, read_view, write_view
from support.fleet import Fleet, say
from support.sentinel import address, at_sentinel_port, column, master_of, started
from support.world import Client, World

PORT = 26379
both_ports = pytest.mark.parametrize(("connect", "port"), [(World.connect, 0), (at_sentinel_port, PORT)])


def codes(client: Client, *lines: str) -> list[str]:
    return [str(each).split()[0] if isinstance(each, Exception) else "ok" for each in client.pipeline(*lines)]


def test_the_data_password_is_not_needed_and_no_data_command_exists() -> None:
    client = at_sentinel_port(World(sentinel_port=PORT, requirepass="data"))
    assert column(client, b"name", "MASTERS") == [b"mymaster"]
    for line in ("GET k", "CONFIG GET *", "SHUTDOWN", "REDRAFT LOGIN", "CLIENT KILL ID 1", "MULTI", "RESET"):
        assert str(client(line)).startswith("ERR unknown"), line
    assert client("COMMAND INFO get") == [None]


def test_each_password_opens_only_its_own_port() -> None:
    world = World(sentinel_port=PORT, requirepass="data", sentinel_password="s")
    client, data = at_sentinel_port(world), world.connect()
    assert codes(client, "ROLE", "HELLO 3", "SUBSCRIBE x") == ["NOAUTH"] * 3
    assert codes(client, "AUTH data", "AUTH other s") + codes(data, "AUTH s") == ["WRONGPASS"] * 3
    assert codes(data, "AUTH data", "CONFIG SET requirepass other") == ["ok"] * 2
    assert codes(client, "ROLE", "AUTH s", "ROLE") == ["NOAUTH", "ok", "ok"]
    data("CONFIG SET sentinel-password t")
    assert codes(at_sentinel_port(world), "AUTH s", "HELLO 3 AUTH default t", "ROLE") == ["WRONGPASS", "ok", "ok"]


def test_the_ports_have_separate_channels() -> None:
    fleet = started(sentinel_port=PORT)
    sentinel, data = at_sentinel_port(fleet[3]), fleet[3].connect()
    master_of(sentinel)
    for client in (sentinel, data):
        say(fleet, client, "PSUBSCRIBE *")
    assert say(fleet, fleet[1].connect(), "PUBLISH +switch-master forged", "REDRAFT TRANSFER 2")[0] == 1
    fleet.pass_time(200)
    assert [each[3] for each in data.replies()] == [b"forged"]
    assert [each[2] for each in sentinel.replies()] == [b"+switch-master", b"+slave", b"+slave"]
    sentinel.hang_up()
    assert b"pubsub_patterns:0" in at_sentinel_port(fleet[3])("INFO stats")
    fleet[3].node.check()


@pytest.mark.slow
def test_advertised_replicas_report_that_role_and_still_forward_writes() -> None:
    fleet = started(sentinel_port=PORT)
    replica = fleet[2].connect()
    assert fleet[1].connect()("ROLE")[0] == b"master"
    assert replica("ROLE")[:4] == [b"slave", b"10.0.0.1", 7000, b"connected"]
    assert b"role:slave\r\nmaster_host:10.0.0.1" in replica("INFO replication")
    assert b"replica" in replica("HELLO")
    assert say(fleet, replica, "INCR n") == [1]
    fleet.kill(1)
    assert replica("ROLE")[:4] == [b"slave", b"10.0.0.1", 7000, b"connect"]
    assert master_of(at_sentinel_port(fleet[2])) == address(1)
    fleet.pass_time(2500)
    assert [node for node in (2, 3) if fleet[node].connect()("ROLE")[0] == b"master"] == [fleet.leader()]


def test_a_node_without_the_port_is_not_listed_as_a_sentinel() -> None:
    fleet = started(sentinel_port=PORT)
    fleet[3].node.settings.sentinel_port = 0
    fleet.pass_time(100)
    assert column(at_sentinel_port(fleet[1]), b"port", "SENTINELS", "mymaster") == [b"26379"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("tls", "port"), [("yes", 8000), ("no", 7000)])
def test_tls_ports_are_advertised_if_the_port_uses_tls(tls: str, port: int) -> None:
    fleet = started(sentinel_port=PORT, tls_port=8000, sentinel_tls=tls)
    assert master_of(at_sentinel_port(fleet[2])) == address(1, port)


@pytest.mark.slow(quick_cases=1)
@both_ports
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("isolated", [1, 2])
def test_an_isolated_node_names_the_master_or_refuses_a_sentinel_handshake(
    tmp_path: Path, connect: Callable[[World], Client], port: int, restarts: bool, isolated: int
) -> None:
    fleet = started(sentinel_port=port)
    world, save = fleet[isolated], partial(write_view, tmp_path)
    world.node.sentinel.restore(SavedView(), save)
    master_of(connect(fleet[3]))
    fleet.pass_time(100)
    fleet.cut(isolated)
    if restarts:
        fleet.kill(isolated)
        fleet.start(isolated)
        world.node.sentinel.restore(read_view(tmp_path), save)
    fleet.pass_time(2500)
    client = connect(world)
    replies = client.pipeline("HELLO 3", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    named = None if isolated == 1 else address(1)
    assert (client.closed, replies[1:]) == ((True, []) if port and not named else (False, [named]))
    assert codes(world.connect(), "HELLO 3", "READONLY", "INFO raft") == ["ok"] * 3
    fleet.heal()
    fleet.pass_time(500)
    assert codes(connect(world), "HELLO 3") == ["ok"]


def test_the_saved_view_is_dropped_if_it_is_corrupt_or_unused(tmp_path: Path) -> None:
    (tmp_path / FILE).write_bytes(b'{"master":')
    assert read_view(tmp_path) == SavedView()
    fleet = started()
    fleet[2].node.sentinel.restore(SavedView(master=fleet[1].id), partial(write_view, tmp_path))
    fleet.pass_time(100)
    assert not (tmp_path / FILE).exists()


def test_a_long_pipeline_is_answered_over_several_ticks() -> None:
    fleet = Fleet(1, sentinel_port=PORT)
    client, count = at_sentinel_port(fleet[1]), 3 * COMMANDS_PER_TURN
    client.ask(*(f"PING {n}" for n in range(count)))
    fleet.tick_all()
    assert len(first := client.replies()) == COMMANDS_PER_TURN
    fleet.pass_time(200)
    assert first + client.replies() == [b"%d" % n for n in range(count)]


@pytest.mark.parametrize("data", [b"*1\r\nx\r\n", b"*1\r\n$999999\r\n", b"\n" * (MAX_INPUT_BYTES + 1)], ids=len)
def test_bad_input_closes_the_connection_with_an_error(world: World, data: bytes) -> None:
    client = at_sentinel_port(world)
    client.send(data)
    world.settle()
    assert (client.closed, client.raw[:4]) == (True, b"-ERR")


def test_subscriptions_are_limited(world: World) -> None:
    client = at_sentinel_port(world)
    client.pipeline("SUBSCRIBE " + " ".join(map(str, range(127))))
    assert codes(client, "SUBSCRIBE " + "x" * 257, "SUBSCRIBE a", "SUBSCRIBE b") == ["ERR", "ok", "ERR"]
