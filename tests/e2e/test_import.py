"""`redraft import` into a sharded cluster applies everything exactly once, even if a node dies."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from redraft.cli.importing.loader import Loader
from redraft.cli.importing.pipeline import ImportBatch
from redraft.cli.importing.replay_pipeline import ReplayPipeline
from redraft.rdb import file_writer
from redraft.rdb.contents import ListContent, SetContent, StringContent
from redraft.rdb.encode import encode
from redraft.rdb.file_writer import FileWriter
from redraft.shard.entry import EXEC, MULTI, pack
from support.command_line import redraft, redraft_json
from support.real_cluster import RealCluster

pytestmark = pytest.mark.slow

STRINGS = 3000
LISTS = 12
ELEMENTS = [b"element %d" % number for number in range(2500)]
LIBRARY = b"#!lua name=l\nredis.register_function('seven', function() return 7 end)"


def write_file(path: Path) -> None:
    """A function, many strings, and collections large enough to be imported in chunks."""
    out = io.BytesIO()
    file = FileWriter(out.write)
    file.add(file_writer.library(LIBRARY))
    file.add(file_writer.database(0))
    for number in range(STRINGS):
        file.add(file_writer.key(b"string:%d" % number, None, encode(StringContent(b"%d" % number))))
        if number % (STRINGS // LISTS) == 0:
            file.add(file_writer.key(b"list:%d" % number, None, encode(ListContent(ELEMENTS))))
            file.add(file_writer.key(b"set:%d" % number, None, encode(SetContent(ELEMENTS))))
    file.end()
    path.write_bytes(out.getvalue())


def test_a_file_import_survives_a_node_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The nodes redirect other clients, but not the importer, which has no slot map."""
    monkeypatch.setattr("redraft.rdb.file.LARGE_BYTES", 1000)
    write_file(tmp_path / "dump.rdb")
    cluster = RealCluster(tmp_path)
    on_done = Loader.on_done

    def kill_on_the_way(loading: Loader, batch: ImportBatch) -> None:
        on_done(loading, batch)
        if loading.keys > STRINGS // 3 and cluster.servers[2].process.poll() is None:
            cluster.servers[2].kill()

    monkeypatch.setattr(Loader, "on_done", kill_on_the_way)
    try:
        for node in cluster.ports:
            cluster.start(node, "--initial-shards", "4", "--redirect", "moved")
        cluster.wait_settled()  # before that functions are refused
        report = redraft_json(
            "import", tmp_path / "dump.rdb", "-a", ",".join(f"127.0.0.1:{cluster.ports[n]}" for n in (2, 1))
        )
        assert cluster.servers[2].process.poll() is not None
        assert (report["brought"], report["refused"]) == (STRINGS + 2 * LISTS, 0)
        client = cluster.client(1)
        client.execute_command("CLIENT", "REDIRECT", "PROXY")
        assert client.dbsize() == STRINGS + 2 * LISTS
        assert [client.fcall("seven", 1, f"string:{number}") for number in range(20)] == [7] * 20
        names = [b"string:%d" % number for number in range(STRINGS)]
        assert client.mget(names) == [b"%d" % number for number in range(STRINGS)]
        for number in range(0, STRINGS, STRINGS // LISTS):
            assert client.lrange(f"list:{number}", 0, -1) == ELEMENTS
            assert client.smembers(f"set:{number}") == {*ELEMENTS}
        exported = redraft_json("export", "--rdb", tmp_path / "back.rdb", "-a", f"127.0.0.1:{cluster.ports[1]}")
        assert exported["types"] == {"list": LISTS, "set": LISTS, "string": STRINGS}
    finally:
        cluster.stop()


COUNTERS = 300
ROUNDS = 30


def test_command_replay_survives_a_node_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each command is applied once, although the outcome of those in flight is unknown."""
    rounds = []
    for number in range(ROUNDS):
        rounds += [pack((b"INCR", b"n:%d" % counter)) for counter in range(COUNTERS)]
        rounds += [pack((b"RPUSH", b"list:%d" % (counter % 50), b"%d" % number)) for counter in range(50)]
        rounds.append(MULTI + pack((b"INCR", b"both:1")) + pack((b"INCR", b"both:2")) + EXEC)
    rounds += [pack((b"MSET", b"x", b"1", b"y", b"2", b"z", b"3")), pack((b"DEL", b"x", b"z", b"none"))]
    rounds += [pack((b"RENAME", b"y", b"x")), pack((b"ARSET", b"j", b"1", b"1"))]
    (tmp_path / "appendonly.aof").write_bytes(b"".join(rounds))
    cluster = RealCluster(tmp_path)
    send = ReplayPipeline.send

    def kill_on_the_way(lane: ReplayPipeline) -> None:
        send(lane)
        sent.append(lane)
        if len(sent) > 12 and cluster.servers[2].process.poll() is None:
            cluster.servers[2].kill()

    sent: list[ReplayPipeline] = []
    monkeypatch.setattr(ReplayPipeline, "send", kill_on_the_way)
    monkeypatch.setattr("redraft.cli.importing.replay_pipeline.BATCH_COMMANDS", 50)
    try:
        for node in cluster.ports:
            cluster.start(node, "--initial-shards", "4")
        nodes = ",".join(f"127.0.0.1:{cluster.ports[node]}" for node in (2, 1))
        status, out = redraft("import", tmp_path / "appendonly.aof", "-a", nodes)
        assert cluster.servers[2].process.poll() is not None
        assert status == 4
        assert "RENAME" not in out
        assert '"ARSET" "j" "1" …: ERR unknown command \'ARSET\'' in out
        client = cluster.client(1)
        assert client.mget([f"n:{counter}" for counter in range(COUNTERS)]) == [b"%d" % ROUNDS] * COUNTERS
        assert client.mget("both:1", "both:2", "x", "y", "z") == [b"%d" % ROUNDS] * 2 + [b"2", None, None]
        for number in range(50):
            assert client.lrange(f"list:{number}", 0, -1) == [b"%d" % each for each in range(ROUNDS)]
        assert client.keys("redraft:import:*") == []
    finally:
        cluster.stop()
