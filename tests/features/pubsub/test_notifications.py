"""Where and when keyspace notifications are emitted. `oracle.test_events_against_redis` compares each command's events
with Redis."""

from __future__ import annotations

import logging

import hiredis
import pytest

from redraft.commands.command import Command
from redraft.commands.events import Call
from redraft.levels import EVICTIONS
from support import world as worlds
from support.fleet import Fleet, say
from support.scripts import script, table_with_try
from support.world import Client, World

ALL = "CONFIG SET notify-keyspace-events"


@pytest.fixture
def listener(world: World) -> Client:
    """A client subscribed to all events."""
    one = world.connect()
    assert one(f"{ALL} KEAmn") == b"OK"
    one("PSUBSCRIBE __keyspace*")
    return one


def heard(client: Client) -> list[str]:
    """Return the events received since the last call, as `key event`."""
    return [f"{channel.partition(b':')[2].decode()} {name.decode()}" for _, _, channel, name in client.replies()]


def test_events_are_filtered_by_class(client: Client, other: Client) -> None:
    other("PSUBSCRIBE *")
    for chosen, events in {
        "": [], "g$": [], "K": [], "KA": ["__keyspace@0__:k"] * 3, "E$": ["__keyevent@0__:set"],
        "Kg": ["__keyspace@0__:k"] * 2, "KE$": ["__keyspace@0__:k", "__keyevent@0__:set"],
        "En": ["__keyevent@0__:new"],
    }.items():  # fmt: skip
        assert client("CONFIG", "SET", "notify-keyspace-events", chosen) == b"OK"
        client.pipeline("SET k 1 EX 100", "DEL k")
        assert [channel.decode() for _, _, channel, _ in other.replies()] == events


def test_events_of_transactions_and_blocked_clients_follow_execution_order(
    world: World, client: Client, listener: Client
) -> None:
    waiting = world.connect()
    waiting.ask("BLPOP list 0")
    world.settle()
    client.pipeline("MULTI", "SET a 1", "RPUSH list x", "SET b 1", "EXEC")
    assert waiting.replies() == [[b"list", b"x"]]
    assert heard(listener) == [
        "a new", "a set", "list new", "list rpush", "b new", "b set", "list lpop", "list del"
    ]  # fmt: skip


def test_a_move_of_several_elements_emits_one_push_and_one_pop(client: Client, listener: Client) -> None:
    client("RPUSH a 1 2 3")
    heard(listener)
    client.pipeline("LMOVEM a b LEFT LEFT EXACTLY 4 OBO", "LMOVEM a a LEFT LEFT COUNT 3 OBO")
    assert heard(listener) == ["a lpush", "a lpop"]
    client("BLMOVEM a b LEFT RIGHT 0 COUNT 4 BULK")
    assert heard(listener) == ["b new", "b rpush", "a lpop", "a del"]


def test_active_expiry_emits_an_expired_event(world: World, client: Client, listener: Client) -> None:
    client("SET k 1 PX 100")
    assert heard(listener) == ["k new", "k set", "k expire"]
    world.advance(99)
    world.settle()
    assert heard(listener) == []
    world.advance(20)
    world.settle()
    assert heard(listener) == ["k expired"]


def test_a_write_to_an_expired_key_emits_the_expired_event_first(
    world: World, client: Client, listener: Client
) -> None:
    client.pipeline("DEBUG SET-ACTIVE-EXPIRE 0", "SET k 1 PX 10", "SET l 1 PX 10")
    heard(listener)
    world.advance(50)
    client.pipeline("APPEND k 2", "DEL l", "GET none")
    assert heard(listener) == ["k expired", "k new", "k append", "l expired", "none keymiss"]


def test_a_member_that_has_the_name_of_an_option_changes_no_event(client: Client, listener: Client) -> None:
    client.pipeline("ZADD z 1 incr 2 m", "ZADD z INCR 1 m")
    assert heard(listener) == ["z new", "z zadd", "z zincr"]


