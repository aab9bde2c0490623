"""`rename-command` renames or disables commands for clients; the log and peers use the original names."""

from __future__ import annotations

import pytest

from redraft.config.settings import Settings
from redraft.errors import UserError
from support.fleet import Fleet, say
from support.processes import ReplyError
from support.shards import FourShardWorld, fleet_of_four
from support.world import World

RENAMED = (("flushall", ""), ("set", "put"), ("config", "c0nfig"))


def test_a_renamed_command_is_called_by_its_new_name_only() -> None:
    world = World()
    world.node.table.rename(RENAMED)
    client = world.connect()
    assert client("PUT k v") == client("put k v") == b"OK"
    assert client.pipeline("PUT a 1", "PUT b 2", "GET a") == [b"OK", b"OK", b"1"]
    assert client("SET k w").args == ("ERR unknown command 'SET', with args beginning with: 'k' 'w' ",)
    assert client("flushall").args == ("ERR unknown command 'flushall'",)
    assert client("C0NFIG GET rename-command") == []
    assert client("MULTI") == b"OK"
    assert client("PUT k x") == b"QUEUED"
    assert client("EXEC") == [b"OK"]
    assert client("GET k") == b"x"


def test_a_leader_executes_a_forwarded_command_that_it_has_renamed() -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    fleet[1].node.table.rename([("set", ""), ("flushall", "")])
    assert say(fleet, fleet[2].connect(), "SET k v", "FLUSHALL") == [b"OK", b"OK"]
    [refused] = say(fleet, fleet[1].connect(), "SET k v")
    assert isinstance(refused, ReplyError)


@pytest.mark.parametrize(
    ("names", "message"),
    [
        ([("nope", "")], "No such command in rename-command"),
        ([("get", "set")], "Target command name already exists"),
        ([("get", "x"), ("set", "x")], "Target command name already exists"),
    ],
)
def test_invalid_names_are_rejected(names: list[tuple[str, str]], message: str) -> None:
    with pytest.raises(UserError, match=message):
        World().node.table.rename(names)


def test_rename_directives_accumulate() -> None:
    settings = Settings.from_command_line(["--rename-command", "FLUSHALL", "", "--rename-command", "SET", "Put"])
    assert settings.rename_command == (("flushall", ""), ("set", "put"))
    settings.check()


def test_a_renamed_command_goes_to_the_shard_of_its_keys() -> None:
    world = FourShardWorld()
    world.node.table.rename((("set", "put"), ("dbsize", "size"), ("exec", "commit")))
    client = world.connect()
    for key in "abcd":
        assert client.pipeline(f"PUT {key} 1", "MULTI", f"INCR {key}", "COMMIT") == [b"OK", b"OK", b"QUEUED", [2]]
        assert client("GET", key) == b"2"
    assert client("SIZE") == 4


def test_a_forwarded_renamed_command_is_rerouted_after_a_slot_change() -> None:
    fleet = fleet_of_four()
    leader, client = fleet[2], fleet[3].connect()
    leader.node.table.rename((("set", "put"),))
    leader.connect()("CLIENT PAUSE 100000")
    assert say(fleet, client, "SET a 1") == []
    leader.node.slot_map.version += 1
    leader.connect()("CLIENT UNPAUSE")
    fleet.pass_time(100)  # a returned request is sent again at the next Raft tick
    assert say(fleet, client, "GET a") == [b"OK", b"1"]


@pytest.mark.parametrize("name", ["replicaof", "slaveof", "stralgo", "arset", "ts.read"])
@pytest.mark.parametrize("new_name", ["", "secret"])
def test_a_command_that_only_redis_has_may_be_renamed(name: str, new_name: str) -> None:
    world = World()
    world.node.table.rename([(name, new_name)])
    assert "unknown command" in str(world.connect()(f"{new_name or name} NO ONE"))
