"""A client gets the same replies and session state on a follower as on the leader.

Every command is sent alone, in a pipeline and in a transaction, to the leader of one cluster and a follower of another.
For the node-specific and random commands listed below, only success or failure and the session state must match.
"""

from __future__ import annotations

import re
import zlib
from operator import attrgetter
from random import Random
from typing import Any

import hiredis
import pytest

from redraft.commands.command import Command, Kind
from redraft.datatypes.all import TABLE
from redraft.ids import Index, NodeId, Term
from redraft.node.sessions.session import Session
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import Answer, Frame, Request, decode_frame
from redraft.raft.messages import Append
from redraft.shard.entry import pack
from redraft.slots import key_slot
from support.fleet import Fleet, say
from support.processes import ReplyError
from support.table_calls import EVERY, FIXTURES, drawn
from support.world import Client, World

OF_THE_NODE = {
    "asking", "client|id", "client|info", "client|list", "client|kill", "cluster", "command", "config|get",
    "debug|digest", "debug|jmap", "debug|object", "info", "lastsave", "latency|doctor", "memory|doctor",
    "redraft|overview", "redraft|report",
    "memory|stats", "memory|usage", "memory|malloc-stats", "redraft|members", "redraft|shards", "redraft|status",
    "redraft|invite", "redraft|leaders", "redraft|table", "redraft|view", "redraft|cut",
    "role", "slowlog|get", "slowlog|len", "time", "lolwut", "latency|latest", "latency|history", "sentinel|myid",
    "latency|histogram", "bgsave", "bgrewriteaof", "cluster|info", "cluster|myid", "cluster|nodes",
    "cluster|shards", "cluster|slots", "cluster|links", "hello", "object|freq", "object|idletime", "debug|sleep",
}  # fmt: skip
"""Commands with node-specific replies."""
ONLY_OF_THE_NODE = {
    "shutdown", "redraft|join", "redraft|leave", "redraft|peer", "redraft|proof", "redraft|promote", "redraft|remove",
    "redraft|replace", "redraft|transfer", "redraft|digest", "cluster|failover", "client|pause", "save", "debug|reload",
    "debug|loadaof", "wait", "waitaof", "monitor", "quit", "failover",
}  # fmt: skip
"""Commands tested elsewhere, because they stop, pause, reconfigure or wait for nodes."""
BY_CHANCE = {
    "randomkey", "srandmember", "hrandfield", "zrandmember", "spop", "scan", "hscan", "sscan", "zscan", "xautoclaim"
}  # fmt: skip
SESSION_CALLS = {
    "acl|cat": ["ACL CAT"], "acl|getuser": ["ACL GETUSER default"], "auth": ["AUTH x"], "echo": ["ECHO x"],
    "client|caching": ["CLIENT CACHING yes"], "client|kill": ["CLIENT KILL TYPE pubsub"],
    "client|no-evict": ["CLIENT NO-EVICT on"], "client|no-touch": ["CLIENT NO-TOUCH on"],
    "client|on-unknown-outcome": ["CLIENT ON-UNKNOWN-OUTCOME close", "CLIENT ON-UNKNOWN-OUTCOME x"],
    "client|redirect": ["CLIENT REDIRECT proxy", "CLIENT REDIRECT x"],
    "client|reply": ["CLIENT REPLY SKIP", "CLIENT REPLY OFF", "CLIENT REPLY ON"],
    "client|setinfo": ["CLIENT SETINFO lib-name x"], "client|setname": ["CLIENT SETNAME me"],
    "client|tracking": ["CLIENT TRACKING off"], "client|unblock": ["CLIENT UNBLOCK 9999"],
    "cluster|keyslot": ["CLUSTER KEYSLOT k"], "command|docs": ["COMMAND DOCS get"],
    "command|getkeys": ["COMMAND GETKEYS get k"], "command|getkeysandflags": ["COMMAND GETKEYSANDFLAGS get k"],
    "command|info": ["COMMAND INFO get"], "config|get": ["CONFIG GET port"],
    "config|set": ["CONFIG SET slowlog-max-len 7"], "debug|error": ["DEBUG ERROR x"],
    "debug|protocol": ["DEBUG PROTOCOL double"], "debug|sleep": ["DEBUG SLEEP 0"],
    "debug|stringmatch-len": ["DEBUG STRINGMATCH-LEN 10 a*"],
    "hello": ["HELLO 3", "HELLO 3 SETNAME you", "HELLO 2", "HELLO 4", "HELLO 3 AUTH x y", "HELLO"],
    "latency|history": ["LATENCY HISTORY tick"], "ping": ["PING", "PING x", "PING x y"],
    "script|exists": ["SCRIPT EXISTS x"], "select": ["SELECT 3", "SELECT 99", "SELECT x"], "watch": ["WATCH text"],
    "readonly": ["READONLY"], "readwrite": ["READWRITE"], "reset": ["RESET"], "multi": ["MULTI"], "exec": ["EXEC"],
}  # fmt: skip
"""Sample calls for session commands that need meaningful arguments."""