def test_a_write_that_returns_the_old_value_can_emit_keymiss(client: Client, listener: Client) -> None:
    client.pipeline("SET a 1 GET", "SET b 1", "SET b 2 GET", "BITFIELD c GET u8 0", "BITFIELD d SET u8 0 1")
    reported = ["a keymiss", "a new", "a set", "b new", "b set", "b set", "c keymiss", "d new", "d setbit"]
    assert heard(listener) == reported


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-ttl"])
def test_eviction_emits_evicted_events(world: World, client: Client, listener: Client, policy: str) -> None:
    world.node.table.allow(EVICTIONS)
    client.pipeline(*[f"SET key:{number} {'x' * 1000} EX 100" for number in range(100)])
    heard(listener)
    client.pipeline(f"CONFIG SET maxmemory-policy {policy}", "CONFIG SET maxmemory 50kb")
    world.settle()
    found = heard(listener)
    assert len(found) > 40
    assert {event.split()[1] for event in found} == {"evicted"}


def test_eviction_emits_del_events_in_a_cluster_with_older_nodes(
    world: World, client: Client, listener: Client
) -> None:
    world.node.table.allow(EVICTIONS - 1)
    client.pipeline(*[f"SET key:{number} {'x' * 1000}" for number in range(100)])
    heard(listener)
    client.pipeline("CONFIG SET maxmemory-policy allkeys-random", "CONFIG SET maxmemory 50kb")
    world.settle()
    assert {event.split()[1] for event in heard(listener)} == {"del"}


def test_each_node_notifies_its_own_clients_once(fleet: Fleet) -> None:
    listeners = [fleet[node].connect() for node in (1, 2, 3)]
    for client in listeners:
        say(fleet, client, f"{ALL} KA", "PSUBSCRIBE __key*")
        client.replies()
    writer = fleet[2].connect()
    say(fleet, writer, "SET k 1", "MULTI", "INCR k", "LPUSH l x", "EXEC", "RPOP l", "RPOP l")
    fleet.pass_time(100)
    for client in listeners:
        assert heard(client) == ["k set", "k incrby", "l lpush", "l rpop", "l del"]


@pytest.mark.slow
def test_a_node_with_notifications_disabled_emits_nothing(fleet: Fleet) -> None:
    deaf, listener = fleet[2].connect(), fleet[3].connect()
    say(fleet, listener, f"{ALL} KA", "PSUBSCRIBE __key*")
    say(fleet, deaf, "PSUBSCRIBE __key*")
    listener.replies(), deaf.replies()
    say(fleet, fleet[1].connect(), "SET k 1")
    fleet.pass_time(100)
    assert (heard(deaf), heard(listener)) == ([], ["k set"])


def test_script_writes_emit_events_once_and_not_during_speculation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worlds, "commands_of", lambda level: table_with_try())
    fleet = Fleet()
    fleet.elect()
    listeners = [fleet[node].connect() for node in (1, 2)]
    for client in listeners:
        say(fleet, client, f"{ALL} KA", "PSUBSCRIBE __key*")
        client.replies()
    writer = fleet[1].connect()
    writer.send(hiredis.pack_command(script(("SET", "k", "1"), ("DEL", "k"), ("SADD", "s", "a"))))
    fleet.settle()
    fleet.pass_time(100)
    for client in listeners:
        assert heard(client) == ["k set", "k del", "s sadd"]


def test_events_continue_after_a_keyspace_reload(world: World, client: Client, listener: Client) -> None:
    client("SET k 1")
    client.ask("DEBUG RELOAD", "INCR k")
    world.finish()
    assert client.replies() == [b"OK", 2]
    assert heard(listener) == ["k new", "k set", "k incrby"]


def test_a_failing_event_rule_does_not_fail_the_command(
    world: World, client: Client, listener: Client, caplog: pytest.LogCaptureFixture
) -> None:
    def fails(call: Call) -> None:
        raise IndexError

    command = world.node.table.find(b"incr")
    assert isinstance(command, Command)
    command.events = fails
    with caplog.at_level(logging.ERROR):
        assert client.pipeline("INCR k", "INCR k", "DEL k") == [1, 2, 1]
    assert heard(listener) == ["k del"]
    assert "failed to generate keyspace events for incr with 1 arguments" in caplog.text


@pytest.mark.parametrize("text", ["lpush", "q lpush", "l lpush|gone"])
def test_an_invalid_event_declaration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="invalid event declaration"):
        Command("x", len, 1, frozenset(), "server", "1.0.0", "Do", events=text)
