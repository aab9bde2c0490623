"""A standby applies each write of its source once, and the two exchange roles without both accepting writes."""

from __future__ import annotations

from functools import partial
from unittest import mock

import pytest

from redraft.commands import staged_values
from redraft.features.monitoring.readiness import PartialReadiness, why_not_ready
from redraft.features.standby import register
from redraft.features.standby.follower.following import Following
from redraft.features.standby.status import DriverStatus, Status
from redraft.features.standby.stream import effect_log, source
from redraft.keyspace.replication import NEW_SHARD, Point, Role
from redraft.node.base.coroutines import sleep
from support.cross_shard import A, B, C, D
from support.regions import Regions

TRANSFER = "MULTI", f"DECR {A}", f"INCR {B}", f"DECR {C}", f"INCR {D}", "EXEC"
LIBRARY = """#!lua name=lib
redis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}"""


def pair(west="one node", east="one node", **settings):
    regions = Regions(settings, west=west, east=east)
    regions.call("west", *TRANSFER)
    regions.follow("east", "west")
    return regions, partial(regions.call, "west"), partial(regions.call, "east")


def transfers(call):
    a, b, c, d = map(int, call(f"MGET {A} {B} {C} {D}"))
    assert -a == b == -c == d
    return b


def without_copies():
    return mock.patch.object(Following, "_copy", side_effect=KeyboardInterrupt("a full copy"))


def switch(regions, primary, standby, *options):
    assert regions.call(primary, ("REDRAFT", "STANDBY", "SWITCHOVER", regions.addresses(standby), *options)) == b"OK"


@pytest.mark.slow
@pytest.mark.parametrize("layouts", [("remote", "one shard"), ("one shard", "remote")])
def test_keys_functions_indexes_and_users_follow_and_writes_are_refused(layouts):
    regions, west, east = pair(*layouts)
    west(*TRANSFER, ("FUNCTION", "LOAD", LIBRARY), "FT.CREATE i PREFIX 1 h SCHEMA t TAG", "HSET h t x")
    west("ACL SETUSER app on >secret +get ~*")
    regions.catch_up("east", "west")
    assert (transfers(east), east("FCALL_RO one 0"), east("FT.SEARCH i @t:{x} NOCONTENT")) == (2, 1, [1, b"h"])
    assert east("AUTH app secret") == b"OK"
    assert str(east("SET k v")).startswith("READONLY")
    west("ACL DELUSER app", "MULTI", f"SET {A} 1", "FLUSHALL", f"SET {B} 2", "EXEC")
    regions.catch_up("east", "west")
    assert (east("KEYS *"), east("ACL USERS"), east("FT._LIST")) == ([B.encode()], [b"default"], [])


@pytest.mark.slow
@pytest.mark.parametrize("side", ["west", "east"])
def test_it_continues_after_the_loss_of_a_node(side):
    regions, west, east = pair(**{side: "replicated"})
    with without_copies():
        west(*TRANSFER)
        regions.fleets[side].kill(1)
        west(*TRANSFER)
        regions.catch_up("east", "west")
    assert transfers(east) == 3


@pytest.mark.slow
def test_it_continues_after_an_outage_with_migrations_and_a_restart():
    regions, west, east = pair()
    regions.is_cut = True
    for change in ("SPLIT 1", "MERGE 2 3", "MERGE 1 5", "SPLIT 4", "SPLIT 2"):
        assert not isinstance(west(*TRANSFER, f"REDRAFT {change}"), Exception)
        regions.until(lambda: not regions.nodes("west")[0].config.metadata.moves)
        west("MSET " + " ".join(f"{each} '{change}'" for each in range(50)))
    west("SAVE", *TRANSFER)
    regions.pass_time(50)
    regions.fleets["west"].kill(1)
    regions.fleets["west"].start(1)
    regions.is_cut = False
    with without_copies():
        regions.catch_up("east", "west")
    assert (transfers(east), {*east(("MGET", *range(50)))}) == (7, {b"SPLIT 2"})


@pytest.mark.parametrize("loss", ["retention", "corruption"])
def test_beyond_the_retained_effects_it_keeps_its_data_until_a_new_copy_is_whole(loss, monkeypatch):
    monkeypatch.setattr(effect_log, "CACHED_BYTES", 0)
    monkeypatch.setattr(source, "PIN_MS", 0)
    regions, west, east = pair()
    west("SET old 1")
    regions.catch_up("east", "west")
    regions.is_cut, seen = True, set()
    regions.pass_time(100)
    if loss == "retention":
        monkeypatch.setattr(effect_log.EffectLog, "limit_bytes", lambda _: 0)
    else:
        regions.nodes("west")[0].shards[0].storage.effect_files.read = lambda _: b"not a valid file"
    west("DEL old", *TRANSFER, "SAVE")
    regions.is_cut = False
    regions.until(lambda: regions.status("east").state.needs_copy)
    regions.until(lambda: seen.add((*east("MULTI", f"GET {B}", "DBSIZE", "EXEC"),)) or (b"2", 4) in seen)
    assert seen == {(b"1", 5), (b"2", 4)}


