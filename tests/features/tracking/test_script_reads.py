"""The undeclared keys that a script reads are tracked, wherever it runs."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.features.tracking import recent_changes
from redraft.features.tracking.freshness import Freshness
from redraft.slots import key_slot
from support.caching import ALL, TOPOLOGIES, invalidated, replicate, start_fleet, tracking_client, write
from support.cross_shard import A, run, sharded_fleet
from support.fleet import say
from support.shards import OneShardWorld, finish_moves

READ = "return(redis.call('MGET',unpack(ARGV)))"
LIBRARY = """#!lua name=l
redis.register_function{function_name='f', flags={'no-writes'},
  callback=function(_, keys) return redis.call('MGET', unpack(keys)) end}"""


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_undeclared_keys_are_invalidated_on_every_route(topology: str) -> None:
    fleet = start_fleet(topology)
    client = tracking_client(fleet)
    client.send(f"*3\r\n$8\r\nFUNCTION\r\n$4\r\nLOAD\r\n${len(LIBRARY)}\r\n{LIBRARY}\r\n".encode())
    fleet.pass_time(100)
    assert client.replies() == [b"l"]
    # A script that has left its shard once is coordinated from then on, so the single-shard calls come first.
    for tag, keys in [*((tag, [f"{{{tag}}}1", f"{{{tag}}}2"]) for tag in "abc"), ("a", ["b", "c"])]:
        for call in (f"EVAL {READ}", f"EVAL_RO {READ}", "FCALL f", "FCALL_RO f"):
            calls = [f"{call} 1 {tag} {key}" for key in keys]
            for lines in (calls, ["MULTI", *calls, "EXEC"]):
                assert len(say(fleet, client, *lines)) == len(lines)
                write(fleet, *(f"SET {key} 1" for key in keys))
                assert sorted(client.replies()) == [invalidated(key) for key in keys], lines


@pytest.mark.parametrize("topology", TOPOLOGIES[:2])
@pytest.mark.parametrize("command", ["EVAL", "EVAL_RO"])
def test_scripts_in_one_batch_are_tracked_for_their_own_callers(topology: str, command: str) -> None:
    fleet = start_fleet(topology)
    plain = fleet[len(fleet.worlds)].connect()
    clients = [plain, tracking_client(fleet), tracking_client(fleet), tracking_client(fleet, "OPTIN")]
    for _ in range(3):
        for client, key in zip(clients, "abcd", strict=True):
            client.ask(*[f"{command} {READ} 0 {key}"] * 2)
        fleet.settle()
        write(fleet, "MSET a 1 b 1 c 1 d 1")
        assert [each.replies()[2:] for each in clients] == [[], [invalidated("b")], [invalidated("c")], []]


@pytest.mark.slow
@pytest.mark.parametrize("topology", TOPOLOGIES[1:])
@pytest.mark.parametrize(("options", "max_keys"), [("", 100), ("", 0), ("BCAST", 100)])
def test_a_racing_write_is_seen_or_invalidated_after_the_reply(topology: str, options: str, max_keys: int) -> None:
    fleet = start_fleet(topology)
    client, writer = tracking_client(fleet, options), fleet[1].connect()
    with mock.patch.object(recent_changes, "MAX_KEYS", max_keys):
        for delay in range(8):
            for tick in range(8):
                if tick == 2:
                    client.ask(f"EVAL {READ} 0 a", "SET other 1")
                if tick == delay:
                    writer.ask(f"SET a {delay}")
                fleet.tick_all()
            fleet.settle()
            replicate(fleet)
            replies = [each for each in client.replies() if each != b"OK"]
            at = next(at for at, each in enumerate(replies) if len(each) == 1)
            assert replies[at] == [b"%d" % delay] or any(b"a" in keys for _, keys in replies[at + 1 :])


def test_a_report_that_may_be_lost_empties_the_cache() -> None:
    fleet = start_fleet("follower")
    client = tracking_client(fleet)
    client.ask(f"EVAL {READ} 0 a")
    fleet.tick_all()
    fleet[3].node.network.peer_sync.on_inbound_opened(fleet[1].id)
    fleet.settle()
    assert client.replies() == [[None], ALL]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize("form", ["{}", "MULTI;{};EXEC"])
def test_a_recovered_reply_is_invalidated_although_no_link_broke(form: str, is_split: bool) -> None:
    fleet = start_fleet("follower", OneShardWorld)
    if is_split:
        write(fleet, "REDRAFT SPLIT 1")
        finish_moves(fleet)
    shard_index = fleet[1].node.slot_map.owners[key_slot(b"a")]
    assert shard_index == is_split
    leader = fleet[1].node.shards[shard_index].shard.raft.leader_id
    own = max(fleet.worlds.keys() - {leader})
    client = tracking_client(fleet, node=own)
    fleet.cuts.add((leader, own))
    with mock.patch.object(Freshness, "lagging", return_value=set()):
        say(fleet, client, *form.format("EVAL return{redis.call('INCR','a'),redis.call('GET','{a}b')} 1 a").split(";"))
        assert say(fleet, fleet[leader].connect(), "GET a") == [b"1"]
        fleet.down.add(leader)
        with mock.patch.object(fleet[own].node.network.peer_sync.lost, "emit"):
            fleet.pass_time(4000)
    assert client.replies() == [[1, None] if form == "{}" else [[1, None]], ALL]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("command", ["EVAL", "EVAL_RO"])
def test_declared_keys_are_tracked_in_a_relaxed_pipeline(command: str) -> None:
    fleet, keys = start_fleet("eight shards", pipeline_order="relaxed"), "abcdefgh"
    client = tracking_client(fleet)
    say(fleet, client, "GET x", "GET y", *[f"{command} redis.call('GET',KEYS[1]) 1 {key}" for key in keys])
    write(fleet, *[f"SET {key} 1" for key in keys])
    assert sorted(client.replies()) == [invalidated(key) for key in keys]


def test_a_script_that_follows_its_key_to_a_third_node_is_tracked() -> None:
    fleet = sharded_fleet("remote")
    client = tracking_client(fleet)
    run(fleet, "CLIENT PAUSE 2000 ALL")
    assert say(fleet, client, f"EVAL_RO {READ} 1 {A} {A}") == []
    run(fleet, f"REDRAFT MOVE {key_slot(A.encode())} 2", node=2)
    finish_moves(fleet)
    assert client.replies() == []
    fleet.pass_time(2000)
    write(fleet, f"SET {A} 1")
    assert client.replies()[-2:] == [[None], invalidated(A)]