def calls(command: Command) -> list[list[bytes]]:
    """Return sample calls of a command."""
    if command.kind is not Kind.SESSION:
        random = Random(zlib.crc32(command.name.encode()))
        return [[word if len(word.split()) == 1 else b"x" for word in drawn(random, command)]]
    words = command.name.upper().replace("|", " ")
    lines = SESSION_CALLS.get(command.name) or [words + " x" * (abs(command.arity) - len(words.split()))]
    return [line.encode().split() for line in lines]


def shown(reply: Any) -> Any:
    return str(reply) if isinstance(reply, ReplyError) else reply


def seen(session: Session) -> dict[str, Any]:
    """Return the session state visible to CLIENT INFO and later commands."""
    names = (
        "details.name", "details.library_name", "details.library_version", "user", "authenticated", "database",
        "protocol", "flags", "monitor", "reply_mode", "multi_failed", "reads_stale", "forwarding.on_unknown_outcome",
        "fast_path", "close_after_reply", "killed", "closed",
    )  # fmt: skip
    found = {name: attrgetter(name)(session) for name in names}
    found["multi"] = None if session.multi is None else [argv for _, argv in session.multi]
    found["watched"] = bool(session.watch.keys) or session.watch.is_remote
    found["last"] = session.last_command and session.last_command.name
    return found


class Both:
    """The leader of one cluster and a follower of another, with one client each."""

    def __init__(self) -> None:
        self.fleets = [Fleet(), Fleet()]
        for fleet in self.fleets:
            fleet.elect()
            fleet.pass_time(2000)  # otherwise the feature levels would rise during different tests
        self.clients: list[Client] = []

    def connect(self) -> None:
        for client in self.clients:
            client.hang_up()
        self.clients = [fleet[node].connect() for fleet, node in zip(self.fleets, (1, 2), strict=True)]

    def ask(self, commands: list[list[bytes]]) -> list[list[Any]]:
        """Send the same pipeline from both clients and return their replies."""
        lines = [b" ".join(argv).decode("latin-1") for argv in commands]
        answers = []
        for fleet, client in zip(self.fleets, self.clients, strict=True):
            found = [shown(reply) for reply in say(fleet, client, *lines)]
            while len(found) < len(commands) and client.world.jobs:  # as for MEMORY PURGE
                client.world.run_jobs()
                fleet.settle()
                found += map(shown, client.replies())
            if len(found) < len(commands):  # for commands that wait for a timer or a commit notification
                fleet.pass_time(50)
                found += map(shown, client.replies())
            answers.append(found)
        return answers


@pytest.fixture(scope="module")
def both() -> Both:
    return Both()


of_sessions = [
    each
    for declared in TABLE
    for each in (declared, *declared.public_subcommands())
    if each.kind is Kind.SESSION and each.handler is not None
    if not each.name.endswith("|help") and each.name not in ONLY_OF_THE_NODE
]
of_data = [each for each in EVERY if not each.internal and each.name not in OF_THE_NODE | BY_CHANCE]
TOGETHER = 12


