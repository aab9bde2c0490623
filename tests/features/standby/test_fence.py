"""Outside a primary, no route lets a client write, whether or not its node knows the role."""

from __future__ import annotations

import pytest

from redraft.commands.errors import READ_ONLY, UNBLOCKED_BY_CHANGE
from redraft.keyspace.replication import Peer, Role
from redraft.node.base.coroutines import Task
from support.cross_shard import LAYOUTS, run, sharded_fleet, start
from support.effects import LIBRARY, apply, contents_of, state_of
from support.fleet import Fleet, say
from support.gateways import GatewayFleet
from support.shards import FourShardWorld, know_each_other

ABORTED = f"EXECABORT Transaction discarded because of: {READ_ONLY}"
WRITES = """SET a 2
SET a 2; SET a 3; SET a 4
INCR a; INCR a
INCR a; LPUSH {a}l 1; INCR b; SET c 1
DEL missing
MSET a 2 b 2
DEL a b
RENAME a b
COPY a c
SUNIONSTORE a b1 c1
EVAL "redis.call('SET',KEYS[1],2)" 1 a
EVAL "return redis.pcall('INCR',KEYS[1])" 1 a
EVAL "redis.call('SET','a',2) redis.call('SET','b',2)" 2 a b
EVAL "redis.call('GET','a') redis.call('INCR','b')" 0
EVAL "redis.call('RENAME','a','b')" 0
EVAL "redis.call('FLUSHALL')" 0
FCALL f 1 a
BLPOP list 0
BLPOP {a}l 0
BLPOP {a}l {b}l 0
BLMOVE list {b}l LEFT LEFT 0
XREADGROUP GROUP g c STREAMS s >
REDRAFT ONCE name INCR a
REDRAFT ONCE name MSET a 2 b 2
REDRAFT ONCE name EVAL return 0
FUNCTION DELETE f
FUNCTION FLUSH
FUNCTION LOAD "#!lua name=g\\nredis.register_function('g', function() end)"
FT.CREATE j SCHEMA f TAG
FT.ALIASADD other i
FT.DROPINDEX i DD
FLUSHALL
SWAPDB 0 1"""


@pytest.fixture(params=[*LAYOUTS, "one shard"])
def fleet(request: pytest.FixtureRequest) -> Fleet:
    if request.param in LAYOUTS:
        return sharded_fleet(request.param)
    fleet = Fleet()
    fleet.elect()
    know_each_other(fleet)
    return fleet


def log_indexes(fleet: Fleet) -> list[int]:
    return [each.shard.applied.index for world in fleet.worlds.values() for each in world.node.shards]


@pytest.mark.slow
def test_every_route_refuses_writes(fleet):
    library = '"{}"'.format(LIBRARY.format("f").replace("\n", "\\n"))
    run(fleet, "MSET a 1 b 1", "RPUSH list 1", "XGROUP CREATE s g 0 MKSTREAM", "PFADD p 1", "HSET h f x")
    run(fleet, f"FUNCTION LOAD {library}", "FT.CREATE i SCHEMA f TAG")
    queued = start(fleet, "MULTI", "INCR a")
    fleet.settle()
    assert not apply(fleet, role=Role.FENCED)
    before, indexes = [*map(state_of, fleet.worlds.values())], log_indexes(fleet)
    assert str(say(fleet, queued, "EXEC")[-1]) == ABORTED
    assert str(run(fleet, "MULTI", "INCR a", "EXEC")[-1]).startswith("EXECABORT")
    for line in ("SET a 2", "MIGRATE 127.0.0.1 1 a 0 100", "ACL SETUSER u", "ACL DELUSER u", "ACL LOAD"):
        assert str(run(fleet, line, node=3)[0]) == READ_ONLY
    assert log_indexes(fleet) == indexes
    reads = (
        "MGET a b",
        "PFCOUNT p",
        "PFCOUNT p {a}p {b}p",
        "EVAL \"return redis.call('EXISTS','a','b')\" 0",
        "PUBLISH c m",
    )
    assert run(fleet, *reads, "FT.SEARCH i * NOCONTENT") == [[b"1", b"1"], 1, 1, 2, 0, [1, b"h"]]
    assert len(run(fleet, "SCRIPT LOAD return")[0]) == 40
    for world in fleet.worlds.values():
        world.node.policy.request_checks.clear()
    for node in (1, 2):
        for lines in [line.split("; ") for line in WRITES.splitlines()]:
            assert [str(each)[: len(READ_ONLY)] for each in run(fleet, *lines, node=node)] == [READ_ONLY] * len(
                lines
            ), lines
            assert str(run(fleet, "MULTI", *lines, "EXEC", node=node)[-1]) == ABORTED, lines
    assert [*map(state_of, fleet.worlds.values())] == before
    assert not apply(fleet, role=Role.PRIMARY)
    assert run(fleet, "INCR a", node=3) == [2]


