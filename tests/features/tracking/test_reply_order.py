"""The invalidations for the clients of a node or shared port are sent before the reply to a write made there."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.ids import NodeId
from redraft.keyspace.reply_cache import Record, ReplyCache
from support.caching import TOPOLOGIES, invalidated, replicate, start_fleet, tracking_client, write
from support.cross_shard import A, B, sharded_fleet
from support.fleet import Fleet, deaf, say
from support.world import Client

SHARED: dict[str, Any] = {"shared_port": 6380, "shared_port_nodes": "10.0.0.1:7000 10.0.0.2:7000 10.0.0.3:7000"}
LAYOUTS = [*((each, 0) for each in TOPOLOGIES), ("follower", 1), ("follower", 2), ("eight shards", 2)]
"""A topology, and the writer's process if it is a sibling of the reader's."""
WRITES = (
    "SET {} 1", "RPUSH {} x;GET other", "SET {} 1;SET d 1;SET e 1", "MULTI;DEL {};EXEC", "MSET {} 1 d 1 e 1",
    "MULTI;DEL {};DEL d;DEL e;EXEC", "RENAME {} d", "EVAL redis.call('DEL',KEYS[1]) 1 {}", "BLPOP {} 0",
    "EVAL redis.call('DEL',ARGV[1]) 1 d {}", "BLPOP {} f g 0", "REDRAFT ONCE {0} DEL {0}", "FLUSHALL", "DEL {};QUIT",
)  # fmt: skip


class SendOrder:
    """Records what is sent to some clients, in order."""

    def __init__(self, fleet: Fleet, *clients: Client) -> None:
        self._fleet = fleet
        self.sent: list[tuple[Client, bytes]] = []
        for client in clients:
            self.watch(client)

    def watch(self, client: Client) -> None:
        feed = client.feed

        def record(data: bytes) -> None:
            if data.replace(b"+OK\r\n+QUEUED\r\n", b"").replace(b"+QUEUED\r\n", b""):
                self.sent.append((client, data))
            feed(data)

        client.feed = record

    def first(self, client: Client, text: bytes = b"") -> int:
        """Tick until a client has been sent some text, and return the position of that message."""
        for _ in range(100):
            for position, (receiver, data) in enumerate(self.sent):
                if receiver is client and text in data:
                    return position
            self._fleet.tick_all()
        raise AssertionError(f"{text!r} was not sent: {self.sent}")


def start(topology: str, sibling: int) -> tuple[Fleet, int]:
    fleet = start_fleet(topology, **(SHARED if sibling else {}))
    return fleet, sibling or len(fleet.worlds)


@pytest.mark.slow
@pytest.mark.parametrize(("topology", "sibling"), LAYOUTS)
def test_invalidations_precede_the_reply_on_every_route(topology: str, sibling: int) -> None:
    fleet, node = start(topology, sibling)
    readers = tracking_client(fleet), tracking_client(fleet, "BCAST PREFIX a PREFIX b PREFIX c")
    order = SendOrder(fleet, *readers)
    for form in WRITES:
        for key in "abc":
            write(fleet, f"DEL {key}", f"RPUSH {key} x")
            say(fleet, readers[0], f"LLEN {key}")
            writer, other = fleet[node].connect(), fleet[node].connect()
            order.watch(writer)
            order.sent.clear()
            writer.ask(*form.format(key).split(";"))
            other.ask(f"SET {{{key}}}other 1", "SET d 1")  # shares the batches
            assert order.first(writer) > max(order.first(each, b"invalidate") for each in readers), (form, key)
            fleet.settle()
            assert len(writer.replies()) == form.count(";") + 1


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(("topology", "sibling"), LAYOUTS)
def test_invalidations_precede_the_reply_to_a_served_wait(topology: str, sibling: int) -> None:
    fleet, node = start(topology, sibling)
    reader, waiter = tracking_client(fleet), fleet[node].connect()
    order = SendOrder(fleet, reader, waiter)
    for source, key in [("{a}s", "a"), ("{b}s", "b"), ("{c}s", "c"), ("d", "a")]:
        say(fleet, reader, f"LLEN {key}")
        say(fleet, waiter, f"BLMOVE {source} {key} LEFT LEFT 0")
        order.sent.clear()
        fleet[1].connect().ask(f"RPUSH {source} x")
        assert order.first(waiter) > order.first(reader, b"invalidate")


@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_redirected_invalidation_precedes_the_reply(node: int) -> None:
    fleet = start_fleet("follower", **SHARED)
    target, writer = fleet[2].connect(), fleet[node].connect()
    say(fleet, target, "SUBSCRIBE __redis__:invalidate")
    say(fleet, tracking_client(fleet, f"REDIRECT {target.id}"), "GET a")
    order = SendOrder(fleet, target, writer)
    writer.ask("SET a 1")
    assert order.first(writer) > order.first(target)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("delay", range(4))
def test_two_held_writers_get_each_others_invalidations_first(delay: int) -> None:
    fleet = start_fleet("follower", **SHARED)
    one, other = tracking_client(fleet, node=2), tracking_client(fleet, node=3)
    say(fleet, one, "GET a")
    say(fleet, other, "GET b")
    order = SendOrder(fleet, one, other)
    one.ask("SET b 1")
    for _ in range(delay):
        fleet.tick_all()
    other.ask("SET a 1")
    assert order.first(one, b"+OK") > order.first(other, b"invalidate")
    assert order.first(other, b"+OK") > order.first(one, b"invalidate")


def test_a_client_that_keeps_writing_keeps_getting_replies() -> None:
    fleet = start_fleet("follower", **SHARED)
    reader, writer = tracking_client(fleet, "BCAST"), fleet[1].connect()
    replies, keys = [], set()
    for number in range(30):
        writer.ask(f"INCRBY k{number} {number}")
        fleet.tick_all()
        replies += writer.replies()
        assert {b"k%d" % each for each in replies} <= keys
        keys.update(*[names for _, names in reader.replies()])
    assert len(replies) > 15
    assert replies + say(fleet, writer, "QUIT") == [*range(30), b"OK"]


def test_a_slow_command_of_the_reader_delays_only_the_first_write() -> None:
    fleet = start_fleet("follower", **SHARED)
    reader, writer = tracking_client(fleet), fleet[1].connect()
    write(fleet, "CLIENT PAUSE 60000 WRITE", node=3)
    assert say(fleet, reader, "MGET a b", "SET c 1") == [[None, None]]
    assert say(fleet, writer, "SET a 1") == []
    fleet.pass_time(200)
    assert (reader.replies(), writer.replies()) == ([invalidated("a")], [b"OK"])
    assert say(fleet, writer, "SET b 1") == [b"OK"]
    assert invalidated("b") in reader.replies()


@pytest.mark.parametrize("sibling", [0, 1])
def test_a_lagging_replica_names_its_keys_and_delays_only_the_first_write(sibling: int) -> None:
    fleet, node = start("follower", sibling)
    reader, writer = tracking_client(fleet), fleet[node].connect()
    say(fleet, reader, "READONLY", "MGET a b")
    with deaf(fleet[3].node.shards[0].shard.raft):
        assert say(fleet, writer, "SET a 1") == []
        fleet.pass_time(500)
        assert (reader.replies(), writer.replies()) == ([invalidated("a", "b")], [b"OK"])
        say(fleet, reader, "GET b")
        assert (say(fleet, writer, "SET b 1"), reader.replies()) == ([b"OK"], [invalidated("b")])


def test_a_silent_sibling_delays_only_the_first_write() -> None:
    fleet = start_fleet("follower", **SHARED)
    tracking_client(fleet)
    fleet.down.add(NodeId(3))
    writer = fleet[1].connect()
    assert say(fleet, writer, "SET a 1") == []
    fleet.pass_time(1000)
    assert say(fleet, writer, "SET a 2") == [b"OK", b"OK"]


@pytest.mark.slow
@pytest.mark.parametrize("is_recorded", [True, False])
@pytest.mark.parametrize("ticks", range(5, 11))
def test_invalidations_precede_the_reply_when_a_participant_dies(ticks: int, is_recorded: bool, monkeypatch) -> None:
    fleet = sharded_fleet()
    shard = fleet[1].node.shards[1].shard
    reader, writer = tracking_client(fleet, node=1), fleet[1].connect()
    say(fleet, reader, f"GET {B}")
    order = SendOrder(fleet, reader, writer)
    if not is_recorded:
        monkeypatch.setattr(ReplyCache, "find", lambda _, request, *__: Record(request, replies=None))
    writer.ask(f"EVAL redis.call('INCR',KEYS[1]);return(redis.call('INCR',KEYS[2])) 2 {A} {B}")
    fleet[1].connect().ask(f"MSET {{{A}}}other 1 {{{B}}}other 1")  # shares the transaction, and needs its reply
    for _ in range(ticks):
        fleet.tick_all()
    fleet.kill(2)
    fleet.pass_time(4000)
    assert order.first(writer) > order.first(reader, b"invalidate")
    assert writer.replies() == [1]
    assert writer.session.written[shard.group] >= shard.applied.index - 1  # a new leader appends an entry


def test_held_replies_are_sent_at_shutdown() -> None:
    fleet = start_fleet("follower", **SHARED)
    tracking_client(fleet)
    fleet.down.add(NodeId(3))
    writer = fleet[1].connect()
    assert say(fleet, writer, "SET a 1") == []
    fleet[1].node.shutdown.finished.emit()
    fleet.settle()
    assert writer.replies() == [b"OK"]


@pytest.mark.parametrize("sibling", [0, 2])
def test_writes_wait_only_where_there_are_tracking_clients(sibling: int) -> None:
    fleet, _ = start("follower", sibling)

    def filtering() -> list[int]:
        replicate(fleet)
        return [node for node, world in fleet.worlds.items() if world.node.registry.output_filter is not None]

    assert filtering() == []
    reader = tracking_client(fleet)
    assert filtering() == ([1, 2, 3] if sibling else [3])
    reader.hang_up()
    assert filtering() == []
