"""Data leaves and enters a sharded cluster with its transactions whole and its writes in order."""

from __future__ import annotations

import io
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event

import pytest
from server.transfer.test_rdb_sync import asking, copies, received

from redraft.cli.backup.capture import BackupWriter
from redraft.cli.backup.cut import PinnedCut
from redraft.cli.backup.follower import Follower
from redraft.cli.backup.objects import Directory
from redraft.cli.backup.plan import plan_restore
from redraft.cli.backup.source import Source
from redraft.cli.backup.store import Store
from redraft.cli.common.client import Connector
from redraft.cli.importing import change_queue, resume_offset
from redraft.cli.importing.shards import Shards
from redraft.rdb import payload
from redraft.rdb.file import FileReader, Key
from redraft.shard.entry import pack
from support.command_line import redraft
from support.cross_shard import A, B, C, D
from support.processes import Connection, Server
from support.real_cluster import eventually


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("cut"), "--port", "0", "--bootstrap", "--initial-shards", "4").wait_ready()
    yield server
    server.kill()


@pytest.fixture
def address(node):
    node.client().flushall()
    return f"127.0.0.1:{node.port}"


@pytest.fixture
def write(node, address):
    client, numbers = node.client(), count()

    def write_round(*_):
        number = next(numbers)
        client.set(D, number)
        client.mset({B: number, C: number})
        client.set(A, number)

    write_round()
    return write_round


def import_aof(directory, address, *lines):
    (directory / "a.aof").write_bytes(b"".join(pack(tuple(line.encode().split())) for line in lines))
    status, text = redraft("import", directory / "a.aof", "-a", address)
    assert status == 0, text


def values_in(rdb):
    keys = {each.name.decode(): each for each in FileReader(io.BytesIO(rdb).read).records() if isinstance(each, Key)}
    return [int(payload.load(payload.seal(keys[key].body)).data) for key in (A, B, C, D)]


@pytest.mark.slow
def test_writes_between_the_copies_of_two_shards_are_not_in_a_backup(address, write, tmp_path):
    store = Store(Directory(tmp_path / "backups", create=True))
    backup = BackupWriter(Source(Connector(address, "", None)), store).take(write)
    assert redraft("restore", "--from", store.name, "--dir", tmp_path / "new", "--at", backup.complete_ms)[0] == 0
    restored = Server(tmp_path / "new", "--port", "0").wait_ready()
    try:
        assert restored.client().mget(A, B, C, D) == [b"0"] * 4
    finally:
        restored.kill()


@pytest.mark.slow
def test_exports_and_archived_times_under_load_have_whole_transactions(node, address, write, tmp_path):
    source, store = Source(Connector(address, "", None)), Store(Directory(tmp_path / "backups", create=True))
    stop = Event()
    with ThreadPoolExecutor() as pool:
        load = pool.submit(lambda: [write() for _ in iter(stop.is_set, True)])
        try:
            backup = BackupWriter(source, store).take(lambda *_: None)
            with asking(node) as client:
                synced = received(client)
            assert redraft("export", "--rdb", tmp_path / "dump.rdb", "-a", address)[0] == 0
            (follower := Follower(source, store, store.head(backup.chain))).step()
        finally:
            stop.set()
        load.result()
    for a, b, c, d in map(values_in, (synced, (tmp_path / "dump.rdb").read_bytes())):
        assert a <= b == c <= d <= a + 1
    for at_ms in (None, *range(backup.complete_ms, follower.head.checkpoint.time_ms)[:10]):
        plan = plan_restore(store, "", at_ms)
        second, third = (plan.ends[copy.shard] - copy.index for copy in plan.covered.copies[1:3])
        assert second == third  # each MSET is one entry in both shards
    eventually(lambda: not copies(node))


@pytest.mark.slow
def test_a_missed_cut_is_repeated(address, write, tmp_path, monkeypatch):
    arguments, calls = PinnedCut.arguments, count()
    monkeypatch.setattr(
        PinnedCut, "arguments", lambda cut, shard: (cut.token, "1") if next(calls) == 2 else arguments(cut, shard)
    )
    assert redraft("export", "--rdb", tmp_path / "dump.rdb", "-a", address)[0] == 0
    assert (values_in((tmp_path / "dump.rdb").read_bytes()), next(calls)) == ([0] * 4, 7)


@pytest.mark.slow
def test_bad_requests_are_refused_and_an_abandoned_reservation_ends(node):
    owner, other = Connection(node.port), Connection(node.port)
    assert owner("REDRAFT", "RESERVE", "t", 1, 2) == b"OK"
    for line, error in {
        "RESERVE t 1": "in use",
        "RESERVE u 5": "between 1 and 4",
        "IMAGE 1 t": "syntax",
        "EXPORT 1 u 1": "no checkpoint",
    }.items():
        assert error in str(other("REDRAFT", *line.split()))
    owner.close()
    assert other("SAVE") == b"OK"


def test_an_import_rewrites_cross_shard_commands_for_an_older_target(node, address, tmp_path, monkeypatch):
    monkeypatch.setattr("redraft.cli.importing.shards._has_transactions", lambda _: False)
    import_aof(tmp_path, address, f"RPUSH {A} 1 2", f"RPOPLPUSH {A} {B}", f"RENAME {B} {C}")
    assert [node.client().lrange(key, 0, -1) for key in (A, B, C)] == [[b"1"], [], [b"2"]]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("max_bytes", [change_queue.MAX_JOINED_BYTES, 10], ids=["batched", "oversized"])
def test_an_import_replays_cross_shard_commands_unchanged(node, address, tmp_path, monkeypatch, max_bytes):
    monkeypatch.setattr(change_queue, "MAX_JOINED_BYTES", max_bytes)
    lines = [
        f"MSET w1 2 w2 1 {D} x", f"RPUSH {A} 1 2", f"SORT {A} BY w* STORE {B}", f"RENAME {B} {C}",
        f"EVAL redis.call('APPEND','{D}',redis.call('LPOP',KEYS[1])) 1 {C}", "SWAPDB 0 1",
    ]  # fmt: skip
    import_aof(tmp_path, address, *lines)
    client = node.client(db=1)
    assert (client.get(D), client.lrange(C, 0, -1), client.dbsize(), node.client().dbsize()) == (b"x2", [b"1"], 5, 0)


def test_an_import_stays_per_shard_for_old_markers(node, address):
    connector, client = Connector(address, "", None), node.client()
    assert resume_offset.replay_shards(connector, b"m").count == 1
    shards = Shards(connector)
    marker = b"1 " + resume_offset.StreamPosition(b"id", 5, 0).encode(shards)
    client.mset({shards.key_in(index, b"m"): marker for index in range(4)})
    assert resume_offset.replay_shards(connector, b"m").count == 4


@pytest.mark.slow
def test_exports_have_the_functions_once_after_the_first_shard_is_retired(start, tmp_path):
    server = start("--bootstrap", "--initial-shards", "3")
    client = server.client()
    client.mset(dict.fromkeys((A, B, C, D), 1))
    client.execute_command("REDRAFT", "MOVE", "0-8191", 2)
    eventually(lambda: len(client.execute_command("REDRAFT", "SHARDS")) == 2)
    client.function_load("#!lua name=lib\nredis.register_function('f', function() end)")
    assert redraft("export", "--rdb", tmp_path / "dump.rdb", "-a", f"127.0.0.1:{server.port}")[0] == 0
    for rdb in (received(asking(server)), (tmp_path / "dump.rdb").read_bytes()):
        assert (values_in(rdb), rdb.count(b"name=lib")) == ([1] * 4, 1)
