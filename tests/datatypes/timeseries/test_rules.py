"""A compaction rule works wherever its two keys are, and its writes are as atomic and isolated as any other."""

from __future__ import annotations

from random import Random

import pytest

from redraft.commands import keys, staged_values
from redraft.datatypes.timeseries import chunks, compaction, linking
from redraft.datatypes.timeseries.commands import steps
from redraft.datatypes.timeseries.rules import BY_WORD
from redraft.errors import CommandError
from redraft.keyspace.key_set import SCRIPTS
from redraft.keyspace.replication import Role
from redraft.rdb import payload
from redraft.shard import interceptors, speculation_meter
from redraft.sharding.transactions.commit.lock_set import LockSet
from redraft.slots import key_slot
from support.cross_shard import LAYOUTS, A, B, C, key_in, prepared, run, sharded_fleet, start
from support.effects import apply, drain, record
from support.fleet import say
from support.gateways import GatewayFleet
from support.shards import FourShardWorld, finish_moves
from support.world import World

NEIGHBOR = key_in(0, "neighbor")
either_shard = pytest.mark.parametrize("target", [NEIGHBOR, B], ids=["same shard", "other shard"])


def rule(source, target):
    return f"TS.CREATE {source}", f"TS.CREATE {target}", f"TS.CREATERULE {source} {target} AGGREGATION sum 10"


def sums(reply):
    return {time_ms: float(value) for time_ms, value in reply}


def links(reply):
    """The source and the destinations in a reply of TS.INFO."""
    return reply[21], [destination for destination, *_ in reply[23]]


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


