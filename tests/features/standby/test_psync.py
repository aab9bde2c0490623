"""PSYNC at any node: the snapshot, the stream, resuming, refusals and draining."""

from __future__ import annotations

import io
from types import SimpleNamespace
from unittest import mock

import pytest

from redraft.commands.replication import OUTDATED
from redraft.error_codes import NO_LEADER, NO_REPLICAS
from redraft.errors import CommandError
from redraft.features.standby.psync import histories
from redraft.features.standby.stream import reader
from redraft.features.standby.stream.reader import Reader
from redraft.features.standby.stream.records import GONE
from redraft.features.standby.stream.source import StreamSource
from redraft.levels import OUTGOING_STREAM
from redraft.rdb.file import FileReader, Key
from redraft.resp.parser import unpack_calls
from support.cross_shard import A, B, C, D
from support.regions import Regions

REDIS_7 = "capa psync2"
REDIS_8 = "capa psync2 capa rdb-channel-repl"
TOOL = ""


class Cluster(Regions):
    def __init__(self, layout="one node", **settings):
        super().__init__(settings, only=layout)
        self.fleet = self.fleets["only"]

    def __call__(self, *commands):
        return self.call("only", *commands)


class Follower:
    """Continues another one, if given."""

    def __init__(self, cluster, options=REDIS_7, earlier=None, node=1):
        self.cluster, self.client, self.data = cluster, cluster.fleet[node].connect(), bytearray()
        assert self.client(f"REPLCONF ip-address replica listening-port {node} {options}") == b"OK"
        self.client.feed = self.data.extend
        self.id, self.offset = (earlier.id, earlier.offset) if earlier else ("?", -2)
        self.client.ask(f"PSYNC {self.id} {self.offset + 1}")
        self.reply, *self.words = self.line().split()
        if self.reply == "+FULLRESYNC":
            self.snapshot = self.take(int(self.line()[1:]))
            self.id, self.offset = self.words[0], int(self.words[1])
        elif self.reply == "+CONTINUE" and self.words:
            self.id = self.words[0]

    def take(self, count):
        self.cluster.until(lambda: len(self.data) >= count)
        taken, self.data[:count] = bytes(self.data[:count]), b""
        return taken

    def line(self):
        return self.take(self.cluster.until(lambda: self.data.find(b"\r\n") + 1) + 1).decode().strip()

    def names(self):
        records = FileReader(io.BytesIO(self.snapshot).read).records()
        return sorted(each.name.decode() for each in records if isinstance(each, Key))

    def written(self):
        """The keys of the writes that arrive soon."""
        self.cluster.pass_time(500)
        self.offset += len(self.data)
        calls = unpack_calls(self.take(len(self.data)))
        return [argv[1].decode() for argv in calls if len(argv) > 1 and argv[0] not in (b"SELECT", b"REPLCONF")]

    def acknowledge(self):
        self.written()
        self.client.ask(f"REPLCONF ACK {self.offset}")


@pytest.mark.slow
def test_a_node_without_the_shards_sends_each_key_once_during_a_migration():
    cluster, keys = Cluster("remote"), sorted(map(str, range(300)))
    cluster("MSET " + " ".join(f"{each} v" for each in keys))
    cluster.fleet[1].connect().ask("REDRAFT MERGE 2 3")
    for _ in range(3):
        assert (follower := Follower(cluster)).names() == keys
    cluster(f"MSET {A} 1 {B} 1 {C} 1 {D} 1")
    assert follower.written()


@pytest.mark.slow
def test_it_continues_at_another_node_and_a_forked_history_keeps_its_own_offsets():
    cluster = Cluster("replicated")
    first = Follower(cluster)
    cluster("SET one 1")
    assert first.written() == ["one"]
    behind = SimpleNamespace(id=first.id, offset=first.offset)
    cluster("SET two 2")
    assert first.written() == ["two"]
    cluster.fleet.kill(1)
    cluster("SET three 3", f"MGET {A} {B} {C} {D}")
    second = Follower(cluster, earlier=behind, node=2)
    assert (second.reply, second.written()) == ("+CONTINUE", ["two", "three"])
    assert second.id != first.id
    cluster.fleet.start(1)
    third = Follower(cluster, earlier=first)
    assert (third.reply, third.written()) == ("+CONTINUE", ["three"])
    second.offset = 1
    assert Follower(cluster, earlier=second, node=3).written() == ["one", "two", "three"]


@pytest.mark.parametrize(("options", "node"), [(TOOL, 1), (REDIS_7, 2)])
def test_a_tool_continues_inside_a_batch(options, node):
    cluster = Cluster("one shard")
    first = Follower(cluster, options)
    cluster("SET one 1")
    part, first.offset = first.take(20), first.offset + 20
    cluster("SET two 2")
    second = Follower(cluster, options, first, node)
    second.data[:0] = part
    assert (second.reply, second.written(), first.client.closed) == ("+CONTINUE", ["one", "two"], options == TOOL)