def chunks(argvs: list[list[bytes]]) -> list[list[list[bytes]]]:
    """The pipelines and transactions to send before session state is compared."""
    pipeline, transaction, other = [[b"SET", b"text", b"1"]], [[b"WATCH", b"text"], [b"MULTI"]], [[b"MULTI"]]
    for argv in argvs:
        pipeline += [argv, [b"GET", b"text"], argv, [b"INCR", b"number"], [b"PING"], argv]
        transaction += [
            [b"SET", b"text", b"2"], argv, [b"GET", b"text"], [b"SELECT", b"5"], argv, [b"INCR", b"number"],
            [b"CLIENT", b"SETNAME", b"inside"], argv, [b"GET", b"number"],
        ]  # fmt: skip
        other += [argv, [b"SELECT", b"4"], argv]
    end = [[b"CLIENT", b"REPLY", b"ON"], [b"PING"], [b"DBSIZE"], [b"GET", b"text"]]
    return [pipeline, [*transaction, [b"EXEC"], [b"CLIENT", b"GETNAME"]], [*other, [b"EXEC"], [b"DBSIZE"]], end]


def compare(both: Both, command: Command, sent: list[list[bytes]]) -> None:
    here, there = both.ask(sent)
    if command.name in OF_THE_NODE:
        here, there = ([_kind(reply) for reply in replies] for replies in (here, there))
    assert here == there, sent
    states = [seen(client.session) for client in both.clients]
    assert states[0] == states[1], sent


def _kind(reply: Any) -> Any:
    """Reduce a node-specific reply, or an EXEC reply that contains one, to its comparable part."""
    return [type(element) for element in reply][:12] if isinstance(reply, list) else type(reply)


@pytest.mark.slow(quick_cases=11)
@pytest.mark.parametrize("command", of_sessions, ids=lambda command: command.name)
def test_session_commands_behave_the_same_on_follower_and_leader(both: Both, command: Command) -> None:
    for argv in calls(command):
        for sent in ([argv], *chunks([argv])):
            if sent == [argv] or sent[0] == [b"MULTI"]:
                both.connect()
            compare(both, command, sent)


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("first", range(0, len(of_data), TOGETHER))
def test_data_commands_behave_the_same_on_follower_and_leader(both: Both, first: int) -> None:
    commands = of_data[first : first + TOGETHER]
    both.connect()
    both.ask([line.encode().split() for line in ("FLUSHALL", *FIXTURES)])
    called = [calls(command)[0] for command in commands]
    for command, argv in zip(commands, called, strict=True):
        compare(both, command, [argv])
    for sent in chunks(called):
        compare(both, commands[0], sent)


# Forwarded transactions.


def test_an_empty_transaction_reports_whether_its_watched_keys_changed(fleet: Fleet) -> None:
    client, other = fleet[2].connect(), fleet[3].connect()
    assert say(fleet, client, "WATCH k", "MULTI", "EXEC", "PING") == [b"OK", b"OK", [], b"PONG"]
    assert say(fleet, client, "WATCH k", "MULTI", "PING", "EXEC") == [b"OK", b"OK", b"QUEUED", [b"PONG"]]
    say(fleet, client, "WATCH k", "MULTI")
    say(fleet, other, "SET k v")
    assert say(fleet, client, "EXEC", "PING") == [None, b"PONG"]


def test_a_transaction_with_changed_watched_keys_has_no_effect(fleet: Fleet) -> None:
    client, other = fleet[2].connect(), fleet[3].connect()
    say(fleet, client, "WATCH k", "MULTI", "SET k 1", "SELECT 3", "CLIENT SETNAME me", "HELLO 3", "SET k 1")
    say(fleet, other, "SET k 2")
    assert say(fleet, client, "EXEC", "CLIENT GETNAME", "GET k") == [None, None, b"2"]
    assert client.session.protocol == 2
    assert client.raw.count(b"*-1\r\n") == 1, "in the protocol that is still spoken"


