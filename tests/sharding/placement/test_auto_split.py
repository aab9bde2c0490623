"""Automatic splits follow the requests: they spread what can spread, and slow down no application without need."""

import json
from collections import Counter
from itertools import count, repeat

import hiredis
import pytest

from redraft.cluster.slot_groups import SampledKey, SampledRequest, Unit, thinned
from redraft.node.stats.request_sampler import RequestSampler
from redraft.sharding.placement import auto_split, shard_survey
from redraft.sharding.placement.room import is_short_of_room
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.gateways import GatewayFleet
from support.shards import OneShardWorld, know_each_other, run_with_jobs

pytestmark = pytest.mark.slow

CHECK_TICKS = 4
DECISION_TICKS = CHECK_TICKS * (auto_split.OBSERVED_CHECKS + 3)
RETRY_TICKS = CHECK_TICKS * auto_split.RETRY_CHECKS + DECISION_TICKS
ADD_JOB = "local id = redis.call('INCR', KEYS[1]) return redis.call('HSET', ARGV[1] .. id, 'data', 'x')"


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(auto_split, "CHECK_INTERVAL_TICKS", CHECK_TICKS)


def grown(nodes=4, **settings):
    """Nodes with three replicas of some sessions, which would spread if `auto-spread` were set."""
    fleet = Fleet(nodes, world=OneShardWorld, recommended="yes", **settings)
    fleet.elect()
    know_each_other(fleet)
    ask(fleet, "MSET " + " ".join(f"session:{each} {each:0500}" for each in range(100)))
    run_with_jobs(fleet, 2000)
    return fleet


def ask(fleet, line, node=1):
    client = fleet[node].connect()
    replies = say(fleet, client, line)
    while not (replies := replies or client.replies()):
        run_with_jobs(fleet, RAFT_TICK_MS)
    return replies[0]


def work(fleet, requests, ticks, world=None):
    """In each tick, send the pipeline that `requests` returns for a new number."""
    client = (world or fleet[2]).connect()
    for _ in range(ticks):
        client.send(b"".join(hiredis.pack_command(tuple(call)) for call in requests(next(work.numbers))))
        run_with_jobs(fleet, RAFT_TICK_MS)
    assert not any(isinstance(reply, Exception) for reply in client.replies())


work.numbers = count()


def spread(fleet, min_bytes=30_000):
    ask(fleet, f"REDRAFT CONFIGURE auto-spread {min_bytes}")
    assert {world.settings.auto_spread for world in fleet.worlds.values()} == {min_bytes}


def set_maxmemory(fleet, limit_bytes):
    for node in fleet.worlds:
        assert ask(fleet, f"CONFIG SET maxmemory {limit_bytes}", node) == b"OK"


def shards(fleet):
    return len(fleet[1].node.config.metadata.listed_shards())


def shard_of(fleet, key):
    return fleet[1].node.slot_map.owners[key_slot(key.encode())]


def view(fleet):
    return json.loads(ask(fleet, "REDRAFT OVERVIEW"))


def split_warnings(fleet):
    return [text for text in view(fleet)["warnings"] if "hash tag" in text]


def job_script(number, prefix="bull:mail:"):
    return [("EVAL", ADD_JOB, 1, f"{prefix}id", prefix)]


def job_transaction(number):
    return [("MULTI",), ("HSET", f"rq:job:{number}", "f", "v"), ("RPUSH", "rq:queue:default", number), ("EXEC",)]


def many_sessions(number):
    return [("MGET", *[f"session:{number * 7 + each}" for each in range(7)])]


@pytest.mark.parametrize(
    ("requests", "prefix"), [(job_script, "bull:mail:*"), (job_transaction, "rq:*"), (many_sessions, "session:*")]
)
def test_uneven_data_is_no_reason_to_separate_keys_that_are_used_together(requests, prefix):
    fleet = grown()
    spread(fleet)
    work(fleet, requests, DECISION_TICKS + RETRY_TICKS)
    assert shards(fleet) == 1
    (warning,) = split_warnings(fleet)
    assert f"stays whole until a node runs short of memory or disk: requests for {prefix} will" in warning
    assert view(fleet)["problems"] == []


