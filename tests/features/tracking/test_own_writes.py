"""A read stays tracked after its own unit's write, but never after another client's."""

from __future__ import annotations

import pytest

from support.caching import TOPOLOGIES, invalidated, replicate, start_fleet, tracking_client, write
from support.fleet import say
from support.gateways import GatewayFleet
from support.shards import ShardedWorld

LUA = "redis.call('INCR','a')return{redis.call('GET','a')}"
UNITS = ("MULTI;INCR a;GET a;EXEC", f"EVAL {LUA} 1 a", "MULTI;INCR b;INCR a;GET a;EXEC", f"EVAL {LUA} 1 b")


@pytest.mark.parametrize("place", ["leader", "gateway"])
def test_a_key_that_is_written_and_then_read_stays_tracked(place: str) -> None:
    fleet = GatewayFleet(ShardedWorld, cluster_secret="secret")
    client = (fleet.add_gateway() if place == "gateway" else fleet[1]).connect()
    client.ask("HELLO 3", "CLIENT TRACKING ON")
    fleet.pass_time(200)
    client.replies()
    for unit in UNITS:
        for is_cached in (False, True):
            replies = say(fleet, client, *unit.split(";"))
            assert (replies.count(invalidated("a")), len(replies)) == (is_cached, unit.count(";") + 1 + is_cached), unit
        write(fleet, "INCR a")
        assert client.replies() == [invalidated("a")], unit


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("topology", TOPOLOGIES)
@pytest.mark.parametrize("options", ["", "NOLOOP"])
def test_an_equal_write_of_another_client_is_seen_or_invalidated(topology: str, options: str) -> None:
    fleet = start_fleet(topology)
    client, other = tracking_client(fleet, options), fleet[len(fleet.worlds)].connect()
    copy = "WATCH x;MULTI;INCR b;{}COPY {{a}}source a;GET a;EXEC"
    races = [*((each, each, b"2") for each in UNITS), (copy.format(""), copy.format("SET {a}source 7;"), b"7")]
    for own, others, final in races:
        for delay in range(4):
            write(fleet, "DEL a {a}source")
            client.replies()
            client.ask(*own.split(";"))
            for _ in range(delay):
                fleet.tick_all()
            say(fleet, other, *others.split(";"))
            replicate(fleet)
            last = client.replies()[-1]
            assert last == invalidated("a") or last[-1] == final, (own, delay)


def test_a_blocked_move_to_the_key_invalidates_the_read() -> None:
    fleet = start_fleet("one node")
    client = tracking_client(fleet)
    say(fleet, fleet[1].connect(), "SET a 1", "BLMOVE b a LEFT LEFT 0")
    assert say(fleet, client, "MULTI", "GETDEL a", "RPUSH b x", "EXISTS a", "EXEC")[-1] == invalidated("a")


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("topology", TOPOLOGIES)
@pytest.mark.parametrize("write_call", ["INCR a", "EVAL redis.call('INCR','a') 1 a"])
def test_noloop_reports_the_equal_write_that_aborts_a_transaction(topology: str, write_call: str) -> None:
    fleet = start_fleet(topology)
    client = tracking_client(fleet, "NOLOOP")
    say(fleet, client, "WATCH a", "GET a", "MULTI", "INCR a")
    fleet[len(fleet.worlds)].connect().ask(write_call)
    replies = say(fleet, client, "EXEC")
    replicate(fleet)
    assert invalidated("a") in replies + client.replies() or replies == [[1]]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("topology", TOPOLOGIES)
@pytest.mark.parametrize("options", ["", "BCAST NOLOOP"])
def test_a_document_that_another_client_drops_with_its_index_is_invalidated(topology: str, options: str) -> None:
    fleet = start_fleet(topology)
    write(fleet, "FT.CREATE i SCHEMA t TAG")
    client, other = tracking_client(fleet, options), fleet[len(fleet.worlds)].connect()
    client.ask("MULTI", "FT._LIST", "HSET a t 1", "HGET a t", "EXEC")
    client.world.connect().ask("FT.DROPINDEX i DD")
    replicate(fleet)
    assert say(fleet, other, "EXISTS a") == [0]
    assert client.replies()[-1] == invalidated("a")
