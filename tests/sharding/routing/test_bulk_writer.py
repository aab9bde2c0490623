"""DEBUG POPULATE writes through the log of every shard."""

from __future__ import annotations

import pytest

from redraft.sharding.routing import bulk_writer
from support.cross_shard import sharded_fleet
from support.fleet import Fleet, say
from support.shards import finish_moves, fleet_of_two_shards


@pytest.fixture(autouse=True)
def short_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk_writer, "ROUND_CALLS", 40)


@pytest.mark.parametrize("layout", ["replicated", "remote"])
def test_keys_reach_all_shards_before_the_next_command(layout: str) -> None:
    fleet = sharded_fleet(layout)
    client = fleet[2].connect()
    client.ask("SELECT 3", "DEBUG POPULATE 100", "DBSIZE", "GET key:99")
    fleet.pass_time(600)
    assert client.replies() == [b"OK", b"OK", 100, b"value:99"]


@pytest.mark.slow
def test_no_key_is_lost_while_slots_move() -> None:
    fleet = fleet_of_two_shards()
    client = fleet[2].connect()
    client.ask("DEBUG POPULATE 400", "EXISTS " + " ".join(f"key:{number}" for number in range(400)))
    assert not isinstance(say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1")[0], Exception)
    finish_moves(fleet)
    fleet.pass_time(1500)
    assert client.replies() == [b"OK", 400]


def test_it_stops_at_an_error_or_when_the_client_leaves() -> None:
    fleet = sharded_fleet(maxmemory=100_000)
    staying, leaving = fleet[1].connect(), fleet[1].connect()
    staying.ask("DEBUG POPULATE 1000000000 a 4000")
    say(fleet, leaving, "DEBUG POPULATE 1000000000")
    leaving.hang_up()
    fleet.pass_time(500)
    assert str(staying.replies()[0]).startswith("OOM")
    assert not fleet[1].node.registry.sub_sessions


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
def test_it_finishes_with_a_single_shard(node: int) -> None:
    fleet = Fleet()
    fleet.elect()
    client = fleet[node].connect()
    client.ask("DEBUG POPULATE 100", "DBSIZE")
    fleet.pass_time(600)
    assert client.replies() == [b"OK", 100]
