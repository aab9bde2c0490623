"""CLUSTERSCAN finds the same keys, and has the same errors, as in a Valkey 9.1 cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import hiredis
import pytest

from redraft.slots import key_slot
from support.cross_shard import LAYOUTS, sharded_fleet
from support.fleet import Fleet, say
from support.processes import Connection, RedisServer
from support.real_cluster import eventually
from support.releases import server_program

Send = Callable[[str], Any]

SLOT = key_slot(b"tag")
SETUP = [*(f"SET key{number} v" for number in range(150)), *(f"RPUSH {{tag}}{number} x" for number in range(30))]
SCANS = [
    "0", "0 COUNT 7", "0 MATCH key1*", "0 MATCH *7 COUNT 1000", "0 TYPE list", f"0 SLOT {SLOT} COUNT 4", "0 SLOT 0",
    "0 SLOT 16383", "0 MATCH {tag}1*", "0 MATCH {tag}* SLOT 3", "0-{tag}-0", "other-{tag}-55", "0-{tag}-0 MATCH {b}*",
    f"-{{tag}}-0 slot {SLOT}", "0-{b}-0 MATCH {tag}*",
]  # fmt: skip
INVALID = [
    "5", "00", "0-{a}-", "0-{a}-x", "0-{a}--1", "0-{a-b}-0", "{a}-0", "0-{a}-99999999999999999999", "x COUNT 0",
    "0 COUNT x", "0 COUNT", "0 SLOT", "0 SLOT x", "0 SLOT -1", "0 SLOT 16384", "0 SLOT 1 SLOT 1", "0-{a}-0 SLOT 1",
]  # fmt: skip
LOOP = """local cursor, all = ARGV[1], {}
repeat
  local page = redis.call('CLUSTERSCAN', cursor, unpack(ARGV, 2))
  cursor = page[1]
  for _, key in ipairs(page[2]) do all[#all + 1] = key end
until cursor == '0'
return all"""


@pytest.fixture(scope="module")
def valkey(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Send]:
    directory = tmp_path_factory.mktemp("valkey")
    server = RedisServer(directory, "--cluster-enabled", "yes", program=server_program("valkey9"))
    with closing(Connection(server.port)) as connection:
        connection("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        eventually(lambda: b"cluster_state:ok" in connection("CLUSTER", "INFO"))
        for line in SETUP:
            connection(*line.split())
        yield lambda line: connection(*line.split())
    server.stop()


@pytest.fixture(scope="module", params=["one shard", *LAYOUTS])
def fleet(request: pytest.FixtureRequest) -> Fleet:
    fleet = Fleet(1, scan_order="key") if request.param == "one shard" else sharded_fleet(request.param)
    say(fleet, fleet[1].connect(), *SETUP)
    return fleet


def scan_all(arguments: str, *senders: Send) -> list[bytes]:
    """Run a whole iteration, whose calls the senders take in turn."""
    cursor, _, options = arguments.partition(" ")
    found = []
    for number in range(20_000):
        following, keys = senders[number % len(senders)](f"CLUSTERSCAN {cursor} {options}")
        found += keys
        if (cursor := following.decode()) == "0":
            return sorted(found)
    raise AssertionError("the scan does not end")


def senders(fleet: Fleet) -> list[Send]:
    """Ways to send a call: plainly, in a transaction, and as a cluster client."""
    plain, redirected = fleet[1].connect(), fleet[len(fleet.worlds)].connect()
    assert say(fleet, redirected, "CLIENT REDIRECT MOVED") == [b"OK"]
    return [
        lambda line: say(fleet, plain, line)[0],
        lambda line: say(fleet, plain, "MULTI", line, "EXEC")[-1][0],
        lambda line: say(fleet, redirected, line)[0],
    ]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("arguments", SCANS)
def test_an_iteration_returns_the_same_keys(valkey: Send, fleet: Fleet, arguments: str) -> None:
    expected = scan_all(arguments, valkey)
    ways = senders(fleet)
    for first in range(len(ways)):
        assert scan_all(arguments, *ways[first:], *ways[:first]) == expected
    client = fleet[1].connect()
    client.send(hiredis.pack_command(("EVAL", LOOP, 0, *arguments.split())))
    fleet.settle()
    assert sorted(client.replies()[0]) == expected


@pytest.mark.slow(quick_cases=1)
def test_invalid_calls_get_the_same_errors(valkey: Send, fleet: Fleet) -> None:
    for send in senders(fleet):
        for arguments in INVALID:
            assert str(send(f"CLUSTERSCAN {arguments}")) == str(valkey(f"CLUSTERSCAN {arguments}")), arguments


def test_a_cursor_hashes_to_the_slot_at_which_it_continues(fleet: Fleet) -> None:
    send = senders(fleet)[0]
    cursor, keys = send("CLUSTERSCAN 0 COUNT 5")
    _, later = send(f"CLUSTERSCAN {cursor.decode()} COUNT 5")
    assert max(map(key_slot, keys)) <= key_slot(cursor) <= min(map(key_slot, later))
