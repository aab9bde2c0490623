"""While a long script blocks one node, the clients of all nodes are answered."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import hiredis
import pytest

from redraft.ids import NodeId
from redraft.node.forwarding.busy_responder import BusyResponder
from redraft.node.scripts.busy_script import BUSY, FUNCTION_BUSY, KILLED, NOT_BUSY, UNKILLABLE
from redraft.node.transport.framing import FrameError, framed
from redraft.node.transport.outbox import Frame, Published, decode_frame, encode_frame
from support.fleet import Fleet, say
from support.links import frame_link
from support.shards import fleet_of_four, know_each_other
from support.world import Client

LOOP = "for i = 1, 1e5 do end"


class Blocked:
    """Runs the other nodes from within a script on one node."""

    def __init__(self, fleet: Fleet, busy: int) -> None:
        know_each_other(fleet)
        self._fleet, self._world = fleet, fleet[busy]
        node = self._world.node
        self._responder = BusyResponder(
            node.scripting.busy, node.peers, node.registry, node.table, node.clock_report, node.clients.gatherer
        )
        self._links = {peer: frame_link(node, peer) for peer in fleet.worlds if peer != busy}

    def run(self, call: tuple[Any, ...], meanwhile: Callable[[], list[str]]) -> tuple[str, list[str]]:
        """Return the script's reply, and the result of `meanwhile`."""
        world, results = self._world, []

        def look() -> None:
            world.node.scripting.busy.poll_sockets, world.clock.look_ns = lambda: None, 0
            self._exchange()
            results.extend(meanwhile())

        world.node.scripting.busy.poll_sockets = look
        world.node.settings.busy_reply_threshold, world.clock.look_ns = 1, 1_000_000
        caller = world.connect()
        caller.send(hiredis.pack_command(call))
        self._fleet.settle()
        for link in self._links.values():
            link.receive(b"")
        self._fleet.settle()
        return str(caller.replies()[0]), results

    def say(self, client: Client, *lines: str) -> list[str]:
        """The replies that a client gets before the script ends."""
        client.ask(*lines)
        for _ in range(4):
            self._exchange()
            for peer in self._links:
                self._fleet[peer].node.transactions.coordinator.tick()
                for shard_ctx in self._fleet[peer].node.shards:
                    shard_ctx.forwarder.tick()
        return [str(reply) for reply in client.replies()]

    def _exchange(self) -> None:
        for _ in range(6):
            frames = [(self._world.id, *each) for each in self._responder.take_frames()]
            for peer in self._links:
                self._fleet[peer].tick()
                frames += [(peer, *each) for each in self._fleet[peer].frames]
                self._fleet[peer].frames.clear()
            for sender, to, data in frames:
                if to == self._world.id:
                    self._responder.receive(self._links[sender], framed(data))
                else:
                    self._fleet[to].node.peer_input.receive_frame(sender, decode_frame(data))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", ["GET k", "INCR k", "BLPOP k 0", "XREAD BLOCK 0 STREAMS k $", "WATCH k", "DBSIZE"])
def test_commands_at_a_follower_get_busy_and_are_never_executed(fleet: Fleet, line: str) -> None:
    blocked, client = Blocked(fleet, 1), fleet[2].connect()
    assert blocked.run(("EVAL", LOOP, 0), lambda: blocked.say(client, line, line)) == ("None", [BUSY, BUSY])
    assert say(fleet, client, "RPUSH k v", "LLEN k") == [1, 1]
    assert not fleet[2].node.peers.busy


@pytest.mark.parametrize(
    ("lines", "last"),
    [(("MULTI", "INCR k", "EXEC"), f"EXECABORT Transaction discarded because of: {BUSY}"), (("UNWATCH",), "b'OK'")],
)
def test_a_follower_s_watches_can_end_during_a_script(fleet: Fleet, lines: tuple[str, ...], last: str) -> None:
    blocked, client = Blocked(fleet, 1), fleet[2].connect()
    say(fleet, client, "WATCH k")
    assert blocked.run(("EVAL", LOOP, 0), lambda: blocked.say(client, *lines))[1][-1] == last
    assert say(fleet, fleet[3].connect(), "INCR k") == [1]
    assert say(fleet, client, "MULTI", "INCR k", "EXEC")[-1] == [2]


@pytest.mark.parametrize(("command", "answer", "result"), [("GET", "b'OK'", KILLED), ("INCR", UNKILLABLE, "None")])
def test_script_kill_reaches_the_shard_of_the_script(command: str, answer: str, result: str) -> None:
    fleet = fleet_of_four()
    blocked, client = Blocked(fleet, 2), fleet[3].connect()
    call = ("EVAL", f"redis.call('{command}', KEYS[1]) {LOOP}", 1, "a")
    reply, answers = blocked.run(call, lambda: blocked.say(client, "SCRIPT KILL"))
    assert answers == [answer]
    assert reply.startswith(result)
    assert str(say(fleet, client, "SCRIPT KILL")[0]) == NOT_BUSY


