"""A transaction that is not executed leaves its connection as it was."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.node.sessions.exec_undo import ConnectionState
from support.fleet import Fleet, say
from support.processes import ReplyError
from support.shards import FourShardWorld, know_each_other
from support.world import Client, World

FULL = "MISCONF the disk is full"
CHANGES = [
    "SELECT 3", "HELLO 3", "AUTH limited secret", "CLIENT SETNAME new", "CLIENT SETINFO LIB-NAME new", "READONLY",
    "CLIENT NO-TOUCH ON", "CLIENT REPLY OFF", "CLIENT REPLY SKIP", "CLIENT TRACKING ON",
    "CLIENT ON-UNKNOWN-OUTCOME CLOSE",
]  # fmt: skip


def hold_back(world: World, client: Client, *lines: str) -> None:
    """Send commands while an entry for the key `k` is in flight, so that theirs is not proposed."""
    world.hold = True
    world.connect().ask("SET k old")
    world.tick()
    client.ask(*lines)
    world.tick()


def refuse(world: World, client: Client) -> Any:
    """Refuse the unproposed entries, and return the client's replies."""
    for each in world.node.shards:
        each.delivery.deliver(each.shard.reject_held_back(FULL))
    world.release()
    return client.replies()


@pytest.mark.slow(quick_cases=7)
@pytest.mark.parametrize("kind", [World, FourShardWorld])
@pytest.mark.parametrize("change", CHANGES)
def test_a_refused_transaction_does_not_affect_pipelined_commands(kind: type[World], change: str) -> None:
    world = kind()
    client = world.connect()
    assert client("ACL SETUSER limited on >secret") == b"OK"
    before = ConnectionState.of(client.session)
    hold_back(world, client, "MULTI", change, "DEL k", "EXEC", "APPEND k er", "GET k")
    assert refuse(world, client) == [b"OK", b"QUEUED", b"QUEUED", ReplyError(FULL), 5, b"older"]
    assert ConnectionState.of(client.session) == before
    assert client.session.fast_path


def test_a_refused_transaction_leaves_tracking_on(world: World, client: Client, other: Client) -> None:
    client.pipeline("HELLO 3", "CLIENT TRACKING ON", "GET cached")
    hold_back(world, client, "MULTI", "CLIENT TRACKING OFF", "DEL k", "EXEC")
    assert refuse(world, client)[3:] == [ReplyError(FULL), [b"invalidate", None]]
    assert client("GET k") == b"old"
    other("DEL k")
    assert client.replies() == [[b"invalidate", [b"k"]]]


def test_an_earlier_refusal_does_not_decide_a_later_transaction(world: World, client: Client) -> None:
    first, second = (("MULTI", f"SELECT {database}", "SET k new", "EXEC") for database in (1, 2))
    hold_back(world, client, *first, *second, "GET k")
    replies = refuse(world, client)
    assert (replies[3], replies[7:]) == (ReplyError(FULL), [[b"OK", b"OK"], b"new"])
    assert client.session.database == 2


def test_an_expired_watch_restores_the_connection(world: World, client: Client) -> None:
    client.pipeline("SET watched 1 PX 50", "WATCH watched")
    hold_back(world, client, "MULTI", "SELECT 3", "HELLO 3", "DEL k", "EXEC", "GET k")
    world.advance(60)
    world.release()
    assert client.replies()[4:] == [None, b"old"]
    assert client.session.protocol == 2


def test_commands_do_not_wait_behind_a_transaction_that_changes_nothing(world: World, client: Client) -> None:
    hold_back(world, client, "MULTI", "PING", "SELECT 0", "DEL k", "EXEC", "SET k new")
    assert not client.session.backlog
    world.release()
    assert client.replies()[4:] == [[b"PONG", b"OK", 1], b"OK"]


def test_a_transaction_that_leaves_its_shard_keeps_its_changes() -> None:
    client = FourShardWorld().connect()
    script = "EVAL return(redis.call('mset','a',1,'b',2,'c',3)) 1 a"
    assert client.pipeline("MULTI", "SELECT 3", script, "EXEC", "GET b")[3:] == [[b"OK", b"OK"], b"2"]
    assert (client.session.database, client.session.fast_path) == (3, True)


@pytest.mark.parametrize("asked", [1, 2])
def test_a_transaction_that_exceeds_the_memory_limit_selects_nothing(asked: int) -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    client = fleet[asked].connect()
    assert say(fleet, fleet[1].connect(), "SET k old", "CONFIG SET maxmemory 10mb") == [b"OK"] * 2
    replies = say(fleet, client, "MULTI", "SELECT 3", "SETRANGE k 100000000 x", "EXEC", "APPEND k er")
    assert replies[:3] == [b"OK", b"QUEUED", b"QUEUED"]
    assert "OOM" in str(replies[3])
    assert replies[4] == 5


@pytest.mark.slow
@pytest.mark.parametrize("heals", [False, True])
def test_the_retry_at_a_deposed_leader_decides_the_database(heals: bool) -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    know_each_other(fleet)
    fleet.pass_time(1000)
    client = fleet[1].connect()
    fleet.cut(1)
    say(fleet, fleet[1].connect(), "SET k old")
    replies = say(fleet, client, "MULTI", "SELECT 3", "SET k new", "EXEC")
    fleet.pass_time(2500)
    if heals:
        fleet.heal()
    fleet.pass_time(15_000)
    reply = [*replies, *client.replies()][3]
    assert reply == [b"OK", b"OK"] if heals else "CLUSTERDOWN" in str(reply)
    assert (client.session.database, client.session.fast_path) == (3 if heals else 0, True)


def log_in_undecided(world: World, client: Client) -> None:
    """Leave a transaction undecided in which the user `old` logs in as the default user."""
    assert client.pipeline("ACL SETUSER old on >secret ~* +@all", "AUTH old secret") == [b"OK"] * 2
    hold_back(world, client, "MULTI", "AUTH default any", "DEL k", "EXEC", "GET k")


def test_client_kill_finds_the_user_that_a_refusal_would_restore(world: World, client: Client, other: Client) -> None:
    log_in_undecided(world, client)
    other.ask("CLIENT KILL USER old")
    world.tick()
    assert other.replies() == [1]
    assert client.session.killed


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_deleted_user_is_not_restored_if_its_name_is_reused(world: World, client: Client, is_refused: bool) -> None:
    log_in_undecided(world, client)
    user = world.node.users.get(b"old")
    assert user is not None
    world.node.users.replace_all([])
    world.node.users.replace_all([user])
    if is_refused:
        assert refuse(world, client)[3:] == [ReplyError(FULL)]
    else:
        world.release()
        assert client.replies()[3:] == [[b"OK", 1], None]
    assert client.session.close_after_reply is is_refused