@pytest.mark.slow
def test_a_switchover_and_its_reverse_lose_nothing_and_need_no_copy():
    (regions, *_), acknowledged = pair(), 1
    for old, new in (("west", "east"), ("east", "west")):
        with without_copies():
            switch(regions, old, new)
            for _ in range(200):
                accepted = [isinstance(regions.call(each, *TRANSFER), list) for each in (new, old)]
                acknowledged += sum(accepted)
                if accepted[0]:
                    break
                regions.pass_time(50)
            assert accepted == [True, False]
            regions.catch_up(old, new)
        assert [transfers(partial(regions.call, each)) for each in (old, new)] == [acknowledged] * 2


def test_a_switchover_that_cannot_commit_lifts_its_fence():
    regions, west, east = pair()
    switch(regions, "west", "east", "TIMEOUT", 2000)
    regions.is_cut = regions.until(lambda: regions.role("west") is Role.FENCED)
    regions.until(lambda: regions.role("west") is Role.PRIMARY)
    assert "unreachable" in regions.status("west").state.failure
    west(*TRANSFER)
    regions.is_cut = False
    regions.catch_up("east", "west")
    assert transfers(east) == 2


def test_an_unexpected_exception_shows_in_the_status_until_the_standby_continues(caplog):
    regions, west, east = pair()
    with mock.patch.object(Following, "_write", side_effect=KeyError("a bug")):
        west(*TRANSFER)
        regions.pass_time(1000)
        for _ in range(10):
            regions.pass_time(300)
            assert b"standby_state:disconnected" in (info := east("INFO standby"))
            assert b"standby_error:internal error (KeyError); see the log of node 1" in info
    assert "a bug" in caplog.text
    regions.catch_up("east", "west")
    regions.pass_time(500)
    assert (transfers(east), regions.status("east").progress.error) == (2, "")


@pytest.mark.slow
def test_a_second_standby_follows_through_a_switchover():
    regions = Regions(west="one node", east="one node", north="one node")
    regions.follow("east", "west")
    regions.follow("north", "west")
    with without_copies():
        switch(regions, "west", "east")
        regions.until(lambda: regions.role("east") is Role.PRIMARY)
        regions.call("east", *TRANSFER)
        regions.catch_up("north", "east")
    assert transfers(partial(regions.call, "north")) == 1


def test_after_a_forced_promotion_the_old_source_returns_only_by_discarding_its_data():
    regions, west, east = pair()
    regions.pass_time(2000)
    regions.is_cut, cut_ms = True, regions.nodes("west")[0].now_ms
    west("SET lost 1")
    assert cut_ms - 1500 <= east("REDRAFT STANDBY PROMOTE") <= cut_ms
    east(*TRANSFER)
    regions.is_cut = False
    assert "has data" in str(west("REDRAFT STANDBY FOLLOW east:1"))
    regions.follow("west", "east", "DISCARD")
    assert (transfers(west), west("EXISTS lost"), east("EXISTS lost")) == (2, 0, 0)


@pytest.mark.slow
def test_a_new_cluster_at_the_sources_address_does_not_replace_the_data():
    regions, _, east = pair()
    regions.fleets["west"] = Regions(west="one shard").fleets["west"]
    regions.until(lambda: "another cluster" in regions.status("east").progress.error)
    assert transfers(east) == 1


def test_invalid_requests_change_nothing():
    regions, west, east = pair()
    for call, words, error in [
        (west, "FOLLOW west:1 DISCARD", "to this cluster"), (west, "FOLLOW east:1 DISCARD", "standby of this one"),
        (west, "FOLLOW north:1", "unreachable"), (west, "FOLLOW a:b", "HOST:PORT"), (east, "FOLLOW", "syntax"),
        (east, "FOLLOW redis://u:secret@west:1", "masterauth"), (east, "FOLLOW rediss://west:1,west:2", "TLS"),
        (west, "SWITCHOVER east:1 TIMEOUT 0", "TIMEOUT"), (east, "FENCE", "at the source"),
        (east, "DRAIN 1", "at the source"), (west, "DRAIN 1", "none is connected"),
    ]:  # fmt: skip
        assert error in str(call(f"REDRAFT STANDBY {words}"))
    assert "syntax" in str(west("REDRAFT STREAM nonsense"))
    assert (regions.role("west"), regions.role("east")) == (Role.PRIMARY, Role.STANDBY)