@pytest.mark.slow(quick_cases=3)
@either_shard
@pytest.mark.parametrize("node", [1, 3])
def test_a_pipeline_sees_the_rule_that_it_has_created_and_its_buckets(fleet, target, node):
    adds = [f"TS.ADD {A} {time_ms} 1" for time_ms in range(0, 100, 4)]
    replies = run(fleet, *rule(A, target), *adds, f"TS.RANGE {target} - +", f"TS.GET {target} LATEST", node=node)
    assert replies[3:-2] == [*range(0, 100, 4)]
    assert sums([*replies[-2], replies[-1]]) == {start_ms: 3 - start_ms // 10 % 2 for start_ms in range(0, 100, 10)}


@pytest.mark.slow(quick_cases=3)
@either_shard
@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_write_behind_a_script_follows_the_rule_that_it_has_created(fleet, target, in_transaction):
    run(fleet, *rule(A, target)[:2])
    script = f'EVAL "return redis.call([[TS.CREATERULE]],KEYS[1],KEYS[2],[[AGGREGATION]],[[sum]],10)" 2 {A} {target}'
    lines = script, f"TS.ADD {A} 1 5", f"TS.ADD {A} 11 1"
    run(fleet, *(("MULTI", *lines, "EXEC") if in_transaction else lines))
    assert sums(run(fleet, f"TS.RANGE {target} - +")[0]) == {0: 5}


@pytest.mark.slow(quick_cases=1)
@either_shard
def test_a_script_that_declares_only_the_source_reads_its_own_bucket(fleet, target):
    run(fleet, *rule(A, target))
    script = "redis.call([[TS.MADD]],KEYS[1],1,5,KEYS[1],11,1) return redis.call([[TS.GET]],ARGV[1])"
    assert sums(run(fleet, f'EVAL "{script}" 1 {A} {target}')) == {0: 5}


@pytest.mark.slow(quick_cases=3)
@either_shard
@pytest.mark.parametrize(("time_ms", "aborts"), [(2, False), (11, True)])
def test_closing_a_bucket_breaks_a_watch_on_the_compaction(fleet, target, time_ms, aborts):
    run(fleet, *rule(A, target), f"TS.ADD {A} 1 1")
    watcher = start(fleet, f"WATCH {target}")
    fleet.settle()
    watcher.replies()
    run(fleet, f"TS.ADD {A} {time_ms} 1")
    assert (say(fleet, watcher, "MULTI", f"TS.GET {target}", "EXEC")[-1] is None) == aborts


def test_a_watch_is_broken_by_a_bucket_that_closes_in_the_same_batch():
    world = World()
    writer, watcher = world.connect(), world.connect()
    writer.pipeline(*rule("a", "b"), "TS.ADD a 1 1")
    watcher("WATCH b")
    writer.ask("TS.ADD a 11 1")
    watcher.ask("MULTI", "TS.ADD b 0 7", "EXEC")
    world.settle()
    assert watcher.replies()[-1] is None


def test_a_bucket_waits_for_a_transaction_that_has_locked_the_compaction():
    fleet = sharded_fleet()
    run(fleet, *rule(A, NEIGHBOR), f"TS.ADD {A} 1 5")
    with prepared(fleet, "MULTI", f"TS.ADD {NEIGHBOR} 0 7", f"SET {C} 1", "EXEC"):
        assert run(fleet, f"TS.ADD {A} 2 1") == [2]
        closing = start(fleet, f"TS.ADD {A} 11 1")
        fleet.settle()
        assert closing.replies() == []
    assert closing.replies() == [11]
    assert sums(run(fleet, f"TS.RANGE {NEIGHBOR} - +")[0]) == {0: 6}


@pytest.mark.slow(quick_cases=1)
@either_shard
@pytest.mark.parametrize("new", [key_in(0, "new"), C])
def test_renaming_either_end_keeps_the_rule(fleet, target, new):
    run(fleet, *rule(A, target), f"TS.ADD {A} 1 5")
    replies = run(fleet, f"RENAME {A} {new}", f"RENAMENX {target} {A}", f"TS.ADD {new} 11 1", f"TS.RANGE {A} - +")
    assert sums(replies[-1]) == {0: 5}
    assert [*map(links, run(fleet, f"TS.INFO {new}", f"TS.INFO {A}"))] == [(None, [A.encode()]), (new.encode(), [])]


@pytest.mark.slow(quick_cases=4)
@either_shard
@pytest.mark.parametrize("ending", ["DEL @", "SET @ 1; DEL @", "PEXPIRE @ 1", "MOVE @ 1", f"RENAME {C} @; DEL @"])
@pytest.mark.parametrize("ends_source", [False, True])
def test_losing_either_end_ends_the_rule(target, ending, ends_source):
    fleet = sharded_fleet("one node")
    lost = A if ends_source else target
    run(fleet, *rule(A, target), f"TS.CREATE {C}", f"TS.ADD {A} 1 5", *ending.replace("@", lost).split("; "))
    fleet.pass_time(200)
    assert run(fleet, f"TS.CREATE {lost}", f"TS.MADD {A} 11 1 {A} 21 1", f"TS.RANGE {target} - + LATEST")[1:] == [
        [11, 21],
        [],
    ]
    assert [*map(links, run(fleet, f"TS.INFO {A}", f"TS.INFO {target}"))] == [(None, [])] * 2
    assert run(fleet, f"TS.CREATERULE {target} {A} AGGREGATION sum 1") == run(fleet, "SET ok 1")


def test_a_copy_has_no_rules_and_a_restored_key_keeps_its_own():
    client = World().connect()
    client.pipeline(*rule("a", "b"), "TS.ADD a 1 5", "COPY a copy")
    for key in "a", "other":
        client("RESTORE", key, 0, client("DUMP a"), "REPLACE")
    client.pipeline("TS.ADD copy 11 1", "TS.ADD other 11 1")
    assert client("TS.RANGE b - +") == []
    assert sums(client.pipeline("TS.ADD a 11 1", "TS.RANGE b - +")[1]) == {0: 5}


@pytest.mark.parametrize("giving", ["SWAPDB 0 1", "RESTORE", "RESTORE with metadata"])
def test_a_write_follows_the_rule_that_an_unapplied_write_puts_under_its_key(giving):
    world = World()
    client, other = world.connect(), world.connect()
    client.pipeline(*rule("a", "b"), "TS.ADD a 1 5")
    data = client("DUMP a")
    if giving == "RESTORE with metadata":
        data = payload.seal(b"\xf3\x00" + data[:-10], 13)
    client("DEL a" if giving.startswith("RESTORE") else giving)
    words = [b"RESTORE", b"a", b"0", data] if giving.startswith("RESTORE") else giving.encode().split()
    other.send(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
    assert sums(client.pipeline("TS.ADD a 11 1", "TS.RANGE b - +")[1]) == {0: 5}


def test_a_series_without_rules_is_never_executed_speculatively(monkeypatch):
    fleet = sharded_fleet("one node")
    run(fleet, *rule(A, NEIGHBOR), f"TS.CREATE {B}", f"TS.CREATE {{{A}}}plain")
    monkeypatch.delattr("redraft.shard.speculation.Speculator.begin")
    plain = f"{{{A}}}plain"
    assert run(fleet, f"TS.ADD {plain} 1 1", f"TS.ADD {plain} 2 1") == [1, 2]
    assert run(fleet, f"TS.ADD {B} 3 1", f"TS.MADD {plain} 4 1 {B} 5 1", f"TS.INCRBY {plain} 1 TIMESTAMP 6") == [
        3,
        [4, 5],
        6,
    ]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("moved", [A, NEIGHBOR])
def test_no_bucket_is_lost_while_one_end_migrates(moved):
    fleet = sharded_fleet(paged_value_size=256, page_size=256)
    run(fleet, *rule(A, NEIGHBOR), f"TS.ALTER {moved} CHUNK_SIZE 48 LABELS a b")
    run(fleet, "TS.MADD" + "".join(f" {A} {5 * number} 1" for number in range(400)))
    assert run(fleet, "TS.QUERYINDEX a=b") == [[moved.encode()]]
    run(fleet, f"REDRAFT MOVE {key_slot(moved.encode())} 3")
    client = fleet[2].connect()
    for number in range(400, 440):
        client.ask(f"TS.ADD {A} {5 * number} 1", "TS.QUERYINDEX a=b")
        fleet.pass_time(20) if number % 5 == 0 else fleet.tick_all()
    finish_moves(fleet)
    assert client.replies() == [reply for number in range(400, 440) for reply in (5 * number, [moved.encode()])]
    assert moved.encode() in fleet[1].node.shards[2].shard.keyspace.database(0)
    assert sums(run(fleet, f"TS.RANGE {NEIGHBOR} - +")[0]) == dict.fromkeys(range(0, 2190, 10), 2)


@pytest.mark.slow(quick_cases=1)
@either_shard
def test_the_clients_of_a_gateway_share_batches_with_and_without_rules(target):
    fleet = GatewayFleet(FourShardWorld)
    gateway = fleet.add_gateway()
    plain = key_in(0, "plain")
    say(fleet, gateway.connect(), *rule(A, target), f"TS.ALTER {A} DUPLICATE_POLICY SUM")
    clients = [gateway.connect() for _ in range(4)]
    for time_ms in range(0, 50, 5):
        for client, key in zip(clients, [A, plain, A, plain], strict=True):
            client.ask(f"TS.ADD {key} {time_ms} 1 ON_DUPLICATE SUM")
        fleet.settle()
        assert [client.replies() for client in clients] == [[time_ms]] * 4
    assert sums(say(fleet, clients[0], f"TS.RANGE {target} - + LATEST")[0]) == dict.fromkeys(range(0, 50, 10), 4)


def test_a_standby_with_other_shards_gets_both_ends_and_explicit_timestamps():
    source, standby = World(), sharded_fleet("one node")
    assert not apply(standby, role=Role.STANDBY)
    recorded, client = record(source), source.connect()
    client.pipeline(*rule(A, B))
    for line in [
        f"TS.ADD {A} * 1",
        f"TS.INCRBY {A} 2",
        f"TS.MADD {A} * 3",
        f"TS.ADD {A} 5 1",
        f"RENAME {B} {{{B}}}2",
    ] * 2:
        source.advance(20)
        client(line)
    assert not apply(standby, drain(recorded))
    reads = f"DUMP {A}", f"DUMP {{{B}}}2", f"TS.GET {{{B}}}2 LATEST"
    assert run(standby, *reads) == client.pipeline(*reads)
    assert str(run(standby, f"TS.DELETERULE {A} {{{B}}}2")[0]).startswith("READONLY")


def test_each_change_has_its_event():
    client = (world := World(notify_keyspace_events="Ed")).connect()
    listener = world.connect()
    listener("PSUBSCRIBE __keyevent@0__:*")
    client.pipeline(
        *rule("a", "b"), "TS.ADD a 1 1", "TS.ADD a 1 1", "TS.MADD a 11 1 a 2 1", "TS.DEL a 2 2", "TS.ALTER a"
    )
    client.pipeline("TS.INCRBY a 1 TIMESTAMP 12", "TS.DECRBY a 1 TIMESTAMP 22", "TS.DELETERULE a b")
    events = [f"{channel.partition(b':')[2].decode()} {key.decode()}" for *_, channel, key in listener.replies()]
    assert "; ".join(events) == (
        "ts.create a; ts.create b; ts.createrule:src a; ts.createrule:dest b; ts.add a; ts.add a; ts.add:dest b; "
        "ts.add a; ts.del a; ts.alter a; ts.incrby a; ts.decrby a; ts.add:dest b; "
        "ts.deleterule:src a; ts.deleterule:dest b"
    )


@pytest.mark.parametrize(
    ("samples", "kept"),
    [([5000], {0: 1, 200: 2}), ([100, 5000], {0: 1, 200: 2}), ([90, 100, 5000], {0: 1, 90: 1, 200: 2})],
)
def test_deleting_the_open_bucket_keeps_the_older_history_of_the_compaction(samples, kept):
    client = World().connect()
    client.pipeline(*rule("a", "b"), "TS.MADD b 0 1 b 200 2", *[f"TS.ADD a {time_ms} 1" for time_ms in samples])
    assert client("TS.DEL a 5000 5000") == 1
    assert sums(client("TS.RANGE b - +")) == kept


def test_emptying_a_source_keeps_the_buckets_that_are_beyond_its_retention():
    client = World().connect()
    client.pipeline(*rule("a", "b"), "TS.ALTER a RETENTION 1000", *[f"TS.ADD a {time_ms} 1" for time_ms in range(256)])
    client("TS.ADD a 9000000 1")
    history = client("TS.RANGE b - +")
    assert client.pipeline("TS.DEL a 9000000 9000000", "TS.RANGE a - +", "TS.RANGE b - +") == [1, [], history]
    assert len(history) == 26


@pytest.mark.parametrize("limit_bytes", range(3000, 3900, 150))
@pytest.mark.parametrize("overdraft_bytes", [0, speculation_meter.OVERDRAFT_BYTES])
def test_a_sample_and_its_bucket_are_refused_together(monkeypatch, limit_bytes, overdraft_bytes):
    client = World().connect()
    client.pipeline(*rule("a", "b"))
    monkeypatch.setattr(speculation_meter, "UNCHECKED_BYTES", 0)
    monkeypatch.setattr(speculation_meter, "MAX_EFFECTS_BYTES", limit_bytes)
    monkeypatch.setattr(speculation_meter, "OVERDRAFT_BYTES", overdraft_bytes)
    script = "local n=0 for i=0,19 do if type(redis.pcall('TS.ADD','a',i*10,1))=='number' then n=n+1 end end return n"
    added = client("EVAL", script, 0)
    assert 1 < added < 20
    assert [len(client(f"TS.RANGE {key} - +")) for key in "ab"] == [added, added - 1]


@pytest.mark.slow
def test_an_overdraft_is_not_renewed_for_each_command(monkeypatch):
    client = World().connect()
    client("TS.CREATE a")
    for number in range(200):
        client.pipeline(f"TS.CREATE d{number}", f"TS.CREATERULE a d{number} AGGREGATION sum 10")
    monkeypatch.setattr(speculation_meter, "MAX_EFFECTS_BYTES", 300_000)
    replies = client.pipeline(*[f"TS.ADD a {number * 10} 1" for number in range(20)])
    assert 1 < sum(isinstance(reply, int) for reply in replies) < 10


def refuse(*_):
    raise CommandError("ERR refused")


def state(client, *names):
    return client.pipeline(*[f"DUMP {name}" for name in names])


@pytest.mark.slow(quick_cases=3)
@either_shard
@pytest.mark.parametrize(
    ("line", "operation"),
    [
        (f"TS.ADD {A} 21 1", linking.CLOSE),
        (f"TS.MADD {A} 21 1", linking.CLOSE),
        (f"TS.ADD {A} 2 1", linking.UPDATE),
        (f"TS.DEL {A} 1 1", linking.ERASE),
        (f"TS.DELETERULE {A} @", linking.SET_SOURCE),
        (f"TS.CREATERULE {A} {{{A}}}2 AGGREGATION sum 5", linking.SET_SOURCE),
        (f"RENAME {A} {{{A}}}2", linking.REDIRECT),
    ],
)
def test_a_write_whose_later_step_fails_changes_nothing(monkeypatch, target, line, operation):
    client = FourShardWorld().connect()
    client.pipeline(*rule(A, target), f"TS.MADD {A} 1 1 {A} 11 1", f"TS.CREATE {{{A}}}2")
    before = state(client, A, target, f"{{{A}}}2")
    monkeypatch.setitem(steps._OPERATIONS, operation, refuse)
    assert "ERR refused" in repr(client(line.replace("@", target)))
    assert state(client, A, target, f"{{{A}}}2") == before


def test_a_rename_that_fails_keeps_the_rule(monkeypatch):
    client = World().connect()
    client.pipeline(*rule("a", "b"), "TS.CREATE c")
    before = state(client, *"abc")
    rename = keys._rename
    monkeypatch.setattr(keys, "_rename", lambda *args, **options: rename(*args, **options) and refuse())
    assert str(client("RENAME a c")) == "ERR refused"
    assert state(client, *"abc") == before


@pytest.mark.parametrize("in_transaction", [False, True])
def test_undoing_a_write_keeps_those_around_it(monkeypatch, in_transaction):
    client = World().connect()
    client.pipeline(*rule("a", "b"), "TS.ADD a 1 1")
    monkeypatch.setitem(steps._OPERATIONS, linking.CLOSE, refuse)
    script = "redis.call([[INCR]],[[n]]);redis.pcall([[TS.ADD]],[[a]],11,1);return(redis.call([[INCR]],[[n]]))"
    lines = "INCR n", f"EVAL {script} 0", f"EVAL {script} 0", "TS.MADD a 2 1 a 12 1 a 3 1"
    replies = client.pipeline("MULTI", *lines, "EXEC")[-1] if in_transaction else client.pipeline(*lines)
    assert replies[:3] == [1, 3, 5]
    assert [*map(str, replies[3])] == ["2", "ERR refused", "3"]
    assert (client("GET n"), sums(client("TS.RANGE b - + LATEST"))) == (b"5", {0: 3})


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("is_staged", [False, True])
@pytest.mark.parametrize(
    "lines",
    [
        f"COPY {A} {C}",
        f"MOVE {A} 1; SELECT 1; TS.ADD {A} 15 1; RENAME {A} {C}",
        f"COPY {A} {NEIGHBOR}; TS.ADD {NEIGHBOR} 15 1; RENAME {NEIGHBOR} {C}",
        f"TS.ADD {A} 15 1; COPY {B} {C}",
        f"RENAME {A} {C}",
    ],
)
def test_a_series_that_changes_shards_at_a_standby_has_the_links_of_the_source(monkeypatch, lines, is_staged):
    monkeypatch.setattr(interceptors, "LARGE_VALUE_BYTES", 0)
    if is_staged:
        monkeypatch.setattr(staged_values, "STAGED_BYTES", 0)
    source, standby = World(), FourShardWorld()
    assert not apply(standby, role=Role.STANDBY)
    recorded, client = record(source), source.connect()
    for batch in [*rule(A, B), f"TS.ADD {A} 1 1"], lines.split("; "), [f"TS.ADD {C} 16 1", f"TS.ADD {C} 30 1"]:
        client.pipeline(*batch)
        assert not apply(standby, drain(recorded))
    reads = [line for number in "01" for line in (f"SELECT {number}", f"DUMP {A}", f"DUMP {B}", f"DUMP {C}")]
    assert standby.connect().pipeline(*reads) == client.pipeline(*reads)


@pytest.mark.slow(quick_cases=2)
@either_shard
def test_only_a_rule_that_counts_refuses_a_deletion_beyond_the_retention(fleet, target):
    run(fleet, *rule(A, target), f"TS.ALTER {A} RETENTION 2", f"TS.ADD {A} 1005 1")
    assert "beyond the series retention" in str(run(fleet, f"TS.DEL {A} 1005 1005")[0])
    assert run(fleet, f"DEL {target}", f"TS.DEL {A} 1005 1005") == [1, 1]


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("word", [word.decode() for word in BY_WORD])
def test_replacing_the_last_sample_reads_no_bucket_and_gives_the_same_results(monkeypatch, word):
    client, random = World().connect(), Random(word)
    for key in "ab":
        client.pipeline(f"TS.CREATE {key}", f"TS.CREATE {key}2", f"TS.CREATERULE {key} {key}2 AGGREGATION {word} 10")
    monkeypatch.delattr(compaction, "_recomputed")
    for time_ms in range(3, 40, 2):
        value = random.choice([random.random(), random.random(), "nan"])
        replaced = [] if value == "nan" else [value, 1e300]  # twa uses the first for the bucket that it closes
        client.pipeline(*[f"TS.ADD a {time_ms} {each} ON_DUPLICATE LAST" for each in [*replaced, value]])
        client(f"TS.ADD b {time_ms} {value}")
    assert client("TS.RANGE a2 - + LATEST") == client("TS.RANGE b2 - + LATEST") != []


@pytest.mark.parametrize("loads", [False, True])
def test_replacing_the_last_sample_includes_those_that_the_rule_has_not_seen(loads):
    client = World().connect()
    client.pipeline("TS.CREATE b", "TS.CREATE a", *([] if loads else ["TS.MADD a 1 1 a 2 1"]), rule("a", "b")[2])
    if loads:
        client("TS.ADD a 1 1")
        client("REDRAFT", "LOAD-SERIES", "a", chunks.pack_raw([2], [1.0]))
    client.pipeline("TS.ADD a 3 1", "TS.INCRBY a 1 TIMESTAMP 3", "TS.INCRBY a 1 TIMESTAMP 3")
    assert sums([client("TS.GET b LATEST")]) == {0: 5}


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("word", [word.decode() for word in BY_WORD])
def test_deferring_samples_changes_no_result(monkeypatch, word):
    random = Random(word)
    lines = ["TS.CREATE a RETENTION 900 CHUNK_SIZE 48 DUPLICATE_POLICY LAST", "TS.CREATE b", "TS.CREATE c"]
    lines.append(f"TS.CREATERULE a b AGGREGATION {word} 200 7")
    for time_ms in range(10, 1200):
        lines.append(f"TS.ADD a {time_ms} {'nan' if random.random() < 0.1 else random.uniform(-9, 9)}")
        if random.random() < 0.05:
            lines += random.choice([
                [f"TS.ADD a {time_ms} 1"], [f"TS.ADD a {time_ms - 9} 1"], [f"TS.DEL a {time_ms - 2} {time_ms}"],
                ["RENAME a d", "RENAME d a"], ["RENAME b d", "RENAME d b"], ["COPY a d", "DUMP d", "DEL d"],
                ["TS.CREATERULE a c AGGREGATION sum 50"], ["TS.DELETERULE a c"], ["DUMP a"], ["TS.GET b LATEST"],
            ])  # fmt: skip
    lines += "DUMP a", "DUMP b", "DUMP c"
    deferred = World().connect().pipeline(*lines)
    monkeypatch.setattr(compaction, "stays_in_open_buckets", lambda *_: False)
    assert repr(World().connect().pipeline(*lines)) == repr(deferred)


LINKED_READS = ["TS.GET @ LATEST", "TS.RANGE @ - + LATEST", "TS.REVRANGE @ - + LATEST", "TS.INFO @"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("read", LINKED_READS)
@pytest.mark.parametrize("form", ["%", "MULTI; %; EXEC", "script"])
@pytest.mark.parametrize(("key", "used"), [(C, [C]), (B, [A, B])], ids=["without rules", "compaction"])
def test_a_read_that_follows_links_locks_only_the_keys_that_it_uses(fleet, monkeypatch, read, form, key, used):
    setup = *rule(A, B), f"TS.MADD {A} 1 5 {A} 11 7", f"TS.ADD {C} 1 1"
    run(fleet, *setup)
    line = read.replace("@", key)
    script = f'EVAL "return redis.call(unpack(ARGV))" 1 {key} {line}'
    lines = [script] if form == "script" else form.replace("%", line).split("; ")
    locked = set()
    request = LockSet._request

    def record_request(self, shard, keys, **options):
        locked.update((shard, name) for name in keys.names() - {SCRIPTS})
        request(self, shard, keys, **options)

    monkeypatch.setattr(LockSet, "_request", record_request)
    reply = run(fleet, *lines)[-1]
    assert locked == {([A, B, C].index(name), (0, name.encode())) for name in used}
    one_shard = World()
    client = one_shard.connect()
    client.pipeline(*setup)
    client.send("".join(f"{line}\r\n" for line in lines).encode())
    one_shard.settle()
    assert reply == client.replies()[-1]


@pytest.mark.slow(quick_cases=1)
@either_shard
@pytest.mark.parametrize("read", LINKED_READS)
def test_a_read_that_follows_links_waits_only_for_transactions_on_its_keys(target, read):
    fleet = sharded_fleet()
    run(fleet, *rule(A, target), f"TS.ADD {A} 1 5")
    line = read.replace("@", target)
    before = run(fleet, line)
    with prepared(fleet, f"MSET {{{A}}}other 1 {{{B}}}other 1 {C} 1"):
        assert run(fleet, line) == before
    with prepared(fleet, "MULTI", f"TS.ADD {A} 2 1", f"SET {C} 1", "EXEC"):
        reader = start(fleet, line)
        fleet.settle()
        assert reader.replies() == []
    assert reader.replies() == run(fleet, line)


@pytest.mark.slow(quick_cases=2)
@either_shard
def test_a_sample_in_the_open_bucket_is_never_executed_speculatively(fleet, monkeypatch, target):
    run(fleet, *rule(A, target), f"TS.MADD {A} 1 1 {A} 12 1")
    with monkeypatch.context() as patch:
        patch.delattr("redraft.shard.speculation.Speculator.speculate")
        patch.delattr("redraft.shard.trial.Trial.call")
        assert run(fleet, f"TS.ADD {A} 13 1", f"TS.ADD {A} 19 1", f"TS.ADD {A} 10 1") == [13, 19, 10]
        assert run(fleet, f"TS.ADD {A} 14 1", f"TS.ADD {C} 1 1") == [14, 1]
    assert sums(run(fleet, f"TS.ADD {A} 20 1", f"TS.RANGE {target} - +")[1]) == {0: 1, 10: 5}


@pytest.mark.slow(quick_cases=1)
@either_shard
@pytest.mark.parametrize("ticks", range(12))
@pytest.mark.parametrize(
    "earlier",
    [
        f"TS.ADD {A} 21 1",
        f"TS.INCRBY {A} 1 TIMESTAMP 21",
        f"TS.DEL {A} 11 11",
        f"MULTI; TS.ADD {A} 21 1; SET {C} 1; EXEC",
        f'EVAL "return redis.call([[TS.ADD]],KEYS[1],21,1)" 1 {A}',
        f"REDRAFT LOAD-SERIES {A} 1234567812345678",
    ],
)
def test_a_sample_follows_the_rule_if_an_unapplied_write_opens_another_bucket(target, earlier, ticks):
    fleet = sharded_fleet()
    run(fleet, *rule(A, target), f"TS.MADD {A} 1 1 {A} 11 1")
    start(fleet, *earlier.split("; "))
    for _ in range(ticks):
        fleet.tick_all()
    assert run(fleet, f"TS.ADD {A} 12 5") == [12]
    buckets = run(fleet, f"TS.RANGE {target} 10 10 LATEST", f"TS.RANGE {A} 10 19 AGGREGATION sum 10")
    assert buckets[0] == buckets[1]


@pytest.mark.slow(quick_cases=1)
@either_shard
@pytest.mark.parametrize("seed", range(3))
def test_concurrent_pipelines_keep_a_compaction_equal_to_its_aggregation(fleet, target, seed):
    random = Random(seed)
    run(fleet, *rule(A, target), f"TS.ALTER {A} DUPLICATE_POLICY SUM")
    clients = [random.choice([*fleet.worlds.values()]).connect() for _ in range(4)]
    sent = 0
    for time_ms in range(5, 80):
        times = [time_ms - random.choice([0, 0, 0, 5]) for _ in range(random.randint(1, 4))]
        random.choice(clients).ask(*[f"TS.ADD {random.choice([A, A, A, C])} {at} 1 ON_DUPLICATE SUM" for at in times])
        sent += len(times)
        for _ in range(random.choice([0, 1, 2, 8])):
            fleet.tick_all()
    fleet.pass_time(500)
    assert [type(reply) for client in clients for reply in client.replies()] == [int] * sent
    compacted, aggregated = run(fleet, f"TS.RANGE {target} - + LATEST", f"TS.RANGE {A} - + AGGREGATION sum 10")
    assert compacted == aggregated


def test_a_bucket_that_closes_beyond_the_retention_of_its_compaction_is_discarded():
    client = World().connect()
    client.pipeline(*rule("a", "b"), "TS.ALTER b RETENTION 40", "TS.ADD b 50 7")
    assert client.pipeline("TS.ADD a 1 1", "TS.ADD a 11 2", "TS.ADD a 21 3") == [1, 11, 21]
    assert sums(client.pipeline("TS.ALTER b RETENTION 0", "TS.RANGE b - +")[1]) == {10: 2, 50: 7}