def exchange(fleet, busy, quiet, ticks):
    """In each tick, send 40 requests of a busy application, and one of a quiet one from another client."""
    busy_client = fleet[2].connect()
    quiet_client = fleet[2].connect()
    for _ in range(ticks):
        for client, requests in [*[(busy_client, busy)] * 40, (quiet_client, quiet)]:
            client.send(b"".join(map(hiredis.pack_command, requests(next(work.numbers)))))
        run_with_jobs(fleet, RAFT_TICK_MS)


@pytest.mark.parametrize(
    ("busy", "quiet", "named"),
    [
        (lambda number: job_script(number, "bull:{mail}:"), "bull:reports:", "bull:reports:*"),
        (lambda number: job_script(number, "bull:{MAIL}:"), "bull:REPORTS:", "bull:REPORTS:*"),
        (lambda number: job_script(number, "bull:{SMSQueue}:"), "bull:PDFExport:", "bull:*"),
        (lambda number: job_script(number, "bull:{q1}:"), "bull:q2:", "bull:q2:*"),
        (lambda number: [("GET", f"app:session:{number}")], "app:jobs:", "app:jobs:*"),
        (lambda number: [("GET", f"app.session.{number}")], "app.jobs.", "app.*"),
    ],
)
def test_a_busy_application_does_not_hide_a_quiet_queue_with_similar_keys(busy, quiet, named):
    fleet = grown()
    spread(fleet)

    def job(number):
        """Like BullMQ, declare the job's key only when it ends."""
        finish = ("EVAL", "return redis.call('DEL', KEYS[2])", 2, f"{quiet}id", f"{quiet}{number}")
        return job_script(number, quiet) if number % 2 else [finish]

    exchange(fleet, busy, job, DECISION_TICKS + CHECK_TICKS)
    assert shards(fleet) == 1
    (warning,) = split_warnings(fleet)
    assert f"requests for {named} will" in warning


@pytest.mark.parametrize(
    ("requests", "named"),
    [
        (job_transaction, "rq:*"),
        (lambda number: [("EVAL", "return 1", 2, "bull:reports:active", f"bull:reports:{number}")], "bull:reports:*"),
        (lambda number: [("SUNION", "tags:all", f"tags:{number}")], "tags:*"),
    ],
)
def test_a_queue_that_the_sampler_skips_still_prevents_a_split(requests, named, monkeypatch):
    monkeypatch.setattr(RequestSampler, "choices", property(lambda _: repeat(False), lambda *_: None), raising=False)
    fleet = grown()
    spread(fleet)
    exchange(fleet, lambda number: [("GET", f"session:{number}")], requests, DECISION_TICKS + CHECK_TICKS)
    assert shards(fleet) == 1
    assert f"requests for {named} will" in split_warnings(fleet)[0]


def test_a_few_requests_for_many_sessions_do_not_prevent_a_split():
    fleet = grown()
    spread(fleet)
    exchange(
        fleet,
        lambda number: [("GET", f"session:{number}")],
        lambda number: many_sessions(number) if number % 4 == 0 else [("PING",)],
        DECISION_TICKS + CHECK_TICKS,
    )
    assert (shards(fleet) > 1, split_warnings(fleet)) == (True, [])


def test_the_measured_slots_add_up_to_the_size_of_a_shard_with_a_paged_value():
    fleet = grown(paged_value_size=20_000)
    for _ in range(30):
        work(fleet, lambda _: [("XADD", "events", "*", "event", "completed", "job", job) for job in range(100)], 1)
    run_with_jobs(fleet, 2000)
    node = fleet[fleet[1].node.shards[0].shard.raft.leader_id].node
    keyspace = node.shards[0].shard.keyspace
    assert b"events" in keyspace.databases[0].footprint.paged
    while keyspace.prepare_slots(1000):
        pass
    steps = shard_survey.bytes_by_slot(node, node.shards[0])
    measured = []

    def measure():
        measured.append((yield from steps))

    list(measure())
    assert measured[0].total() == pytest.approx(keyspace.memory_bytes(), rel=0.1)