def test_function_stats_at_a_shared_port_shows_the_function_of_a_sibling(fleet: Fleet) -> None:
    fleet[2].settings.shared_port, fleet[2].settings.shared_port_nodes = 6379, ("10.0.0.1:7000", "10.0.0.2:7000")
    blocked, client = Blocked(fleet, 1), fleet[2].connect()
    code = f"#!lua name=l\nredis.register_function('f', function() {LOOP} end)"
    fleet[1].connect().send(hiredis.pack_command(("FUNCTION", "LOAD", code)))
    fleet.settle()
    _, (stats,) = blocked.run(("FCALL", "f", 0), lambda: blocked.say(client, "FUNCTION STATS"))
    assert "[b'name', b'f', b'command', [b'FCALL', b'f', b'0']" in stats
    assert blocked.run(("EVAL", LOOP, 0), lambda: blocked.say(client, "FUNCTION STATS"))[1] == [BUSY]


def test_only_function_kill_ends_a_function(fleet: Fleet) -> None:
    blocked, client = Blocked(fleet, 1), fleet[2].connect()
    code = f"#!lua name=l\nredis.register_function('f', function() {LOOP} end)"
    fleet[1].connect().send(hiredis.pack_command(("FUNCTION", "LOAD", code)))
    fleet.settle()
    reply, answers = blocked.run(("FCALL", "f", 0), lambda: blocked.say(client, "SCRIPT KILL", "function kill"))
    assert answers == [FUNCTION_BUSY, "b'OK'"]
    assert reply.startswith(KILLED)


@pytest.mark.parametrize("asked", [1, 2])
def test_a_read_only_script_at_a_follower_is_killed_from_any_node(fleet: Fleet, asked: int) -> None:
    blocked, client = Blocked(fleet, 3), fleet[asked].connect()
    reply, answers = blocked.run(("EVAL_RO", LOOP, 0), lambda: blocked.say(client, "INCR k", "SCRIPT KILL", "GET k"))
    assert answers == ["1", "b'OK'", "b'1'"]
    assert reply.startswith(KILLED)


def test_a_leader_whose_quorum_is_blocked_answers_busy() -> None:
    fleet = Fleet(2)
    fleet.elect()
    blocked, client = Blocked(fleet, 2), fleet[1].connect()

    def after_the_lease() -> list[str]:
        fleet[1].clock.ns += 10**10
        fleet[1].tick()
        return blocked.say(client, "INCR k") + blocked.say(client, "SCRIPT KILL")

    assert blocked.run(("EVAL_RO", LOOP, 0), after_the_lease)[1] == [BUSY, "b'OK'"]


def test_other_shards_serve_and_a_cross_shard_write_is_rejected_whole() -> None:
    fleet = fleet_of_four()
    blocked, client = Blocked(fleet, 2), fleet[3].connect()
    _, answers = blocked.run(("EVAL", LOOP, 1, "a"), lambda: blocked.say(client, "INCR a", "INCR b", "MSET a 5 b 5"))
    assert [answer.split()[0] for answer in answers] == ["BUSY", "1", "BUSY"]
    assert say(fleet, client, "MGET a b") == [[None, b"1"]]


def published(message: bytes) -> bytes:
    return framed(encode_frame(Frame(published=[Published(False, b"c", message)])))


def test_deferred_frames_are_processed_once_and_in_order(fleet: Fleet) -> None:
    listener, link = fleet[2].connect(), frame_link(fleet[2].node, NodeId(1))
    say(fleet, listener, "SUBSCRIBE c")
    data = published(b"1") + published(b"2") + published(b"3")
    link.receive(data[:5])
    link.intercept(data[5:-5], lambda frame: frame)
    link.receive(data[-5:])
    link.receive(b"")
    fleet.settle()
    assert [reply[-1] for reply in listener.replies()] == [b"1", b"2", b"3"]


@pytest.mark.parametrize("data", [published(b"x" * 600) * 2, framed(b"garbage")], ids=["too much", "corrupt"])
def test_a_link_that_lost_frames_is_cut(fleet: Fleet, data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.node.peers.inbound.MAX_DEFERRED_BYTES", 1000)
    link = frame_link(fleet[2].node, NodeId(1))
    link.intercept(data, lambda frame: frame)
    with pytest.raises(FrameError):
        link.receive(b"")


def test_a_kill_at_a_follower_leaks_no_proxy_at_the_leader(fleet: Fleet) -> None:
    blocked, client = Blocked(fleet, 3), fleet[2].connect()
    proxies = fleet[1].node.registry.proxies
    say(fleet, client, "BLPOP k 0.01")
    fleet.pass_time(100)
    assert (client.replies(), len(proxies)) == ([None], 1)

    def kill_while_held() -> list[str]:
        fleet[2].node.receive(client.session, b"SCRIPT KILL\r\n")
        fleet[2].node.shards[0].forwarder.tick()
        return blocked.say(client, "PING")

    assert blocked.run(("EVAL_RO", LOOP, 0), kill_while_held)[1] == ["b'OK'", "b'PONG'"]
    client.hang_up()
    fleet.settle()
    assert not proxies