def test_a_transaction_acts_on_its_own_session_node_and_selected_databases(fleet: Fleet) -> None:
    fleet[2].connect()
    client = fleet[2].connect()
    lines = (
        "SET k 0", "SELECT 1", "SET k 1", "SELECT 99", "APPEND k x", "SELECT 2", "CLIENT ID", "GET k",
        "CLIENT SETNAME me", "CONFIG SET slowlog-max-len 7", "CLUSTER MYID", "READONLY", "SELECT 0", "GET k",
        "HELLO 3", "HGETALL h",
    )  # fmt: skip
    replies = say(fleet, client, "MULTI", *lines, "EXEC")[-1]
    myid = say(fleet, fleet[2].connect(), "CLUSTER MYID")[0]
    assert list(map(shown, replies[:14])) == [
        b"OK", b"OK", b"OK", "ERR DB index is out of range", 2, b"OK", client.id, None, b"OK", b"OK", myid, b"OK",
        b"OK", b"0",
    ]  # fmt: skip
    assert replies[15] == {}, "in the protocol that is spoken at the end"
    session = client.session
    assert (session.details.name, session.database, session.protocol, session.reads_stale) == (b"me", 0, 3, True)
    assert [world.node.settings.slowlog_max_len for world in fleet.worlds.values()] == [128, 7, 128]
    keyspace = fleet[1].node.shards[0].shard.keyspace
    assert [keyspace.database(number).peek(b"k") for number in range(3)] == [b"0", bytearray(b"1x"), None]


def test_a_client_that_wants_no_replies_gets_none_from_a_transaction(fleet: Fleet) -> None:
    client, monitor = fleet[2].connect(), fleet[2].connect()
    assert say(fleet, monitor, "MONITOR") == [b"OK"]
    say(fleet, client, "MULTI", "INCR n", "CLIENT REPLY OFF", "EXEC", "INCR n")
    assert client.replies() == []
    assert say(fleet, client, "CLIENT REPLY ON", "GET n") == [b"OK", b"2"]
    assert say(fleet, client, "MULTI", "INCR n", "CLIENT REPLY SKIP", "EXEC", "GET n")[3:] == [b"3"]
    assert any(b"REPLY" in line for line in monitor.replies())


@pytest.mark.slow
def test_a_held_transaction_executes_whole_when_its_node_becomes_leader(fleet: Fleet) -> None:
    client = fleet[2].connect()
    fleet.kill(1)
    assert say(fleet, client, "MULTI", "SELECT 1", "INCR n", "CLIENT SETNAME me", "EXEC") == [b"OK", *[b"QUEUED"] * 3]
    fleet[2].node.config.raft.campaign()
    fleet[2].node.shards[0].shard.raft.campaign()
    fleet.pass_time(3000)
    assert client.replies() == [[b"OK", 1, b"OK"]]
    assert say(fleet, client, "GET n", "CLIENT GETNAME") == [b"1", b"me"]


def test_a_response_with_the_wrong_reply_count_closes_the_link(fleet: Fleet) -> None:
    client = fleet[2].connect()
    client.ask("MULTI", "INCR n", "CLIENT SETNAME me", "EXEC")
    fleet[2].tick()
    passed = next(iter(fleet[2].node.shards[0].forwarder.requests.values()))
    with pytest.raises(FrameError):
        fleet[2].node.shards[0].forwarder.on_answer(NodeId(1), Answer(client.id, passed.number, b"*2\r\n:1\r\n:2\r\n"))