def test_thinning_a_sample_keeps_a_rare_prefix_and_the_total():
    def request(*keys):
        return SampledRequest([SampledKey.of(key.encode()) for key in keys], Unit.TRANSACTION, 1)

    rare = [request("bull:reports:id", f"bull:reports:{number}") for number in range(4)]
    busy = [request("unacked", "unacked_index")] * 1000
    kept = thinned([*busy[:7], *rare, *busy[7:]], 40)
    assert (kept[:4], len(kept)) == (rare, 20)
    assert sum(request.calls for request in kept) == pytest.approx(1004, rel=0.01)


@pytest.mark.parametrize(("requests", "splits"), [(job_script, False), (many_sessions, True)])
def test_an_idle_queue_still_prevents_a_split_but_a_finished_bulk_load_does_not(requests, splits):
    fleet = grown()
    spread(fleet)
    work(fleet, requests, DECISION_TICKS)
    run_with_jobs(fleet, RETRY_TICKS * RAFT_TICK_MS)
    assert (shards(fleet) > 1) == splits


def test_a_new_leader_knows_of_an_idle_queue():
    fleet = grown()
    spread(fleet)
    work(fleet, job_script, DECISION_TICKS)
    raft = fleet[1].node.shards[0].shard.raft
    leader = raft.leader_id
    successor = min({*fleet[leader].node.shards[0].shard.raft.conf.voters} - {leader})
    assert ask(fleet, f"REDRAFT TRANSFER-SHARD 1 {successor}") == b"OK"
    run_with_jobs(fleet, RETRY_TICKS * RAFT_TICK_MS)
    assert (raft.leader_id, shards(fleet), len(split_warnings(fleet))) == (successor, 1, 1)


def test_an_idle_queue_is_remembered_through_a_rolling_restart():
    fleet = grown()
    spread(fleet)
    work(fleet, job_script, DECISION_TICKS + 2 * CHECK_TICKS)
    for node in fleet.worlds:
        fleet.kill(node)
        fleet.start(node)
        fleet.pass_time(RAFT_TICK_MS)  # no survey finds all nodes reachable
    run_with_jobs(fleet, 4000)
    run_with_jobs(fleet, RETRY_TICKS * RAFT_TICK_MS)
    assert (shards(fleet), len(split_warnings(fleet))) == (1, 1)


def test_a_queue_that_has_gone_is_forgotten(monkeypatch):
    monkeypatch.setattr(auto_split, "OBSTACLE_MS", 1000)
    fleet = grown()
    spread(fleet)
    work(fleet, job_script, DECISION_TICKS)
    run_with_jobs(fleet, RETRY_TICKS * RAFT_TICK_MS)
    assert shards(fleet) > 1


@pytest.mark.parametrize("lack", ["maxmemory", "disk"])
def test_a_needed_split_is_announced_before_it_happens_and_its_cost_afterwards(lack, monkeypatch):
    fleet = grown()
    held_bytes = max(world.node.shards[0].shard.keyspace.memory_bytes() for world in fleet.worlds.values())
    for world in fleet.worlds.values():
        if lack == "maxmemory":
            assert ask(fleet, f"CONFIG SET maxmemory {held_bytes * 5 // 4}", world.id) == b"OK"
        else:
            monkeypatch.setattr(world.node.process, "disk_size", lambda: (held_bytes, 5 * held_bytes))
    spread(fleet)
    touch = "redis.call('EXISTS', KEYS[1]) return redis.call('EXISTS', 'bull:' .. ARGV[1])"
    work(fleet, lambda number: [("EVAL", touch, 1, "bull:id", number)], DECISION_TICKS)
    assert shards(fleet) == 1
    assert "is about to be split: requests for bull:* will" in split_warnings(fleet)[0]
    work(fleet, lambda number: [("EVAL", touch, 1, "bull:id", number)], RETRY_TICKS + 40)
    assert shards(fleet) > 1
    (cost,) = view(fleet)["cross-shard"]
    assert (cost["prefix"], cost["requests-per-second"] > 1, cost["mean-ms"] is None) == ("bull:*", True, False)
    assert "after an automatic split, keys bull:* had" in view(fleet)["notes"][-1]
    assert "unsplit" not in view(fleet)["notes"][-1]