def test_marks_and_backlog_are_bounded_and_other_offsets_get_a_full_copy(monkeypatch):
    monkeypatch.setattr(histories, "MAX_MARKS", 2)
    monkeypatch.setattr(histories, "BACKLOG_BYTES", 500)
    monkeypatch.setattr(histories, "MARKS_BYTES", 2000)
    cluster = Cluster()
    first, kept = Follower(cluster), cluster.nodes()[0].standby.replicas.histories
    cluster.pass_time(5000)
    for first.offset in (1, 1 << 62, -(1 << 62)):
        assert {Follower(cluster, each, first).reply for each in (TOOL, REDIS_7)} == {"+FULLRESYNC"}
    assert kept.backlog_bytes <= 500
    assert 0 < kept.marks_bytes <= 2000


def test_after_lost_effects_the_link_ends_and_the_next_gets_a_full_copy():
    cluster = Cluster()
    first = Follower(cluster)
    with mock.patch.object(Reader, "read", side_effect=CommandError(GONE)):
        cluster.until(lambda: first.client.closed)
    assert Follower(cluster, earlier=first).reply == "+FULLRESYNC"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("write", "reason", "remedy"),
    [("JSON.SET k $ 1", "JSON", "repl-json yes"), ("HSETEX k EX 99 FIELDS 1 f v", "TTLs:", "repl-format redis-7.4")],
)
def test_a_replica_never_gets_a_type_that_it_may_lack(write, reason, remedy, caplog):
    cluster = Cluster()
    replica, tool = Follower(cluster), Follower(cluster, TOOL)
    cluster(write)
    assert (replica.written(), replica.client.closed, {*tool.written()}) == ([], True, {"k"})
    for _ in range(2):
        cluster.pass_time(6000)
        refused = Follower(cluster, earlier=replica)
        assert (refused.reply, reason in refused.words, reason in caplog.text) == ("-NOMASTERLINK", True, True)
        assert reason in str(cluster("REDRAFT STANDBY DRAIN 1"))
        assert b"address=replica:1,state=stopped" in cluster("INFO standby")
        cluster.pass_time(20_000)
    cluster(f"CONFIG SET {remedy}")
    assert Follower(cluster, earlier=replica).names() == ["k"]


@pytest.mark.parametrize("write", ["JSON.SET k $ 1", "HSETEX k EX 99 FIELDS 1 f v"])
def test_nor_does_it_get_one_in_a_payload(write):
    cluster = Cluster()
    payload = cluster(write, "DUMP k")
    cluster("DEL k")
    replica = Follower(cluster)
    cluster(("RESTORE", "k", 0, payload))
    assert (replica.written(), replica.client.closed) == ([], True)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("write", ["RESTORE", "VLOAD"])
def test_a_replica_gets_vector_sets_as_commands_but_never_in_a_payload_or_snapshot(write):
    cluster = Cluster(repl_modules="yes")
    replica, tool = Follower(cluster, REDIS_8), Follower(cluster, TOOL)
    payload = cluster("VADD k VALUES 2 1 0 a", "DUMP k")
    assert (replica.written(), replica.client.closed) == (["k"], False)
    cluster((write, "copy", *[0] * (write == "RESTORE"), payload))
    assert (replica.written(), replica.client.closed, tool.written()) == ([], True, ["k", "copy"])
    for _ in range(2):
        cluster.pass_time(6000)
        refused = Follower(cluster, REDIS_8, replica)
        assert (refused.reply, "vector" in refused.words) == ("-NOMASTERLINK", True)
        cluster.pass_time(20_000)


def test_the_snapshot_has_the_announced_format_and_keys_that_are_expired_but_not_deleted():
    cluster = Cluster()
    cluster("SET k v PX 500", "HSETEX h PX 500 FIELDS 1 f v", "REDRAFT STANDBY FENCE")
    cluster.pass_time(1000)
    for options, magic in (REDIS_8, b"REDIS0012"), (f"{REDIS_7} version 9.1.0", b"VALKEY080"):
        assert ((follower := Follower(cluster, options)).snapshot[:9], follower.names()) == (magic, ["h", "k"])