def test_session_commands_forwarded_by_an_older_version_do_not_affect_the_leader(fleet: Fleet) -> None:
    """Older versions forward every command of a transaction."""
    node = fleet[1].node

    def ask(request: Request) -> None:
        node.peer_input.receive_frame(NodeId(2), Frame(requests=[request]))

    for number, line in enumerate(("CONFIG SET slowlog-max-len 7", "MONITOR", "CLIENT PAUSE 1000", "DEBUG SLEEP 1")):
        commands = b"".join(pack(tuple(each.encode().split())) for each in ("INCR n", line))
        ask(Request(9, number, 0, 2, commands, transaction=True))
        assert node.registry.clients == {}
        (proxy,) = node.shards[0].proxies.sessions.values()
        assert b"".join(proxy.out).startswith(b"-EXECABORT Transaction discarded because of: '"), line
        fleet.settle()
    commands = b"".join(pack(tuple(each.encode().split())) for each in ("INCR n", "CLIENT REPLY OFF", "SELECT 3"))
    ask(Request(9, 7, 0, 2, commands, transaction=True))
    fleet.settle()
    ask(Request(9, 8, 0, 2, pack((b"GET", b"n"))))
    assert b"".join(proxy.out) == b"$1\r\n1\r\n"
    assert node.settings.slowlog_max_len == 128


# Expiry, disconnects and errors.


def test_many_clients_can_read_expiring_keys_on_a_follower(fleet: Fleet) -> None:
    """A read of a key that has expired by the leader's clock is executed on the leader."""
    clients = [fleet[2].connect() for _ in range(4)]
    for shift_us in (0, 98_400, 99_900, 100_000, 100_100, 150_000):
        assert say(fleet, clients[0], "PSETEX k 100 v", "SET other v") == [b"OK", b"OK"]
        for world in fleet.worlds.values():
            assert world.clock.ns % 1_000_000 == 0
            world.clock.ns += shift_us * 1000
        for client in clients:
            client.ask("GET k", "GET other", "GET k")
        fleet.settle()
        for client in clients:
            first, other, last = client.replies()
            assert other == b"v"
            assert first in (b"v", None)
            assert last in (first, None)
            assert (first is None) == (shift_us >= 100_000)
        for world in fleet.worlds.values():
            world.clock.ns += 1_000_000 - shift_us * 1000 % 1_000_000
        fleet.pass_time(200)


def test_a_half_closed_client_of_a_follower_still_gets_its_reply(fleet: Fleet) -> None:
    for line in ("INCR n", "GET n", "WATCH n"):
        client = fleet[2].connect()
        client.ask(line)
        fleet[2].tick()
        assert client.session.has_pending_replies(), line
        fleet.settle()
        assert not client.session.has_pending_replies()
        assert len(client.replies()) == 1


@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("elements", ["", " a"])
def test_a_blocked_client_that_half_closes_gets_an_available_element_or_nothing(
    fleet: Fleet, node: int, elements: str
) -> None:
    """Its later commands run only if it got an element. Nothing is popped for it afterwards."""
    client, other = fleet[node].connect(), fleet[1].connect()
    if elements:
        say(fleet, other, "RPUSH q" + elements)
    client.ask("BLPOP q 0", "SET behind 1")
    fleet[node].tick()
    fleet[node].node.registry.end_wait(client.session)
    fleet.settle()
    assert client.replies() == ([[b"q", b"a"], b"OK"] if elements else [])
    assert not client.session.has_pending_replies()
    assert client.session.killed == (not elements)
    assert say(fleet, other, "RPUSH q b", "EXISTS behind") == [1, bool(elements)]


