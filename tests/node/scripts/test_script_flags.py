"""The flags of scripts and functions that concern a cluster."""

from __future__ import annotations

import hiredis
import pytest

from redraft.lua.script import sha1
from redraft.shard.entry import pack
from support.fleet import Fleet, say
from support.shards import ShardedWorld
from support.world import Client, World

CALLS = ["EVALSHA", "EVALSHA_RO", "FCALL", "FCALL_RO"]
READS = "for _, key in ipairs(ARGV) do redis.call('GET', key) end return 1"
CALL = "return redis.call(unpack(ARGV))"
LENIENT = f"#!lua flags=no-writes,allow-stale\n{CALL}"
STALE = "ERR Can not execute the command on a stale replica"


def answers(world: World, command: str, flag: str, *calls: str) -> list[str]:
    """Return the replies to pipelined calls of a flagged script that reads the keys in its arguments."""
    client, name = world.connect(), "f"
    if command.startswith("EVAL"):
        name = client("SCRIPT", "LOAD", f"#!lua flags=no-writes,{flag}\n{READS}").decode()
    else:
        function = f"function_name='f', flags={{'no-writes', '{flag}'}}, callback=function(_, ARGV) {READS} end"
        assert client("FUNCTION", "LOAD", f"#!lua name=l\nredis.register_function{{{function}}}") == b"l"
    return [str(each).split(" script: ")[0] for each in client.pipeline(*[f"{command} {name} {c}" for c in calls])]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("command", CALLS)
def test_the_no_cluster_flag_is_rejected_in_cluster_mode(command: str) -> None:
    calls = ["1 b"] * 3
    for world in (World(), ShardedWorld()):
        assert answers(world, command, "no-cluster", *calls) == ["1"] * 3
    for world in (World(redirect="moved"), ShardedWorld(redirect="moved")):
        refusal = "ERR Can not run script on cluster, 'no-cluster' flag is set."
        assert answers(world, command, "no-cluster", *calls) == [refusal] * 3


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("command", CALLS)
def test_a_script_is_limited_to_one_slot_in_cluster_mode(command: str) -> None:
    calls = ["1 b {b}x", "1 b b", "1 c c", "1 b c", "1 b b", "0 b c", "0 c c"]
    no = "ERR Script attempted to access keys that do not hash to the same slot"
    assert answers(ShardedWorld(redirect="moved"), command, "allow-oom", *calls) == ["1", "1", "1", no, "1", no, "1"]
    assert answers(ShardedWorld(redirect="moved"), command, "allow-cross-slot-keys", *calls) == ["1"] * 7
    for world in (World(redirect="moved"), ShardedWorld()):
        assert answers(world, command, "allow-oom", *calls) == ["1"] * 7


def test_a_script_without_a_shebang_may_cross_slots() -> None:
    assert ShardedWorld(redirect="moved").connect()("EVAL", READS, 1, "b", "b", "c") == 1


def test_without_a_leader_a_script_can_read_only_with_stale_reads_enabled() -> None:
    fleet = Fleet()
    fleet.elect()
    fleet.pass_time(500)
    strict, lenient = fleet[2].connect(), fleet[2].connect()
    say(fleet, lenient, "SET k v", "READONLY")
    fleet.kill(1)
    fleet.kill(3)
    script = "#!lua flags=no-writes,allow-stale\nreturn redis.call('GET', 'k')"
    for client in (strict, lenient):
        client.send(hiredis.pack_command(("EVAL_RO", script, 0)))
    fleet.pass_time(7000)
    assert lenient.replies() == [b"v"]
    assert str(strict.replies()[0]).startswith(STALE)


def left_alone(fleet: Fleet, node: int) -> Client:
    """A client of an isolated node, which has a script and a function that run their arguments as a command."""
    fleet.pass_time(500)
    client = fleet[node].connect()
    function = f"function_name='f', flags={{'no-writes', 'allow-stale'}}, callback=function(_, ARGV) {CALL} end"
    client.send(pack((b"FUNCTION", b"LOAD", f"#!lua name=l\nredis.register_function{{{function}}}".encode())))
    client.send(pack((b"SCRIPT", b"LOAD", LENIENT.encode())))
    assert say(fleet, client, "SET k v")[-1] == b"OK"
    fleet.pass_time(200)
    for other in {1, 2, 3} - {node}:
        fleet.kill(other)
    fleet.pass_time(2500)
    return client


def asked(fleet: Fleet, client: Client, milliseconds: int, *calls: tuple[str, ...]) -> list[str]:
    client.send(b"".join(pack(tuple(word.encode() for word in call)) for call in calls))
    fleet.pass_time(milliseconds)
    return [str(each).split(" script: ")[0].split(" no leader")[0] for each in client.replies()]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
def test_allow_stale_runs_where_others_are_refused_and_sees_no_data(fleet: Fleet, node: int) -> None:
    client, sha = left_alone(fleet, node), sha1(LENIENT.encode())
    echo = "0", "ECHO", "hi"
    first = asked(fleet, client, 5500, ("GET", "k"), ("EVAL", LENIENT, *echo), ("SET", "k", "w"))
    assert first == ["CLUSTERDOWN", "b'hi'", "CLUSTERDOWN"]
    heads = [("EVAL", LENIENT), ("EVAL_RO", LENIENT), ("EVALSHA", sha), ("EVALSHA_RO", sha), ("FCALL", "f")]
    for head in (*heads, ("FCALL_RO", "f")):
        lines = ["ECHO hi", "GET k", "SET k w", "DBSIZE", "CLUSTER GETKEYSINSLOT 7629 1"]
        assert asked(fleet, client, 100, *[(*head, "0", *line.split()) for line in lines]) == ["b'hi'", *[STALE] * 4]
    others = [f"#!lua flags=no-writes\n{CALL}", f"#!lua flags=allow-stale\n{CALL}", CALL]
    calls = [*[("EVAL", source, *echo) for source in others], ("EVALSHA", "0" * 40, *echo), ("FCALL", "g", *echo)]
    assert asked(fleet, client, 500, *calls) == ["CLUSTERDOWN"] * 5
    assert asked(fleet, client, 500, ("MULTI",), ("FCALL", "f", *echo), ("EXEC",))[-1] == "CLUSTERDOWN"
    fleet.start(3)
    fleet.pass_time(5000)
    assert asked(fleet, client, 500, ("FCALL", "f", "0", "GET", "k")) == ["b'v'"]


def test_allow_stale_waits_for_an_election(fleet: Fleet) -> None:
    client = left_alone(fleet, 2)
    assert asked(fleet, client, 100, ("FCALL", "f", "0", "GET", "k")) == []
    fleet.start(3)
    assert asked(fleet, client, 4000) == ["b'v'"]