@pytest.mark.parametrize("unsent_bytes", [0, 1])
def test_a_dead_follower_is_dropped_and_gets_one_batch_once_its_connection_is_full(unsent_bytes):
    cluster = Cluster(repl_timeout=3)
    follower = Follower(cluster)
    follower.client.session.transport = SimpleNamespace(unsent_bytes=unsent_bytes)
    cluster("SET one 1")
    assert follower.written() == ["one"]
    cluster("SET two 2")
    assert follower.written() == ([] if unsent_bytes else ["two"])
    cluster.until(lambda: follower.client.closed, 4)
    assert not cluster.nodes()[0].standby.replicas.links


def test_where_no_stream_can_follow_a_link_ends_and_a_replica_is_refused():
    cluster = Cluster("one shard", repl_timeout=3)
    follower = Follower(cluster)
    cluster.fleet.cut(1)
    cluster.until(lambda: follower.acknowledge() or follower.client.closed, 1)
    assert Follower(cluster, earlier=follower).reply == "-NOMASTERLINK"
    with mock.patch.object(cluster.nodes()[0].table, "level", OUTGOING_STREAM - 1):
        assert Follower(cluster).words == NO_REPLICAS.split()[1:]


@pytest.mark.parametrize(
    ("request_line", "error", "gets_snapshot"),
    [
        ("SYNC", OUTDATED, True),
        ("PSYNC ? -1", OUTDATED, True),
        ("PSYNC ? -1", NO_LEADER, True),
        ("PSYNC 0 0", NO_LEADER, True),
        ("PSYNC RUN_ID 7", NO_LEADER, True),
        (f"PSYNC {'a' * 40} 7", NO_LEADER, False),
        (f"PSYNC {'a' * 40} 7", NO_REPLICAS, True),
    ],
)
def test_a_tool_gets_a_snapshot_without_a_stream_unless_it_would_lose_its_offset(request_line, error, gets_snapshot):
    cluster = Cluster()
    sender = (node := cluster.nodes()[0]).server.rdb_sender = mock.Mock()
    (client := cluster.fleet[1].connect()).feed = (received := bytearray()).extend
    with mock.patch.object(StreamSource, "ensure_recording", side_effect=CommandError(error)):
        client.ask(request_line.replace("RUN_ID", node.run_id))
        cluster.pass_time(5500)
    assert (sender.begin.called, b"-NOMASTERLINK" in received) == (gets_snapshot, not gets_snapshot)


def test_a_tool_gets_its_stream_after_a_passing_error():
    cluster = Cluster()
    (client := cluster.fleet[1].connect()).feed = (received := bytearray()).extend
    with mock.patch.object(StreamSource, "ensure_recording", side_effect=CommandError(OUTDATED)):
        client.ask("PSYNC ? -1")
        cluster.pass_time(200)
    assert not received.strip()
    cluster.until(lambda: b"+FULLRESYNC" in received, 5)
    assert len(cluster.nodes()[0].standby.replicas.links) == 1


def test_a_link_outlasts_its_timeout_while_an_absent_node_may_fill_a_gap(monkeypatch, caplog):
    monkeypatch.setattr(reader, "GAP_WAIT_MS", 8000)
    cluster = Cluster("one shard", repl_timeout=3)
    follower = Follower(cluster)
    cluster.fleet.kill(3)
    for node in cluster.nodes():
        monkeypatch.setattr(node.standby.source.effects, "maybe_read", mock.AsyncMock(return_value=None))
    for _ in range(12):
        follower.acknowledge()
    assert not follower.client.closed
    cluster.until(lambda: follower.acknowledge() or follower.client.closed, 1)
    assert GONE.partition(" ")[2] in caplog.text


def test_a_replica_that_continues_under_a_new_id_ends_its_stale_link():
    cluster = Cluster()
    stale, other = Follower(cluster), Follower(cluster)
    cluster("SET one 1")
    assert stale.written() == ["one"]
    again = Follower(cluster, earlier=stale)
    cluster("SET two 2")
    assert (again.reply, again.written()) == ("+CONTINUE", ["two"])
    assert (stale.client.closed, other.client.closed) == (True, False)


def test_followers_are_listed_but_count_for_nothing():
    cluster = Cluster()
    follower = Follower(cluster)
    cluster("SET k v")
    follower.acknowledge()
    assert cluster("SET k v", "WAIT 1 100") == 0
    info = cluster("INFO").decode()
    for each in "connected_slaves:0", "sync_full:1", "psync_replica0:ip=replica,port=1,state=online":
        assert each in info
    assert f"offset={follower.offset},lag_bytes=" in info
    assert b"flags=S" in cluster("CLIENT LIST TYPE slave")
    assert (cluster("CLIENT KILL TYPE normal"), cluster("CLIENT KILL TYPE replica")) == (0, 1)


