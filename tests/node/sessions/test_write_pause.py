"""What CLIENT PAUSE WRITE lets through does not depend on the shard count."""

from __future__ import annotations

from random import Random

import pytest

from support.cross_shard import LAYOUTS, A, B, sharded_fleet
from support.fleet import Fleet, say
from support.multikey_calls import ARGUMENTS, draw_call

PASSING = [
    "SCRIPT LOAD return(7)",
    "SCRIPT FLUSH",
    "SCRIPT EXISTS a",
    "FUNCTION LIST",
    "SCAN 0",
    f"EVAL_RO return(1) 2 {A} {B}",
    f"XREAD BLOCK 50 STREAMS {A} {B} $ $",
    f"MULTI;SCRIPT LOAD return(8);GET {B};EXEC",
    f"WATCH {A} {B};MULTI;MGET {A} {B};EXEC",
]
WAITING = [
    "FUNCTION FLUSH",
    f"EVAL return(1) 2 {A} {B}",
    f"BLPOP {A} {B} 0.05",
    f"MULTI;SCRIPT LOAD return(8);DEL {B};EXEC",
    f"MULTI;MGET {A} {B};PUBLISH news 1;EXEC",
]


def passing(fleet: Fleet, requests: list[str]) -> list[str]:
    """The requests that are answered while all nodes pause writes."""
    for world in fleet.worlds.values():
        assert say(fleet, world.connect(), "CLIENT PAUSE 100000 WRITE") == [b"OK"]
    clients = {request: fleet[1].connect() for request in requests}
    for request, client in clients.items():
        client.ask(*request.split(";"))
        fleet.settle()
    fleet.pass_time(300)
    return [request for request, client in clients.items() if len(client.replies()) > request.count(";")]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", ["one shard", *LAYOUTS])
def test_only_changes_to_data_and_messages_wait(layout):
    fleet = Fleet(1) if layout == "one shard" else sharded_fleet(layout)
    assert passing(fleet, WAITING + PASSING) == PASSING


def test_every_command_that_spans_shards_waits_as_on_one_shard():
    single, random = Fleet(1), Random(0)
    commands = [each for each in single[1].node.table if each.name in ARGUMENTS and not each.internal]
    requests = [" ".join(draw_call(random, command)) for command in commands * 2]
    assert passing(sharded_fleet("one node"), requests) == passing(single, requests) != []