def test_a_split_finishes_although_the_old_nodes_lack_room_for_a_second_copy(monkeypatch):
    monkeypatch.setattr("redraft.sharding.migration.chunks.CHUNK_KEYS", 5)
    monkeypatch.setattr("redraft.sharding.migration.chunks.QUIET_FACTOR", 1)
    fleet = grown(6)
    set_maxmemory(fleet, view(fleet)["shards"][0]["size-bytes"] * 5 // 4)
    assert ask(fleet, "REDRAFT SPLIT 1") == [1]
    run_with_jobs(fleet, 40_000)
    assert (fleet[1].node.config.metadata.moves, view(fleet)["warnings"]) == ({}, [])
    assert (shards(fleet), ask(fleet, "DBSIZE")) == (2, 100)


def test_health_offers_an_unsplit_that_fits_and_then_shows_that_the_shard_is_kept_whole():
    fleet = grown()
    spread(fleet)
    settle_splits(fleet)
    work(fleet, job_script, 40)
    note = view(fleet)["notes"][-1]
    assert "bull:mail:* had" in note
    assert "in the last minute" in note
    assert "a cluster of their own; redraft unsplit --all" in note
    assert ask(fleet, "REDRAFT UNSPLIT 1 ALL")
    settle_splits(fleet)
    seen = view(fleet)
    assert (seen["cross-shard"], [shard["is-kept-whole"] for shard in seen["shards"]]) == ([], [True])
    assert "redraft unsplit keeps shard 1 whole" in seen["notes"][-1]
    table = ask(fleet, "REDRAFT TABLE")
    assert table[table.index(b"kept-whole") + 1] == [1]


@pytest.mark.parametrize("scope", ["", "ALL"])
def test_an_unsplit_that_does_not_fit_is_refused_and_a_forced_one_is_a_warning(scope):
    fleet = grown()
    assert ask(fleet, "REDRAFT SPLIT 1")
    settle_splits(fleet)
    total_bytes = sum(shard["size-bytes"] for shard in view(fleet)["shards"])
    set_maxmemory(fleet, total_bytes // 2)
    assert "the keys do not fit into shard 1: node" in str(ask(fleet, f"REDRAFT UNSPLIT 1 {scope}"))
    table = fleet[1].node.config.metadata
    assert (table.moves, table.kept_whole) == ({}, ())

    assert ask(fleet, f"REDRAFT UNSPLIT 1 {scope} FORCE") == [2]
    run_with_jobs(fleet, 1000)
    assert ask(fleet, f"REDRAFT UNSPLIT 1 {scope}") == [2]
    for _ in range(15):  # the warning lasts through the retries
        (warning,) = view(fleet)["warnings"]
        assert "move 2 is stuck: shard 1 rejected" in warning
        run_with_jobs(fleet, 10 * RAFT_TICK_MS)
    set_maxmemory(fleet, 0)
    run_with_jobs(fleet, 150 * RAFT_TICK_MS)
    assert (shards(fleet), view(fleet)["warnings"]) == (1, [])


def test_an_unsplit_is_refused_if_a_machine_is_short_of_memory(monkeypatch):
    fleet = grown()
    assert ask(fleet, "REDRAFT SPLIT 1")
    settle_splits(fleet)
    for world in fleet.worlds.values():
        guard = world.node.memory.guard
        monkeypatch.setattr(guard, "measure", lambda: None)
        guard.spare_bytes = world.node.clients.limits.capacity_bytes() // 5
    assert "the keys do not fit into shard 1: node" in str(ask(fleet, "REDRAFT UNSPLIT 1"))


def test_unsplit_of_a_new_shard_names_the_one_that_was_split():
    fleet = grown()
    assert ask(fleet, "REDRAFT SPLIT 1")
    settle_splits(fleet)
    assert "it was split off shard 1, so unsplit shard 1" in str(ask(fleet, "REDRAFT UNSPLIT 2"))


def test_a_split_keeps_the_keys_of_transactions_and_blocked_workers_together():
    fleet = grown()
    queues = ["queue:critical", "queue:default", "queue:low", "queue:mail"]
    others = ["unacked", "unacked_index", "a", "b"]
    worker = fleet[3].connect()
    assert say(fleet, worker, f"BRPOP {' '.join(queues)} 0") == []
    spread(fleet)
    work(fleet, lambda number: [("MULTI",), *[("SET", key, number) for key in others], ("EXEC",)], 3 * DECISION_TICKS)
    assert shards(fleet) > 1
    for keys in (queues, others):
        assert len({key_slot(key.encode()) // 8192 for key in keys}) == 2
        assert len({shard_of(fleet, key) for key in keys}) == 1
    assert (split_warnings(fleet), view(fleet)["cross-shard"]) == ([], [])


@pytest.mark.parametrize("is_light", [True, False])
def test_a_split_by_size_leaves_light_traffic_in_the_old_shard_and_divides_heavy_traffic(is_light, monkeypatch):
    monkeypatch.setattr(auto_split.AutoSplit, "_measure_work", lambda _: 0.2 if is_light else 0.6)
    fleet = grown()
    keys = ["celery", "unacked", "unacked_mutex"]
    spread(fleet)
    work(fleet, lambda number: [("INCR", keys[number % 3])], 3 * DECISION_TICKS)
    assert ({shard_of(fleet, key) for key in keys} == {0}) is is_light
    assert max(Counter(shard_of(fleet, f"session:{each}") for each in range(100)).values()) <= 60


def test_a_queue_with_a_hash_tag_does_not_keep_sessions_from_spreading():
    fleet = grown()
    spread(fleet)
    work(fleet, lambda number: job_script(number, "{bull}:mail:"), 2 * DECISION_TICKS)
    assert (shards(fleet) > 1, view(fleet)["cross-shard"]) == (True, [])


def tagged_script(number):
    return job_script(number, f"{{q{number % 4}}}:")


def tagged_transaction(number):
    return [("MULTI",), ("INCR", f"{{q{number % 4}}}:id"), ("SET", f"{{q{number % 4}}}:{number}", 1), ("EXEC",)]


@pytest.mark.parametrize(
    ("sender", "requests", "splits"),
    [
        ("gateway", lambda number: [("GET", f"k{number}")], True),
        ("follower", lambda number: [("INCR", f"k{number}")], True),
        ("cluster client", lambda number: [("GET", f"k{number}")], True),
        ("gateway", lambda number: [("HGETALL", f"h{number}"), ("EXPIRE", f"h{number}", 9)], True),
        ("gateway", tagged_script, True),
        ("gateway", tagged_transaction, True),
        ("leader", lambda number: [("GET", f"k{number}")], False),
        ("leader", lambda number: [("INCR", f"k{number}")], False),
        ("follower", lambda number: [("GET", f"k{number}")], False),
        ("gateway", lambda number: [("GET", "k1")], False),
        ("gateway", lambda number: [("GET", f"k{number}"), ("GET", f"other{number * 7919}")], False),
        ("gateway", many_sessions, False),
        ("gateway", job_script, False),
    ],
)
def test_a_saturating_shard_is_split_only_if_that_relieves_its_leader(sender, requests, splits):
    fleet = GatewayFleet(OneShardWorld, auto_spread=1000)
    ask(fleet, "SETRANGE k1 2000 x")
    world = fleet.add_gateway() if sender == "gateway" else fleet[2 if sender == "follower" else 1]
    client = world.connect()
    say(fleet, client, "CLUSTER SLOTS" if sender == "cluster client" else "PING")
    for number in range(DECISION_TICKS + 2 * CHECK_TICKS):
        client.send(b"".join(map(hiredis.pack_command, requests(number))))
        fleet[1].node.stats.counters.tick_us += RAFT_TICK_MS * 1000
        fleet.pass_time(RAFT_TICK_MS)
    fleet.pass_time(CHECK_TICKS * 6 * RAFT_TICK_MS)
    assert shards(fleet) == 1 + splits
    assert (world.node.stats.requests.sample_listeners, fleet[1].node.stats.recorder.script_keys) == ({}, None)
    assert world.node.stats.requests.on_skipped is None
    if splits and requests in (tagged_script, tagged_transaction):
        run_with_jobs(fleet, 15_000)
        owners = [shard_of(fleet, f"q{number}") for number in range(4)]
        assert sorted(owners) == [0, 0, 1, 1]
        assert len({fleet[1].node.shards[owner].shard.raft.leader_id for owner in owners}) == 2


def settle_splits(fleet):
    for _ in range(20):
        table = fleet[1].node.config.metadata
        run_with_jobs(fleet, 2 * DECISION_TICKS * RAFT_TICK_MS)
        if table is fleet[1].node.config.metadata:
            return
    raise AssertionError("the metadata keeps changing")


def test_one_command_undoes_all_splits_and_they_are_not_repeated_without_need(monkeypatch):
    fleet = grown()
    spread(fleet, 5000)
    settle_splits(fleet)
    assert shards(fleet) > 2
    assert len(ask(fleet, "REDRAFT UNSPLIT 1 ALL")) == shards(fleet) - 1
    settle_splits(fleet)
    assert (shards(fleet), ask(fleet, "DBSIZE"), ask(fleet, "REDRAFT UNSPLIT 1 ALL")) == (1, 100, [])
    monkeypatch.setattr(shard_survey, "is_short_of_room", lambda node: True)
    run_with_jobs(fleet, 2 * DECISION_TICKS * RAFT_TICK_MS)
    assert shards(fleet) > 1


def test_keeping_an_unsplit_shard_whole_is_one_version_of_the_metadata():
    fleet = grown()
    config = fleet[1].node.config
    version = config.metadata.version
    assert ask(fleet, "REDRAFT UNSPLIT 1 ALL") == []
    assert (config.metadata.version, config.metadata.kept_whole) == (version + 1, (1,))
    config.check()


def test_a_node_is_short_of_room_with_less_than_a_quarter_of_its_memory_or_disk(monkeypatch):
    fleet = grown()
    node = fleet[1].node
    held = node.clients.limits.used_bytes()
    assert held > 50_000
    assert not is_short_of_room(node)

    node.settings.maxmemory = held * 3 // 2
    assert not is_short_of_room(node)
    node.settings.maxmemory = held * 5 // 4
    assert is_short_of_room(node)
    node.settings.maxmemory_policy = "allkeys-lru"
    assert not is_short_of_room(node)

    for free, total, is_short in [(held, 5 * held, True), (held, 3 * held, False), (3 * held, 100 * held, False)]:
        monkeypatch.setattr(node.process, "disk_size", lambda size=(free, total): size)
        assert is_short_of_room(node) == is_short

    node.memory.guard.spare_bytes = node.clients.limits.capacity_bytes() // 5
    assert is_short_of_room(node)


def test_unsplit_takes_back_the_slots_of_the_last_split_wherever_they_are():
    fleet = grown()
    assert "has not been split" in str(ask(fleet, "REDRAFT UNSPLIT 1"))
    for line in ("REDRAFT SPLIT 1 AT 12000", "REDRAFT SPLIT 1 AT 4000", "REDRAFT SPLIT 3 AT 8000", "REDRAFT UNSPLIT 1"):
        assert ask(fleet, line)
        settle_splits(fleet)
    listed = fleet[1].node.config.metadata.listed_shards()
    assert [record.slots for record in listed.values()] == [((0, 11999),), ((12000, 16383),)]
    assert (ask(fleet, "REDRAFT UNSPLIT 1"), ask(fleet, "DBSIZE")) == ([], 100)
    for line, error in [("9", "no shard 9"), ("1 SOME", "usage"), ("x", "positive integers")]:
        assert error in str(ask(fleet, f"REDRAFT UNSPLIT {line}"))
    ask(fleet, "CONFIG SET auto-split 1gb")
    assert "set them to 0 first" in str(ask(fleet, "REDRAFT UNSPLIT 1 ALL"))


def test_an_expired_obstacle_does_not_replace_a_current_one():
    node = grown()[1].node
    survey = node.placement.auto_split._survey
    ((group, record),) = [item for item in node.config.metadata.shards.items() if item[1].slots]
    current = shard_survey.Obstacle(record.slots, "import:", False, node.now_ms + 1000)
    survey.add_obstacles({group: current})
    survey.add_obstacles({group: shard_survey.Obstacle(record.slots, "bull:", True, node.now_ms)})
    assert survey.obstacles() == {group: current}