def test_drain_lists_only_the_followers_that_have_acknowledged_all_writes():
    cluster = Cluster("remote")
    prompt, late = Follower(cluster), Follower(cluster, node=2)
    prompt.acknowledge(), late.acknowledge()
    cluster(f"MSET {A} 1 {B} 1", "REDRAFT STANDBY FENCE")
    assert str(cluster("REDRAFT STANDBY DRAIN 500")).startswith("TRYAGAIN")
    (operator := cluster.fleet[3].connect()).ask("REDRAFT STANDBY DRAIN 2000")
    assert cluster.until(lambda: prompt.acknowledge() or operator.replies()) == [[b"replica:1"]]


def test_drain_outlasts_its_timeout_only_while_a_follower_comes_closer():
    cluster = Cluster()
    follower, offsets = Follower(cluster), []
    for number in range(6):
        cluster(f"SET k {number}")
        follower.written()
        offsets.append(follower.offset)
    operator = cluster.fleet[1].connect()

    def drain(acknowledged):
        operator.ask("REDRAFT STANDBY DRAIN 1000")
        for offset in acknowledged:
            follower.client.ask(f"REPLCONF ACK {offset}")
            cluster.pass_time(700)
        return operator.replies()

    assert str(*drain([offsets[0]] * 3)).startswith("TRYAGAIN")
    assert drain([*offsets[1:], 1 << 30]) == [[b"replica:1"]]


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["one shard", "replicated"])
@pytest.mark.parametrize("silent", [1, 3])
def test_a_silent_node_delays_neither_a_replica_nor_a_short_drain(layout, silent):
    cluster = Cluster(layout)
    follower = Follower(cluster, node=2)
    follower.acknowledge()
    cluster.silence("only", silent)
    cluster.until(lambda: cluster(f"MSET {A} 1 {B} 1 {C} 1 {D} 1") == b"OK")
    assert follower.written()
    (operator := cluster.fleet[2].connect()).ask("REDRAFT STANDBY DRAIN 500")
    assert cluster.until(lambda: follower.acknowledge() or operator.replies()) == [[b"replica:2"]]


@pytest.mark.slow
def test_a_replica_of_a_standby_keeps_its_link_while_the_source_is_down():
    regions = Regions({"repl_timeout": 3}, west="one node", east="one node")
    regions.follow("east", "west")
    regions.fleet = regions.fleets["east"]
    follower = Follower(regions)
    regions.is_cut = True
    for _ in range(20):
        follower.acknowledge()
        assert not follower.client.closed
    regions.call("west", "SET later 1")
    regions.is_cut = False
    regions.catch_up("east", "west")
    assert follower.written() == ["later"]


@pytest.mark.parametrize(("rules", "answer"), [("+psync", b"+FULLRESYNC"), ("+@all ~own:*", b"-NOPERM")])
def test_psync_must_be_granted_by_name_or_with_all_keys(rules, answer):
    cluster = Cluster()
    cluster(f"ACL SETUSER u on >p {rules}")
    (client := cluster.fleet[1].connect()).ask("AUTH u p", "PSYNC ? -1")
    cluster.until(lambda: answer in client.raw)
    assert str(cluster("AUTH u p", "REDRAFT STREAM x")).startswith("NOPERM")


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("request_line", "follows"), [("SYNC", False), ("PSYNC ? -1", False), ("PSYNC ? -1", True)])
def test_recording_outlasts_a_connection_only_if_that_could_resume(request_line, follows, monkeypatch):
    for module in ("source", "reader"):
        monkeypatch.setattr(f"redraft.features.standby.stream.{module}.ANNOUNCE_MS", 300)
    cluster = Cluster("one shard")
    (client := cluster.fleet[2].connect()).feed = bytearray().extend
    client.ask(request_line)
    cluster.pass_time(2000)
    if follows:
        client.ask("REPLCONF ACK 1")
        cluster.pass_time(500)
    assert cluster.status("only").state.is_recording
    cluster.fleet.kill(2)
    cluster.pass_time(2000)
    assert {each.shards[0].shard.executor.recorder is not None for each in cluster.nodes()} == {follows}


@pytest.mark.parametrize("write", ["JSON.MERGE k $.n 3", "JSON.NUMPOWBY k $.n 2"])
def test_valkey_gets_no_json_command_that_its_module_lacks(write):
    cluster = Cluster(repl_json="yes")
    redis, valkey = Follower(cluster, REDIS_8), Follower(cluster, f"{REDIS_7} version 9.1.0")
    cluster(("JSON.SET", "k", "$", '{"n":2}'), write)
    assert valkey.written() == ["k", "k"]
    cluster(("JSON.SET", "k", "$.s", f'"{"x" * 70_000}"'), write)
    assert (redis.written(), valkey.client.closed) == (["k"] * 4, True)
    assert Follower(cluster, f"{REDIS_7} version 9.1.0", valkey).names() == ["k"]