@pytest.mark.slow(quick_cases=1)
def test_a_write_that_races_with_the_fence_is_acknowledged_only_if_it_precedes_it(fleet):
    script = "EVAL \"for _, k in ipairs(KEYS) do redis.call('SET', k, 1) end return {ok='OK'}\""
    clients, service = {}, fleet[1].node.standby
    for step in range(12):
        if step == 3:
            Task(fleet[1].node, service.register.write(service.status.state, role=Role.FENCED))
        for at, form in enumerate(("SET @ 1", "MSET @ 1 a 1 b 1", f"{script} 1 @", f"{script} 3 @ a b")):
            clients[key] = start(fleet, form.replace("@", key := f"k{step}-{at}"), node=1 + step % 3)
        fleet.tick_all()
    fleet.pass_time(200)
    for key, client in clients.items():
        [reply] = client.replies()
        assert reply == b"OK" if run(fleet, f"EXISTS {key}") == [1] else str(reply).startswith(READ_ONLY)


@pytest.mark.slow(quick_cases=1)
def test_the_fence_ends_blocked_writes_but_not_blocked_reads(fleet):
    run(fleet, "XGROUP CREATE s g 0 MKSTREAM")
    lines = "BLPOP a 0", "BLPOP a b 0", "BLMOVE a b LEFT LEFT 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"
    writers = [start(fleet, line, node=node) for line in lines for node in (1, 2, 2)]
    reader = start(fleet, "XREAD BLOCK 0 STREAMS {a}s {b}s 0 0", node=2)
    fleet.pass_time(100)
    assert not apply(fleet, role=Role.STANDBY)
    fleet.pass_time(100)
    assert [[*map(str, each.replies())] for each in writers] == [[UNBLOCKED_BY_CHANGE]] * len(writers)
    assert not apply(fleet, "XADD {b}s 1-1 f v", "RPUSH a 1")
    fleet.pass_time(100)
    assert reader.replies()[0][0][0] == b"{b}s"
    assert run(fleet, "LLEN a") == [1]


@pytest.mark.slow(quick_cases=1)
def test_expired_keys_are_hidden_but_kept_until_the_promotion(fleet):
    run(fleet, "PFADD a 1", "PEXPIRE a 50", "HSET b f 1", "HPEXPIRE b 50 FIELDS 1 f")
    apply(fleet, role=Role.STANDBY)
    fleet.pass_time(200)
    for node in fleet.worlds:
        for line in ("EXISTS a", "PFCOUNT a", "HLEN b", "EXISTS a b", "KEYS *", "RANDOMKEY"):
            assert not run(fleet, line, node=node)[0], line
    fleet.pass_time(200)
    indexes = log_indexes(fleet)
    fleet.pass_time(300)
    assert [run(fleet, "GET a", node=node) for node in (1, 2)] == [[None]] * 2
    assert log_indexes(fleet) == indexes
    assert len({key for world in fleet.worlds.values() for key in contents_of(world)}) == 2
    apply(fleet, role=Role.PRIMARY)
    fleet.pass_time(200)
    assert not any(map(contents_of, fleet.worlds.values()))


@pytest.mark.slow(quick_cases=1)
def test_the_role_changes_while_writes_are_paused(fleet):
    run(fleet, "CLIENT PAUSE 100000 WRITE")
    writers = [start(fleet, "SET a 1"), start(fleet, "MSET a 1 b 1"), start(fleet, "MSET a 1 b 1", node=2)]
    fleet.pass_time(100)
    assert not apply(fleet, role=Role.FENCED, is_recording=True)
    run(fleet, "CLIENT UNPAUSE")
    fleet.pass_time(200)
    assert [str(each.replies()[0]) for each in writers] == [READ_ONLY] * 3


