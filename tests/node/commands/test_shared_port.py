"""At the shared port of `--processes`, commands that inspect or control the server cover all processes."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.ids import NodeId
from redraft.node.base.shared_config import PauseChange
from redraft.node.sessions.client_ids import ID_LIMIT, PREFIXES, SERIALS, client_ids, is_issued_by
from redraft.node.sessions.gather import CHANGE, INSPECTION
from support.fleet import RAFT_TICK_MS, Fleet
from support.processes import ReplyError
from support.shards import ShardedWorld, fleet_of_two_shards, know_each_other, run_with_jobs
from support.world import Client, World

SHARED_PORT = 6400
WORKLOAD = (
    ["SET b 1"], ["SET c 1"], ["SET a 1"], ["GET a"], ["GET b", "GET b"], ["GET {c}none"], ["LPUSH a x"],
    ["MSET a 1 b 2 c 3"], ["MGET a b c"], ["INCR a", "INCR b", "LPOP c"], ["GET a", "GET b", "GET c"],
    ["MULTI", "INCR a", "HLEN a", "EXEC"], ["MULTI", "INCR a", "INCR b", "EXEC"], ["WATCH a b"],
    ["MULTI", "GET c", "EXEC"], ["MULTI", "SELECT 1", "DEL a", "SELECT 0", "EXEC"], ["WATCH a"], ["UNWATCH"],
    ["EVAL return(redis.call('get',KEYS[1])) 1 a"], ["EVAL return(redis.call('mget','a','b')) 2 a b"],
    ["COPY a b REPLACE"], ["RPUSH {a}list x"], ["BLPOP {a}list 0"], ["DBSIZE"], ["SCAN 0"],
    ["EVAL redis.call('incr','a')redis.call('set','b',1)redis.call('del','{c}none') 2 a b"],
    ["EVAL redis.call('mset','a',1,'b',2,'c',3) 3 a b c"], ["EVAL redis.call('incr','a')redis.call('incr','b') 0"],
    ["SCRIPT EXISTS x"], ["PING"], ["GET"],
)  # fmt: skip
"""Pipelines for every route. The keys b, c and a are in the shards that nodes 1, 2 and 3 lead."""


class Server:
    """Three processes with a shard each."""

    def __init__(self, replicas: int = 1, **settings: Any) -> None:
        class Process(ShardedWorld):
            shards, copies = 3, replicas

        addresses = " ".join(f"10.0.0.{node}:7000" for node in (1, 2, 3))
        self.fleet = Fleet(world=Process, shared_port=SHARED_PORT, shared_port_nodes=addresses, **settings)
        self.fleet[1].node.config.raft.campaign()
        for node, world in self.fleet.worlds.items():
            world.node.shards[node - 1].shard.raft.campaign()
            world.node.shards[node - 1].activate()
        know_each_other(self.fleet)
        self.fleet.pass_time(4 * RAFT_TICK_MS)

    def connect(self, node: int) -> Client:
        """Connect to the shared port, and reach the given process."""
        world = self.fleet[node]
        client = world.connect(f"127.0.0.1:{node}00{len(world.clients)}")
        client.session.details.local_address = f"127.0.0.1:{SHARED_PORT}"
        return client

    def say(self, client: Client, *lines: str) -> list[Any]:
        for world in self.fleet.worlds.values():
            world.clock.ns += 100_000
        client.ask(*lines)
        self.fleet.settle()
        return client.replies()

    def info(self, client: Client, section: str) -> dict[str, str]:
        return fields(self.say(client, f"INFO {section}")[0])


def fields(info: bytes) -> dict[str, str]:
    return dict(line.split(":", 1) for line in info.decode().splitlines() if ":" in line)


def ids(listing: bytes) -> list[int]:
    return sorted(int(line.split()[0].removeprefix(b"id=")) for line in listing.splitlines())


@pytest.fixture
def server() -> Server:
    return Server()


@pytest.mark.parametrize("node", [1, 2, PREFIXES, 2**63 - 1])
def test_client_ids_fit_a_double_and_wrap_within_their_node(node: NodeId) -> None:
    issued = client_ids(node, SERIALS - 2)
    last, first = next(issued), next(issued)
    assert 0 < first < last < ID_LIMIT
    assert [is_issued_by(node, each) for each in (first, last, last + 1)] == [True, True, False]


def test_a_restarted_process_does_not_repeat_client_ids(server: Server) -> None:
    before = server.connect(2).id
    server.fleet.kill(2)
    server.fleet.start(2)
    assert server.connect(2).id > before


def test_clients_are_listed_and_killed_in_all_processes(server: Server) -> None:
    admin, second, third, direct = server.connect(1), server.connect(2), server.connect(3), server.fleet[3].connect()
    server.say(third, "SUBSCRIBE news")
    listings = server.say(admin, "CLIENT LIST", "CLIENT LIST TYPE pubsub", f"CLIENT LIST ID {second.id} 99")
    assert list(map(ids, listings)) == [[admin.id, second.id, third.id, direct.id], [third.id], [second.id]]
    assert ids(*server.say(direct, "CLIENT LIST")) == [third.id, direct.id]
    kill = f"CLIENT KILL {second.session.address}"
    assert server.say(admin, kill, kill) == [b"OK", ReplyError("ERR No such client")]
    assert server.say(admin, "CLIENT KILL USER default TYPE normal", "CLIENT KILL USER default SKIPME no") == [1, 2]
    assert all(each.closed for each in (admin, second, third, direct))


def test_a_long_client_list_is_built_over_several_ticks(server: Server) -> None:
    clients = [server.connect(node) for node in (1, *[2] * 20)]
    server.fleet[2].clock.look_ns = 500_000
    clients[0].ask("CLIENT LIST")
    server.fleet.pass_time(2 * RAFT_TICK_MS)
    assert ids(*clients[0].replies()) == [each.id for each in clients]


def test_a_client_id_reaches_its_node_in_any_cluster() -> None:
    fleet = fleet_of_two_shards()
    admin = fleet[3].connect()
    for node in (1, 2):
        waiter = fleet[node].connect()
        for client, line in (
            (waiter, "BLPOP a 0"),
            (admin, f"CLIENT UNBLOCK {waiter.id} ERROR"),
            (admin, f"CLIENT KILL ID {waiter.id}"),
        ):
            client.ask(line)
            fleet.settle()
        assert admin.replies() == [1, 1]
        assert str(*waiter.replies()).startswith("UNBLOCKED")
        assert waiter.closed


def test_a_late_copy_of_a_pause_command_does_not_undo_a_newer_one(server: Server) -> None:
    node, client = server.fleet[2].node, server.connect(1)
    issued_ns = node.clock.monotonic_ns()
    server.say(client, "CLIENT PAUSE 100000")
    node.clients.pause.catch_up(PauseChange(issued_ns))
    assert node.clients.pause.is_active
    server.say(client, "CLIENT UNPAUSE")
    node.clients.pause.catch_up(PauseChange(issued_ns, issued_ns + 10**12))
    assert server.say(server.connect(2), "PING") == [b"PONG"]


def test_a_pause_holds_the_clients_of_all_processes(server: Server) -> None:
    client = server.connect(3)
    assert server.say(server.connect(1), "CLIENT PAUSE 100000 WRITE") == [b"OK"]
    assert server.say(client, "GET a", "SET a 1") == [None]
    assert server.say(server.connect(2), "CLIENT UNPAUSE") == [b"OK"]
    assert client.replies() == [b"OK"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("protocol", [2, 3])
def test_transactions_on_every_route_see_all_processes(server: Server, protocol: int) -> None:
    clients = [server.connect(node) for node in (1, 2, 3)]
    for client in clients[:2]:
        server.say(client, f"HELLO {protocol}")
        for data in ("PING", "GET b", "SET b 1", "SET a 1", "MSET a 1 b 1", "EVAL return(redis.call('incr','c')) 0"):
            replies = server.say(client, *["MULTI", "CLIENT LIST", data, "INFO clients", "EXEC", "ECHO end"] * 2)
            for (listing, _, info), end in (replies[4:6], replies[10:]):
                assert (ids(listing), fields(info)["connected_clients"], end) == (
                    [each.id for each in clients],
                    "3",
                    b"end",
                )


def test_an_aborted_transaction_changes_no_process(server: Server) -> None:
    admin, other = server.connect(1), server.connect(2)
    server.say(admin, "WATCH a")
    server.say(other, "SET a 1")
    assert server.say(admin, "MULTI", f"CLIENT KILL ID {other.id}", "EXEC")[-1] is None
    assert not other.closed


def test_a_skipped_reply_stays_skipped(server: Server) -> None:
    assert server.say(server.connect(1), "CLIENT REPLY SKIP", "INFO", "PING") == [b"PONG"]


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [1, 3])
def test_monitor_and_counters_agree_with_a_single_node(replicas: int) -> None:
    server, single = Server(replicas), World()
    monitor, expected_monitor = server.connect(2), single.connect()

    def counters(info: dict[str, str]) -> dict[str, str]:
        names = ("cmdstat", "errorstat", "total_commands", "total_error", "db0", "keyspace_misses")
        return {name: value for name, value in info.items() if name.startswith(names)}

    for is_monitored in (False, True):  # MONITOR disables the fast paths
        if is_monitored:
            assert server.say(monitor, "MONITOR") == [expected_monitor("MONITOR")]
        for node in (1, 2, 3):
            client = server.connect(node)
            expected = single.connect(client.session.address)
            for lines in WORKLOAD:
                for step in (["CONFIG RESETSTAT"], lines):
                    assert len(server.say(client, *step)) == len(expected.pipeline(*step))
                assert counters(server.info(client, "all")) == counters(fields(expected("INFO all"))), (node, lines)
                shown = [[line.partition(b" ")[2] for line in each.replies()] for each in (monitor, expected_monitor)]
                assert shown[0] == shown[1], (node, lines)


def test_monitoring_covers_a_restarted_process_and_ends_with_the_monitor(server: Server) -> None:
    monitor, direct = server.connect(1), server.fleet[1].connect()
    server.say(monitor, "MONITOR")
    server.say(direct, "MONITOR")
    server.fleet.kill(2)
    server.fleet.start(2)
    server.fleet.pass_time(10 * RAFT_TICK_MS)
    assert server.info(server.connect(2), "clients")["monitors"] == "2"
    assert (len(monitor.replies()), direct.replies()) == (1, [])
    monitor.hang_up()
    server.fleet.settle()
    assert server.fleet[2].node.fast_path
    server.say(server.connect(3), "MONITOR")
    server.fleet.kill(3)
    assert server.fleet[2].node.fast_path


@pytest.mark.slow
def test_the_slow_log_has_each_command_once_in_order() -> None:
    server = Server(slowlog_log_slower_than=0)
    calls = [(server.connect(node), f"SET {key} {node}") for key in "abc" for node in (3, 1, 2)]
    for client, line in calls:
        server.say(client, line)
    entries, length = server.say(server.connect(1), "SLOWLOG GET -1", "SLOWLOG LEN")
    assert [(each[4].decode(), b" ".join(each[3]).decode()) for each in entries[::-1]] == [
        (client.session.address, line) for client, line in calls
    ]
    assert [each[0] for each in entries] == sorted({each[0] for each in entries}, reverse=True)
    assert length == len(calls) + 1
    assert server.say(server.connect(2), "SLOWLOG GET 5")[0][2:] == entries[:3]
    assert server.say(server.connect(3), "SLOWLOG RESET", "SLOWLOG LEN") == [b"OK", 1]


def test_latency_events_and_histograms_are_merged(server: Server) -> None:
    client = server.connect(1)
    for node, time_ms, latency_ms in ((2, 1000, 9), (3, 1000, 7), (3, 2000, 5)):
        server.fleet[node].node.stats.recorder.latency.add("fsync", time_ms, latency_ms)
        server.say(server.connect(node), "SET a 1")
    assert server.say(client, "LATENCY LATEST", "LATENCY HISTORY fsync", "LATENCY RESET", "LATENCY GRAPH fsync") == [
        [[b"fsync", 2, 5, 9]], [[1, 9], [2, 5]], 1, ReplyError("ERR No samples available for event 'fsync'"),
    ]  # fmt: skip
    assert server.say(client, "LATENCY HISTOGRAM set")[0][1][:2] == [b"calls", 3]


def test_memory_counts_every_replica_but_keys_and_channels_count_once() -> None:
    server = Server(3, maxmemory=1 << 30)
    client = server.connect(1)
    server.say(client, "MSET a 1 b 1", "SET c 1 PX 10")
    for node in (2, 3):
        server.say(server.connect(node), f"SUBSCRIBE news only-{node}")
    server.fleet.pass_time(10 * RAFT_TICK_MS)
    own = [server.info(world.connect(), "default") for world in server.fleet.worlds.values()]
    info = server.info(client, "default")
    assert info.keys() - {"processes", "processes_responding"} == own[0].keys()
    assert int(info["used_memory"]) == sum(int(each["used_memory"]) for each in own)
    names = ("maxmemory_human", "expired_keys", "pubsub_channels", "aof_enabled", "db0")
    assert [info[name] for name in names] == ["3.00G", "1", "3", "1", "keys=2,expires=0,avg_ttl=0"]
    (stats,) = server.say(client, "MEMORY STATS")
    assert [stats[stats.index(name) + 1] for name in (b"keys.count", b"total.allocated")] == [
        2,
        int(info["used_memory"]),
    ]
    server.fleet[3].node.is_memory_full = True
    assert b"nearly out of memory" in server.say(client, "MEMORY DOCTOR")[0].partition(b"Node 3: ")[2]


@pytest.mark.parametrize("line", ["SAVE", "BGSAVE", "BGREWRITEAOF", "DEBUG RELOAD"])
def test_a_save_flushes_every_process(server: Server, line: str) -> None:
    client = server.connect(1)
    server.say(client, "MSET a 1 b 1 c 1")
    server.fleet.pass_time(2 * RAFT_TICK_MS)
    assert server.info(client, "persistence")["rdb_changes_since_last_save"] == "3"
    client.ask(line, "MEMORY PURGE")
    run_with_jobs(server.fleet, 10 * RAFT_TICK_MS)
    assert client.replies()[1:] == [b"OK"]
    assert server.info(client, "persistence")["rdb_changes_since_last_save"] == "0"


def test_a_process_that_is_down_is_skipped(server: Server) -> None:
    client, gone = server.connect(1), server.connect(3)
    client.ask(f"CLIENT KILL ID {gone.id}", "CONFIG RESETSTAT")
    server.fleet.tick_all()
    server.fleet.kill(3)
    assert server.say(client, "PING") == [0, b"OK", b"PONG"]
    info = server.info(client, "stats")
    assert (info["processes"], info["processes_responding"]) == ("3", "2")


def test_a_stalled_process_is_skipped_by_inspections_and_fails_changes(server: Server) -> None:
    client, impatient = server.connect(1), server.connect(1)
    server.fleet.down.add(NodeId(3))  # its links stay open
    assert server.say(client, "INFO stats") == server.say(impatient, "INFO stats") == []
    impatient.hang_up()
    server.fleet[1].clock.ns += INSPECTION.timeout_ms * 1_000_000
    server.fleet.settle()
    assert fields(*client.replies())["processes_responding"] == "2"
    assert server.say(client, "SLOWLOG RESET") == []
    server.fleet[1].clock.ns += CHANGE.timeout_ms * 1_000_000
    server.fleet.settle()
    assert client.replies() == [ReplyError("ERR node 3 is not responding; it may execute the command later")]
    assert not server.fleet[1].node.registry.withheld


def test_a_command_that_waits_for_a_lease_is_monitored_once() -> None:
    server = Server(3)
    monitor, client = server.connect(2), server.connect(1)
    server.say(monitor, "MONITOR")
    for lines in (["INCR b", "INCR b"], ["GET b"], ["MULTI", "INCR b", "EXEC"]):
        for world in server.fleet.worlds.values():
            world.clock.ns += 2_000_000_000
        assert len(server.say(client, *lines)) == len(monitor.replies()) == len(lines)


def test_the_acl_log_groups_the_denials_of_all_processes(server: Server) -> None:
    for node, user in ((1, "app"), (2, "app"), (2, "app"), (3, "other")):
        server.fleet.pass_time(RAFT_TICK_MS)
        server.say(server.connect(node), f"AUTH {user} wrong")
    entries, *rest = server.say(server.connect(1), "ACL LOG", "ACL LOG RESET", "ACL LOG")
    assert ([(each[9], each[1]) for each in entries], rest) == ([(b"other", 1), (b"app", 3)], [b"OK", []])
    assert [each[14:16] for each in entries] == [[b"entry-id", 2], [b"entry-id", 0]]


def test_hot_keys_and_client_filters_cover_all_processes(server: Server) -> None:
    admin = server.connect(1)
    server.say(admin, "HOTKEYS START METRICS 1 NET")
    for node in (2, 3):
        server.say(server.connect(node), "CLIENT SETNAME reader", "GET a")
    stopped, (report,), killed = server.say(admin, "HOTKEYS STOP", "HOTKEYS GET", "CLIENT KILL NAME reader")
    assert (stopped, report[-1], killed) == (b"OK", [b"a", 50], 2)


def test_a_transaction_s_own_message_follows_its_gathered_reply(server: Server) -> None:
    client = server.connect(1)
    server.say(client, "HELLO 3", "SUBSCRIBE c")
    replies = server.say(client, "MULTI", "SLOWLOG RESET", "PUBLISH c m", "EXEC")
    assert [each[0] for each in replies[3:]] == [b"OK", b"message"]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("line", ["SET b 1", "GET b", "SET a 1", "GET a", "MSET a 1 b 1", "EVAL return(1) 1 b"])
def test_messages_continue_after_a_transaction_with_a_gathered_reply(server: Server, line: str) -> None:
    client = server.connect(1)
    server.say(client, "HELLO 3", "SUBSCRIBE c")
    assert len(server.say(client, "MULTI", "LASTSAVE", line, "EXEC")) == 4
    server.say(server.connect(1), "PUBLISH c m")
    assert [each[0] for each in client.replies()] == [b"message"]


def test_a_stale_read_behind_a_gathered_reply_needs_no_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet(5, read_consistency="stale")
    fleet.elect()
    fleet[1].connect().ask("SET k v")
    fleet.pass_time(500)
    fleet.cut(2, 3)
    monkeypatch.setattr(fleet[2].node.clients.siblings, "of", lambda _: [3])
    client = fleet[2].connect()
    client.ask("MULTI", "SLOWLOG RESET", "EXEC", "GET k")
    fleet.settle()
    assert client.replies()[2:] == [[b"OK"], b"v"]