def test_recording_ends_when_no_follower_could_continue(monkeypatch):
    monkeypatch.setattr(source, "UNUSED_MS", 0)
    regions, west, _ = pair(log_retain_bytes="1mb", flush_log_bytes="1mb")
    regions.is_cut = True
    regions.until(lambda: west(("SET", A, "x" * 500_000)) and not regions.status("west").state.is_recording, seconds=2)
    regions.pass_time(50)
    assert not any(
        each.storage.effect_files.names() or each.shard.log_observers for each in regions.nodes("west")[0].shards
    )


def test_a_source_that_sees_its_standby_promoted_during_a_switchover_stays_fenced():
    regions, west, east = pair()
    switch(regions, "west", "east", "TIMEOUT", 2000)
    regions.is_cut = regions.until(lambda: regions.role("west") is Role.FENCED)
    east("REDRAFT STANDBY PROMOTE")
    regions.is_cut = False
    regions.pass_time(3000)
    assert str(west("SET k v")).startswith("READONLY")


@pytest.mark.slow
def test_an_isolated_node_of_the_source_does_not_revive_a_user():
    regions, west, east = pair(west="one shard")
    west("ACL SETUSER gone on")
    regions.fleets["west"].cut(2)
    west("ACL DELUSER gone")
    regions.catch_up("east", "west")
    for each in regions.connections:
        each.hang_up()
    regions.until(lambda: regions.status("east").progress.address == "west:2")
    regions.pass_time(1000)
    assert east("ACL USERS") == [b"default"]


def test_a_source_whose_users_would_cut_off_the_standbys_nodes_is_refused():
    regions = Regions({"masterauth": "secret"}, west="one node", east="one shard")
    regions.call("west", "ACL SETUSER default >secret")
    assert "cluster-secret" in str(regions.call("east", "REDRAFT STANDBY FOLLOW west:1"))
    assert regions.role("east") is Role.PRIMARY


@pytest.mark.slow
def test_a_copy_of_a_standby_is_no_more_complete_than_that():
    regions = Regions(west="one node", east="one node", north="one node")
    regions.follow("east", "west")
    del regions.fleets["west"]
    regions.call("north", "REDRAFT STANDBY FOLLOW east:1")
    assert regions.until(regions.status("north").complete_ms) <= regions.status("east").complete_ms()


@pytest.mark.parametrize("lacks", ["maxmemory", "disk"])
def test_a_full_standby_applies_the_deletions_before_a_write_and_says_what_that_needs(lacks):
    regions, west, east = pair()

    def set_full(is_full):
        for each in regions.nodes("east")[0].shards:
            each.memory_quota.lacks_disk = is_full and lacks == "disk"
        east(f"CONFIG SET maxmemory {int(is_full and lacks == 'maxmemory')}")

    regions.is_cut = True
    set_full(True)
    west(f"DEL {A}")
    west(f"SET {A} new")
    regions.is_cut = False
    regions.until(lambda: not east(f"EXISTS {A}") and lacks in regions.status("east").progress.error)
    assert "no room for the source's next write" in regions.status("east").progress.error
    set_full(False)
    regions.catch_up("east", "west")
    assert east(f"GET {A}") == b"new"


@pytest.mark.parametrize("is_promoted", [False, True])
def test_a_standby_is_loading_until_its_first_copy(is_promoted):
    regions = Regions(west="one node", east="remote")
    east = partial(regions.call, "east")
    regions.is_cut = east("REDRAFT STANDBY FOLLOW west:1") == b"OK"
    regions.pass_time(100)
    for line in ("GET k", f"MGET {A} {B}", "DBSIZE", "SCAN 0", "PFCOUNT k", "EVAL return 0", "FT._LIST", "PSYNC ? -1"):
        assert str(east(line)).startswith("LOADING"), line
    assert all("first copy" in why_not_ready(each) for each in regions.nodes("east"))
    assert b"standby_role:standby" in east("INFO everything")
    if is_promoted:
        east("REDRAFT STANDBY PROMOTE")
    else:
        regions.is_cut = False
        regions.catch_up("east", "west")
    assert east("GET k") is None
    assert not any("first copy" in why_not_ready(each) for each in regions.nodes("east"))
    assert ("join a Raft cluster" if is_promoted else "standby promote") in str(east("REPLICAOF NO ONE"))


