"""Administrative commands of the first release keep working."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.config.settings import Settings
from support.fleet import Fleet, say
from support.shards import FourShardWorld
from support.world import World


def test_debug_works_by_default_but_cannot_weaken_the_script_sandbox() -> None:
    client = World(enable_debug_command=Settings().enable_debug_command).connect("10.0.0.1:1")
    assert client("DEBUG JMAP") == b"OK"
    assert client("DEBUG PROTOCOL nullarray") is None
    assert client("CONFIG GET enable-debug-command") == [b"enable-debug-command", b"yes"]
    assert "DEBUG command not allowed" in str(client("DEBUG SET-DISABLE-DENY-SCRIPTS 1"))


def test_an_unset_debug_option_stays_unset_in_a_generated_config(tmp_path: Path) -> None:
    (tmp_path / "conf").write_text(Settings().text())
    assert Settings.from_command_line([str(tmp_path / "conf")]).enable_debug_command == ""


@pytest.mark.parametrize("node", [1, 2], ids=["leader", "follower"])
def test_clients_may_call_reap_and_thresholds(node: int) -> None:
    fleet = Fleet()
    fleet.elect()
    client = fleet[node].connect()
    fleet.pass_time(1000)  # the feature level rises, which resets the thresholds
    replies = say(fleet, client, "REDRAFT THRESHOLDS 1 9 9 9 9", "HSET h a 1 b 2", "OBJECT ENCODING h")
    assert replies == [b"OK", 2, b"hashtable"]
    assert say(fleet, client, "MULTI", "REDRAFT REAP 5", "EXEC")[2] == [0]
    assert "wrong number of arguments" in str(say(fleet, client, "REDRAFT THRESHOLDS 1 1 1 1 1 1 1")[0])
    assert b"REAP <count>" in say(fleet, client, "REDRAFT HELP")[0]


def test_with_several_shards_reap_and_thresholds_cover_all() -> None:
    world = FourShardWorld(active_expire=False)
    client = world.connect()
    for key in "abcdefgh":
        client(f"SET {key} v PX 10")
    world.advance(100)
    assert client("REDRAFT REAP 100") == 8
    assert client("REDRAFT THRESHOLDS 1 1 1 1 1") == b"OK"
    assert {each.shard.keyspace.thresholds.hash_max_listpack_entries for each in world.node.shards} == {1}