@pytest.mark.slow
def test_a_node_that_has_missed_the_promotion_accepts_writes_when_it_reconnects():
    fleet = GatewayFleet(FourShardWorld)
    apply(fleet, role=Role.STANDBY)
    client = (gateway := fleet.add_gateway()).connect()
    fleet.pass_time(200)
    assert str(say(fleet, client, "ACL SETUSER u")[0]) == READ_ONLY
    for member in fleet.worlds:
        fleet.unlink(gateway, member)
    apply(fleet, role=Role.PRIMARY)
    for member in fleet.worlds:
        fleet.link(gateway, member)
    fleet.pass_time(200)
    assert say(fleet, client, "INCR a") == [1]


def test_a_gateway_reports_no_lost_leader_during_the_first_copy():
    fleet = GatewayFleet(FourShardWorld)
    apply(fleet, role=Role.STANDBY, peer=Peer("west", ("west:1",)), linked_as="another cluster")
    client = fleet.add_gateway().connect()
    fleet.pass_time(200)
    refusal, status = say(fleet, client, "GET a", "REDRAFT STATUS")
    assert str(refusal).startswith("LOADING")
    assert [status[status.index(each) + 1] for each in (b"gateway-problem", b"gateway-outage")] == [b"", b""]


@pytest.mark.slow
def test_a_script_catches_the_refusal_in_any_number_of_shards(fleet):
    run(fleet, "MSET a 1 b 2")
    assert not apply(fleet, role=Role.FENCED)
    for write in ("'SET','b',3", "'INCR','a'", "'RENAME','a','b'", "'FLUSHALL'"):
        script = f"return {{redis.call('GET','a'), redis.pcall({write}).err, redis.call('GET','b')}}"
        for node, keys in ((1, "2 a b"), (2, "2 a b"), (1, "0")):
            assert run(fleet, f'EVAL "{script}" {keys}', node=node) == [[b"1", READ_ONLY.encode(), b"2"]]


def check_that_refusals_publish_nothing(fleet, worlds):
    say(fleet, subscriber := fleet[1].connect(), "SUBSCRIBE ch")
    assert not apply(fleet, role=Role.FENCED)
    fleet.pass_time(100)
    publish = "redis.call([[PUBLISH]],[[ch]],[[m]])"
    writes = ["INCR a", "MSET a 1 b 1", "REDRAFT ONCE n INCR a"]
    for keys in ("1 a", "2 a b"):
        writes += [f"EVAL {publish}redis.call([[INCR]],[[a]]) {keys}", f"REDRAFT ONCE n EVAL {publish} {keys}"]
    for world in worlds:
        world.node.policy.request_checks.clear()
        client = world.connect()
        for write in writes:
            assert [str(each)[:8] for each in say(fleet, client, write, write)] == ["READONLY"] * 2
            for other in ("GET a", "PUBLISH ch m", f"EVAL {publish} 1 a", "CLIENT SETNAME changed"):
                assert str(say(fleet, client, "MULTI", other, write, "EXEC")[-1]) == ABORTED, (write, other)
        assert say(fleet, client, "CLIENT GETNAME") == [None]
    run(fleet, f"EVAL {publish} 1 a")
    fleet.pass_time(100)
    assert subscriber.replies() == [[b"message", b"ch", b"m"]]


@pytest.mark.slow(quick_cases=1)
def test_no_part_of_a_refused_transaction_or_script_runs(fleet):
    check_that_refusals_publish_nothing(fleet, [*fleet.worlds.values()][:2])


def test_nor_does_one_through_a_gateway():
    fleet = GatewayFleet(FourShardWorld)
    check_that_refusals_publish_nothing(fleet, [fleet.add_gateway()])


@pytest.mark.parametrize("fleet", ["one shard"], indirect=True)
@pytest.mark.parametrize("other", ["GET a", "PUBLISH ch m"])
def test_every_replica_records_the_abort_for_a_lost_answer(fleet, other):
    assert not apply(fleet, role=Role.FENCED)
    fleet.pass_time(100)
    fleet[2].node.policy.request_checks.clear()
    run(fleet, "MULTI", other, "INCR a", "EXEC", node=2)
    fleet.pass_time(50)
    for world in fleet.worlds.values():
        (cache := world.node.shards[0].shard.keyspace.replies).catch_up()
        assert "EXECABORT" in str(cache.by_session)