@pytest.mark.parametrize("node", [1, 2])
def test_half_close_also_ends_a_block_if_the_leader_is_lost_first(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    say(fleet, client, "BLPOP q 0", "SET behind 1")
    fleet[node].node.registry.end_wait(client.session)
    fleet.cut(1)
    fleet.pass_time(3000)
    fleet.heal()
    fleet.pass_time(1000)
    assert client.replies() == []
    assert client.closed
    assert say(fleet, fleet[3].connect(), "EXISTS behind") == [0]


@pytest.mark.parametrize("node", [1, 2])
def test_a_client_killed_while_blocked_gets_no_reply(fleet: Fleet, node: int) -> None:
    client, other = fleet[node].connect(), fleet[node].connect()
    say(fleet, client, "BLPOP q 0")
    assert say(fleet, other, f"CLIENT KILL ID {client.session.id}") == [1]
    fleet.settle()
    assert client.replies() == []
    assert client.session.killed
    assert say(fleet, other, "RPUSH q a") == [1]


@pytest.mark.parametrize("node", [1, 2])
def test_half_close_ends_a_durability_wait(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    say(fleet, client, "WAIT 9 0")
    fleet[node].node.registry.end_wait(client.session)
    fleet.settle()
    assert len(client.replies()) == 1
    assert not client.session.has_pending_replies()


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("line", ["XREAD BLOCK 0 STREAMS s 0", "WAIT 0 0", "BLPOP q 0", "DEBUG SLEEP 0", "GET a"])
def test_a_protocol_error_follows_all_earlier_replies(fleet: Fleet, node: int, line: str) -> None:
    client = fleet[node].connect()
    say(fleet, client, "XADD s 1-1 f v", "RPUSH q x y")
    packed = b"".join(
        hiredis.pack_command(tuple(word.encode() for word in each.split()))
        for each in (line, line, "SET a 1", "PING", line, "INCR a")
    )
    say(fleet, client, "RPUSH q z")
    client.send(packed + b"*1\r\n:5\r\n")
    fleet.settle()
    fleet.pass_time(100)
    replies = client.replies()
    assert replies[-2] == 2
    assert str(replies[-1]) == "ERR Protocol error: expected '$', got ':'"
    assert client.closed


def test_input_after_an_immediate_read_is_processed_in_order(world: World) -> None:
    """The input exceeds one parse step, and later bytes must not overtake earlier ones."""
    client = world.connect()
    client("XADD s 1-1 f v")
    values = [f"{n}" * 200 for n in range(200, 500)]
    lines = [line for value in values for line in ("XREAD BLOCK 0 STREAMS s 0", f"SET k {value}", "GET k")]
    replies = client.pipeline(*lines)
    assert replies[2::3] == [value.encode() for value in values]


@pytest.mark.slow
def test_a_node_counts_the_errors_of_its_own_clients(fleet: Fleet) -> None:
    client = fleet[2].connect()
    say(fleet, client, "SET a x", "INCR a", "GET a", "LPUSH a 1", "MULTI", "PING", "SET b -1", "INCR a", "EXEC")
    [reported] = say(fleet, client, "INFO everything")
    assert re.findall(rb"errorstat_(\w+):count=(\d)", reported) == [(b"ERR", b"2"), (b"WRONGTYPE", b"1")]
    assert sorted(re.findall(rb"cmdstat_(set|incr|lpush):calls=(\d).*failed_calls=(\d)", reported)) == [
        (b"incr", b"2", b"2"),
        (b"lpush", b"1", b"1"),
        (b"set", b"2", b"0"),
    ]


def test_a_node_counts_the_calls_of_its_own_clients(fleet: Fleet) -> None:
    client = fleet[2].connect()
    say(fleet, client, "SET a 1", "INCR n", "MULTI", "INCR n", "EXEC")
    fleet.pass_time(200)
    counted = {
        node: sorted(
            re.findall(rb"cmdstat_(set|incr):calls=(\d)", say(fleet, fleet[node].connect(), "INFO commandstats")[0])
        )
        for node in (1, 2, 3)
    }
    assert counted == {1: [(b"incr", b"2"), (b"set", b"1")], 2: [(b"incr", b"2"), (b"set", b"1")], 3: []}


@pytest.mark.slow
@pytest.mark.parametrize("before", [40, 130])
def test_a_leader_does_not_close_a_proxy_session_with_large_pending_replies(fleet: Fleet, before: int) -> None:
    """The follower would get fewer replies than it sent commands."""
    fleet[1].connect().send(
        hiredis.pack_command((b"CONFIG", b"SET", b"client-output-buffer-limit", b"normal 1000000 0 0"))
    )
    client = fleet[2].connect()
    say(fleet, client, "SET big " + "x" * 50_000)
    replies = say(fleet, client, *["GET big"] * before, "INCR big", *["GET big"] * 200)
    assert len(replies) == before + 201
    assert isinstance(replies[before], ReplyError)


def test_a_request_is_retried_if_the_leader_had_no_return_link(fleet: Fleet) -> None:
    leader, follower = fleet[1].node, fleet[2].node
    leader.on_link_lost(NodeId(2))
    follower.on_link_lost(NodeId(1), is_inbound=True)
    client = fleet[2].connect()
    assert say(fleet, client, "INCR n") == []
    leader.on_link_opened(NodeId(2))
    fleet.settle()
    fleet.pass_time(300)
    assert client.replies() == [1]


def test_a_watch_is_released_even_if_leadership_is_lost_in_the_tick_of_its_reply(fleet: Fleet) -> None:
    """Otherwise a later transaction without WATCH would abort once that node leads again."""
    client, leader = fleet[3].connect(), fleet[1].node
    client.ask("WATCH key", "SET other 1")  # the old leader may still report the outcome of a write
    fleet.tick_all()
    for sender, to, data in fleet.frames:
        if to == leader.id:
            leader.peer_input.receive_frame(sender, decode_frame(data))
    fleet.frames.clear()
    for node in (1, 3):  # the client's node learns of the new leader before the response arrives
        raft = fleet[node].node.shards[0].shard.raft
        heard = Append(NodeId(2), NodeId(node), Term(raft.term + 1), raft.last_index, raft.term, [], Index(0), 1)
        raft.step(heard)
    fleet.pass_time(5000)
    if fleet.leader() != 1:
        fleet[fleet.leader()].node.shards[0].shard.raft.transfer_leader(NodeId(1))
        fleet.pass_time(500)
    assert fleet.leader() == 1
    assert client.replies()[0] == b"OK"
    say(fleet, client, "MULTI", "SET key 1", "EXEC")
    assert say(fleet, client, "MULTI", "SET key 2", "EXEC") == [b"OK", b"QUEUED", [b"OK"]]


def test_a_transaction_is_not_aborted_by_the_watches_of_an_earlier_one(fleet: Fleet) -> None:
    """The earlier transaction was rejected because its slot was migrating."""
    client, other = fleet[2].connect(), fleet[1].connect()
    say(fleet, client, "WATCH k", "MULTI", "SET k 1")
    fleet[1].node.shards[0].shard.closed = frozenset({key_slot(b"k")})
    assert say(fleet, client, "EXEC") == [None]
    fleet[1].node.shards[0].shard.closed = frozenset()
    say(fleet, other, "SET k 2")
    assert say(fleet, client, "MULTI", "SET a 1", "EXEC") == [b"OK", b"QUEUED", [b"OK"]]


def test_a_watch_is_released_on_a_leader_that_was_briefly_unreachable(fleet: Fleet) -> None:
    """A leaked watch would abort the next transaction, even one without WATCH."""
    client = fleet[2].connect()
    client.ask("WATCH k", "SET k 1")
    fleet.tick_all()
    fleet[2].node.shards[0].forwarder.on_leader_lost(fleet[1].id)
    fleet.settle()
    assert client.replies() == [b"OK", b"OK"]
    assert say(fleet, client, "MULTI", "INCR n", "EXEC")[-1] is None
    assert say(fleet, client, "MULTI", "INCR n", "EXEC")[-1] == [1]


def test_a_watch_is_released_when_the_leader_rejects_exec_over_quota(fleet: Fleet) -> None:
    client, other = fleet[2].connect(), fleet[1].connect()
    say(fleet, other, "SET k 1", "CONFIG SET maxmemory 1")
    assert str(say(fleet, client, "WATCH k", "MULTI", "INCR n", "EXEC")[-1]).startswith("EXECABORT")
    say(fleet, other, "CONFIG SET maxmemory 0", "SET k 2")
    assert say(fleet, client, "MULTI", "INCR n", "EXEC")[-1] == [1]