def test_a_first_copy_that_cannot_finish_does_not_halt_a_rolling_update():
    regions = Regions(west="one node", east="one node")
    regions.is_cut = regions.call("east", "REDRAFT STANDBY FOLLOW west:1") == b"OK"
    regions.pass_time(100)
    regions.fleets["east"].kill(1)
    regions.fleets["east"].start(1)
    [node] = regions.nodes("east")
    regions.until(lambda: "first copy" in why_not_ready(node))
    assert PartialReadiness(node).probe() == ""


def test_replicas_that_started_behind_a_fence_speculate_without_it_after_a_promotion():
    regions = Regions(west="replicated")
    assert regions.call("west", "REDRAFT STANDBY FENCE") == b"OK"
    for shard in [each.shard for node in regions.nodes() for each in node.shards]:
        shard.speculator._executor.install_keyspace(shard.keyspace)
    regions.call("west", "REDRAFT STANDBY PROMOTE")
    regions.pass_time(1000)
    assert regions.call("west", "MULTI", f"INCR {A}", f"INCR {A}", f"INCR {B}", "EXEC") == [1, 2, 1]


@pytest.mark.slow
def test_an_idle_standby_quiesces_and_still_knows_until_when_it_is_complete():
    regions, _, east = pair(east="replicated")
    regions.pass_time(3000)
    version = regions.status("east").state.version
    regions.pass_time(8000)
    assert regions.status("east").state.version == version
    assert all(each.is_quiesced for node in regions.nodes("east") for each in node.shards[1:])
    regions.is_cut, cut_ms = True, regions.nodes("west")[0].now_ms
    regions.fleets["east"].kill(1)
    regions.pass_time(8000)
    assert cut_ms - 1000 < east("REDRAFT STANDBY PROMOTE") <= cut_ms


def test_a_standby_that_has_room_again_reports_no_error_while_it_moves_a_large_value(monkeypatch):
    monkeypatch.setattr(staged_values, "STAGED_BYTES", 0)
    monkeypatch.setattr(staged_values, "PORTION_MEMBERS", 1)
    regions, west, east = pair(west="one shard")
    west(("RPUSH", f"{{{A}}}list", *map(str, range(5))))
    regions.catch_up("east", "west")
    east("CONFIG SET maxmemory 1")
    west(f"RENAME {{{A}}}list {{{B}}}list")
    regions.until(lambda: regions.status("east").progress.is_full)
    regions.until(lambda: not regions.status("east").state.staging)
    driver, errors, decode = regions.nodes("east")[0].standby.driver, [], register.decode_part
    monkeypatch.setattr(register, "decode_part", lambda data: errors.append(driver._progress.error) or decode(data))
    east("CONFIG SET maxmemory 0")
    regions.catch_up("east", "west", seconds=2)
    assert ([*map(bool, errors[-5:])], east(f"LLEN {{{B}}}list")) == ([True, False, False, False, False], 5)


def test_a_recovered_standby_is_only_as_complete_as_its_least_advanced_shard():
    regions, west, _ = pair()
    libraries = [shard_ctx.shard.keyspace.library for shard_ctx in regions.nodes("east")[0].shards]
    earlier = libraries[1].replication
    west(*TRANSFER)
    regions.catch_up("east", "west")
    regions.is_cut = True
    regions.pass_time(500)
    libraries[1].replication = earlier
    with mock.patch.object(Status, "is_detached", return_value=True):
        regions.until(lambda: regions.status("east").complete_ms() == earlier.position.complete_ms, seconds=2)


def test_a_new_copy_corrects_a_complete_time_that_was_too_late():
    regions, _, east = pair()
    (status := regions.status("east")).report(DriverStatus(complete_ms=1 << 50))
    regions.pass_time(500)
    assert status.complete_ms() == 1 << 50
    east("REDRAFT STANDBY PROMOTE")
    regions.follow("east", "west", "DISCARD")
    regions.until(lambda: status.complete_ms() <= regions.nodes("west")[0].now_ms)


@pytest.mark.slow
def test_the_stream_after_a_copy_stays_pinned_until_it_is_read_also_in_new_shards():
    async def stay(self, position):
        await sleep(self._node, 1 << 30)

    regions = Regions(west="one shard", east="one node")
    with mock.patch.object(Following, "_stream", stay):
        regions.call("east", ("REDRAFT", "STANDBY", "FOLLOW", regions.addresses("west")))
        regions.until(lambda: regions.status("east").state.position)
        regions.pass_time(source.PIN_MS + 1000)
    is_needed = regions.nodes("west")[0].standby.source._is_needed
    assert is_needed(effect_log.EffectSpan(1, Point(1, 1), Point(1 << 30, 1)))
    assert is_needed(effect_log.EffectSpan(2, NEW_SHARD, Point(3, 1)))
