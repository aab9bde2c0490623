"""Scripts on three nodes: any node accepts them, the leader runs them speculatively, and failover loses nothing."""

from __future__ import annotations

from typing import Any

import hiredis
import pytest

from support import world
from support.fleet import Fleet, say
from support.scripts import script, table_with_try
from support.world import Client


@pytest.fixture(autouse=True)
def _nodes_know_try(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(world, "commands_of", lambda level: table_with_try())


def ask(client: Client, *argvs: tuple[Any, ...]) -> None:
    client.send(hiredis.pack_command(script(*argvs)))


def run(fleet: Fleet, client: Client, *argvs: tuple[Any, ...]) -> Any:
    ask(client, *argvs)
    fleet.settle()
    return client.replies()


def test_any_node_takes_a_script(fleet: Fleet) -> None:
    for node in (1, 2, 3):
        client = fleet[node].connect()
        assert run(fleet, client, ("INCR", "k"), ("GET", "k")) == [[node, b"%d" % node]]
        assert say(fleet, client, "GET k") == [b"%d" % node]
    fleet.pass_time(100)
    assert [fleet[node].node.shards[0].shard.keyspace.databases[0].peek(b"k") for node in (1, 2, 3)] == [b"3"] * 3


def test_a_pipeline_keeps_its_order(fleet: Fleet) -> None:
    for node in (1, 2):
        client = fleet[node].connect()
        client.ask("SET k 1", "GET k")
        ask(client, ("INCR", "k"))
        client.ask("INCR k", "GET k", "MULTI", "INCR k")
        ask(client, ("INCR", "k"))
        client.ask("GET k", "EXEC", "GET k")
        fleet.settle()
        assert client.replies() == [
            b"OK", b"1", [2], 3, b"3", b"OK", b"QUEUED", b"QUEUED", b"QUEUED", [4, [5], b"5"], b"5",
        ]  # fmt: skip


def test_scripts_and_writes_of_others_do_not_starve_each_other(fleet: Fleet) -> None:
    """Each client sends its next command on receiving a reply, so a request is always in flight."""
    writers, scripters = [[fleet[1].connect() for _ in range(5)] for _ in range(2)]
    answered = dict.fromkeys((*writers, *scripters), 0)
    for _ in range(60):
        for client in answered:
            replies = client.replies()
            answered[client] += len(replies)
            if replies or not answered[client]:
                if client in writers:
                    client.ask("INCR writes")
                else:
                    ask(client, ("INCR", "scripts"))
        fleet.tick_all()
    assert min(answered.values()) >= 10, answered.values()


def test_a_script_in_flight_when_the_leader_dies_has_an_unknown_outcome(fleet: Fleet) -> None:
    client = fleet[2].connect()
    ask(client, ("INCR", "n"), ("INCR", "n"))
    fleet.tick_all()
    fleet.kill(1)
    fleet.settle()
    [reply] = client.replies()
    assert str(reply).startswith("UNKNOWN ")
    fleet.pass_time(2000)
    assert say(fleet, client, "GET n")[0] in (None, b"2")
    assert run(fleet, client, ("SET", "n", 7), ("INCR", "n")) == [[b"OK", 8]]


@pytest.mark.slow
def test_an_uncommitted_script_leaves_no_effects(fleet: Fleet) -> None:
    """An isolated leader runs the script speculatively, and the next leader never sees it."""
    client = fleet[1].connect()
    say(fleet, client, "RPUSH l a b")
    fleet.cut(1)
    ask(client, ("RPUSH", "l", "c"), ("SET", "other", 1))
    fleet[1].settle()
    assert client.replies() == []
    assert list(fleet[1].node.shards[0].shard.keyspace.databases[0].peek(b"l")) == [b"a", b"b"]
    fleet.pass_time(6000)
    assert str(client.replies()[0]).startswith("UNKNOWN ")
    fleet.heal()
    fleet.pass_time(4000)
    assert say(fleet, fleet[2].connect(), "LRANGE l 0 -1", "GET other") == [[b"a", b"b"], None]
    assert say(fleet, client, "LRANGE l 0 -1", "GET other") == [[b"a", b"b"], None]


def test_scripts_that_only_read_are_answered_without_an_entry(fleet: Fleet) -> None:
    client = fleet[1].connect()
    say(fleet, client, "SET k v")
    last = fleet[1].node.shards[0].shard.raft.last_index
    assert run(fleet, client, ("GET", "k")) == [[b"v"]]
    assert fleet[1].node.shards[0].shard.raft.last_index == last


def test_an_approximate_trim_is_logged_only_if_it_deletes_entries(fleet: Fleet) -> None:
    client, raft = fleet[1].connect(), fleet[1].node.shards[0].shard.raft
    run(fleet, client, *[("XADD", "s", "*", "f", "v")] * 150)
    before = raft.last_index
    assert run(fleet, client, ("XTRIM", "s", "MAXLEN", "~", 51)) == [[0]]
    assert raft.last_index == before
    assert run(fleet, client, ("XTRIM", "s", "MAXLEN", "~", 50)) == [[100]]
    assert raft.last_index == before + 1
    assert say(fleet, client, "XLEN s") == [50]


def test_expired_keys_are_hidden_from_scripts_and_stay_expired(fleet: Fleet) -> None:
    client = fleet[1].connect()
    say(fleet, client, "SET k v PX 100")
    fleet[1].advance(101)
    assert run(fleet, client, ("GET", "k"), ("EXISTS", "k")) == [[None, 0]]
    assert fleet[1].node.shards[0].shard.applied.time_ms >= fleet[1].node.shards[0].shard.keyspace.databases[
        0
    ].deadlines.get(b"k", 0)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("falls_behind", [False, True])
@pytest.mark.parametrize("node", [1, 2])
def test_scripts_do_not_abort_transactions_that_watch_other_keys(fleet: Fleet, node: int, falls_behind: bool) -> None:
    """One script is always in flight and another queued. With `falls_behind`, two batches of scripts are queued at one
    point."""
    client, others = fleet[node].connect(), [fleet[1].connect() for _ in range(3)]

    def go_on() -> None:
        for other in others:
            if other.replies():
                ask(other, ("INCR", "scripts"))
        fleet.tick_all()

    def say_meanwhile(line: str) -> Any:
        client.ask(line)
        for _ in range(30):
            go_on()
            if replies := client.replies():
                return replies[0]
        raise AssertionError(line)

    for other in others:
        ask(other, ("INCR", "scripts"))
        if falls_behind:
            fleet[1].node.shards[0].ready_loop.propose(everything=True)
        fleet.tick_all()
    for _ in range(10):
        go_on()
    for count in range(1, 15):
        say_meanwhile("WATCH mine")
        value = int(say_meanwhile("GET mine") or 0)
        say_meanwhile("MULTI")
        say_meanwhile(f"SET mine {value + 1}")
        assert say_meanwhile("EXEC") == [b"OK"]
        assert say_meanwhile("GET mine") == b"%d" % count


@pytest.mark.parametrize("ticks", range(6))
def test_a_transaction_fails_when_a_script_has_changed_what_it_watches(fleet: Fleet, ticks: int) -> None:
    watcher, other = fleet[1].connect(), fleet[1].connect()
    say(fleet, watcher, "SET k 1")
    watcher.ask("WATCH k", "MULTI", "INCR k")
    fleet.settle()
    watcher.replies()
    if ticks % 2:
        other.ask("SET under way")  # so that the script waits
        fleet.tick_all()
    ask(other, ("SET", "k", 5))
    for _ in range(ticks // 2):
        fleet.tick_all()
    watcher.ask("EXEC")
    fleet.settle()
    assert watcher.replies() == [None]
    assert say(fleet, watcher, "GET k") == [b"5"]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("ticks", range(6))
def test_a_write_batched_after_a_script_invalidates_earlier_watches(fleet: Fleet, ticks: int) -> None:
    watcher, other = fleet[1].connect(), fleet[1].connect()
    say(fleet, watcher, "SET k 1")
    ask(other, ("SET", "else", 5))
    other.ask("SET k 5")
    for _ in range(ticks):
        fleet.tick_all()
    watcher.ask("WATCH k", "GET k", "MULTI", "INCR k")
    fleet.tick_all()
    watcher.ask("EXEC")
    fleet.settle()
    _, seen, *_, done = watcher.replies()
    assert seen == b"5" or done is None
    assert say(fleet, watcher, "GET k") == [b"5" if done is None else b"6"]


@pytest.mark.slow
@pytest.mark.parametrize("ticks", range(4))
def test_no_script_fails_during_a_leadership_transfer(fleet: Fleet, ticks: int) -> None:
    clients = [fleet[node].connect() for node in (1, 1, 1, 2, 3)]
    answered = dict.fromkeys(clients, 0)
    for client in clients:
        ask(client, ("INCR", "n"))

    def go_on(rounds: int) -> None:
        for _ in range(rounds):
            for client in clients:
                for reply in client.replies():
                    answered[client] += 1
                    assert reply == [sum(answered.values())] or isinstance(reply[0], int), reply
                    ask(client, ("INCR", "n"))
            fleet.tick_all()

    go_on(20 + ticks)
    fleet[1].connect().ask("REDRAFT TRANSFER 2")
    for _ in range(60):
        fleet.pass_time(50)
        go_on(3)
    assert fleet.leader() == 2
    fleet.settle()
    before = sum(answered.values()) + sum(len(client.replies()) for client in clients)
    assert say(fleet, clients[0], "GET n") == [b"%d" % before]
