"""Commands that race with the log entry that seals slots (`keyspace.ownership`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from unittest import mock

import pytest

from redraft.cluster.slot_moves import EndMove, MoveSlots
from redraft.ids import GroupId, NodeId
from redraft.keyspace import library
from redraft.levels import NEWEST
from redraft.node.forwarding import forwarder
from redraft.node.shard_context import ShardContext
from redraft.node.transport.outbox import Answer, Frame, Request
from redraft.shard.entry import pack
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.processes import ReplyError
from support.shards import OneShardWorld, PartiallyReplicatedWorld, finish_moves, fleet_of_four, know_each_other
from support.world import Client

KEY, OTHER = [key for key in (f"key-{number}" for number in range(24)) if key_slot(key.encode()) < 4096][:2]
"""Keys of the first of four shards."""
SLOT = key_slot(KEY.encode())
SLOTS = b"%d-%d" % (SLOT, SLOT)
MOVE = MoveSlots(((SLOT, SLOT),), GroupId(2))


@pytest.fixture
def apart() -> Fleet:
    """Four nodes; the first shard is on the first two, the second on the others. Nodes 1 and 3 lead them."""
    fleet = Fleet(4, world=PartiallyReplicatedWorld, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[1].node.config.raft.campaign()
    for place, node in enumerate((1, 3, 2, 4)):
        fleet[node].node.shards[place].shard.raft.campaign()
        fleet[node].node.shards[place].activate()
    know_each_other(fleet)
    return fleet


def put(shard_ctx: ShardContext, *words: bytes) -> None:
    """Put an internal command into the batch of a shard's leader."""
    argv = [b"REDRAFT", *words]
    shard_ctx.shard.add_write(None, shard_ctx._node.table.lookup_logged(argv), argv, 0)
    shard_ctx.activate()


@contextmanager
def applying_nothing(shard_ctx: ShardContext) -> Iterator[None]:
    log = shard_ctx.shard.raft._log
    with (
        mock.patch.object(log, "take_committed", return_value=[]),
        mock.patch.object(log, "has_output", log.has_unstable),
    ):
        yield
    shard_ctx.shard.raft.on_input()


def answer_of_a_late_heir(*commands: tuple[bytes, ...]) -> Answer:
    """Return a new leader's response to a stale-epoch request accepted before it applied a seal."""
    fleet = fleet_of_four()
    transferee = fleet[3].node
    with applying_nothing(transferee.shards[0]):
        fleet[1].node.network.proposals.propose(MOVE, lambda _: None)
        fleet.pass_time(10 * RAFT_TICK_MS)
        fleet[1].node.shards[0].leadership.transfer_leadership(fleet[1].node.shards[0].shard.raft, transferee.id)
        fleet.settle()
        by_old_map = Request(99, 1, 0, 2, b"".join(map(pack, commands)), epoch=1)
        transferee.peer_input.receive_frame(NodeId(2), Frame(requests=[by_old_map]))
        assert transferee.shards[0].forwarder.held or transferee.shards[0].reads.queued
    with mock.patch.object(transferee.peers, "send_answer") as send_answer:
        fleet.pass_time(2 * RAFT_TICK_MS)
    transferee.check()
    answer: Answer
    (answer,) = (call.args[1] for call in send_answer.call_args_list if call.args[1].session == 99)
    return answer


@pytest.mark.parametrize("name", [b"DBSIZE", b"FLUSHALL"])
def test_a_new_leader_rejects_an_all_slots_sub_request_accepted_before_a_seal(name: bytes) -> None:
    """The destination may have run its sub-request before it owned the slot, and the sender is unaware of the
    migration."""
    assert answer_of_a_late_heir((name,)).refused


@pytest.mark.slow
def test_an_all_slots_command_fails_if_earlier_commands_of_its_request_have_run() -> None:
    answer = answer_of_a_late_heir((b"INCR", OTHER.encode()), (b"FLUSHALL",), (b"INCR", OTHER.encode()))
    first, error, last = answer.data.splitlines()
    assert (first, error.split()[0], last.split()[0]) == (b":1", b"-CLUSTERDOWN", b"-CLUSTERDOWN")


def test_a_transaction_flushes_both_halves_of_a_shard_that_was_split_before_its_exec() -> None:
    fleet = Fleet(world=OneShardWorld)
    fleet.elect()
    know_each_other(fleet)
    client = fleet[1].connect()
    assert say(fleet, client, f"SET {KEY} v", "MULTI", "FLUSHALL") == [b"OK", b"OK", b"QUEUED"]
    say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1")
    finish_moves(fleet)
    assert say(fleet, fleet[1].connect(), "MSET a 1 b 2") == [b"OK"]  # one in each half
    assert say(fleet, client, "EXEC", "DBSIZE") == [[b"OK"], 0]


def test_a_watch_survives_when_a_reverted_seal_unblocks_its_proxy_session(apart: Fleet) -> None:
    """The client's node has no replica of the shard, so its map of slots never changes."""
    client, leader = apart[3].connect(), apart[1].node
    assert say(apart, client, f"WATCH {OTHER}") + say(apart, client, f"BLPOP {KEY} 0") == [b"OK"]
    put(leader.shards[0], b"SEAL", b"1", SLOTS, b"0-4095")
    apart.settle()
    put(leader.shards[0], b"UNSEAL", b"1")
    apart.pass_time(2 * RAFT_TICK_MS)
    assert say(apart, apart[1].connect(), f"SET {OTHER} changed", f"RPUSH {KEY} element") == [b"OK", 1]
    assert client.replies() == [[KEY.encode(), b"element"]]
    assert say(apart, client, "MULTI", f"SET {OTHER} mine", "EXEC") == [b"OK", b"QUEUED", None]


def test_a_source_that_repeats_a_lost_seal_logs_no_write_after_it(apart: Fleet) -> None:
    source, destination = apart[1].node, apart[3].node.shards[1]
    put(destination, b"RECEIVE", b"1", b"1", SLOTS, b"4096-8191")
    put(destination, b"OWN", b"1", b"1", b"0", b"0", library.encode(library.EMPTY))
    source.network.proposals.propose(MOVE, lambda _: None)
    apart.settle()
    client = apart[1].connect()
    with applying_nothing(source.shards[0]):
        last_index = source.shards[0].shard.raft._log.last_index
        apart.pass_time(2 * RAFT_TICK_MS)
        assert source.shards[0].shard.raft._log.last_index > last_index
        assert say(apart, client, f"SET {KEY} v") == []
    finish_moves(apart)
    assert client.replies() + say(apart, client, f"GET {KEY}") == [b"OK", b"v"]


def test_slots_stay_frozen_until_the_seal_of_an_ended_migration_is_reverted() -> None:
    """The old leader cancelled the migration while the new one sealed. The write after the seal is kept."""
    fleet = fleet_of_four()
    source, client = fleet[1].node, fleet[1].connect()
    source.network.proposals.propose(MOVE, lambda _: None)
    fleet.settle()
    source.network.proposals.propose(EndMove(1, is_done=False), lambda _: None)
    fleet.settle()
    put(source.shards[0], b"SEAL", b"1", SLOTS, b"0-4095")
    assert say(fleet, client, f"SET {KEY} v") == [b"OK"]
    assert source.shards[0].shard.keyspace.hidden() == {SLOT}
    client.ask("DBSIZE", f"GET {KEY}")
    fleet.settle()
    fleet.pass_time(10 * RAFT_TICK_MS)
    assert client.replies() == [1, b"v"]


def move_during_a_pause(fleet: Fleet, *asked: tuple[Client, str], moves: Sequence[MoveSlots] = (MOVE,)) -> None:
    """Send comma-separated pipelines, whose proxy sessions wait on node 1 while slots migrate."""
    fleet[1].node.clients.pause.begin(60_000, writes_only=False)
    for client, pipeline in asked:
        assert say(fleet, client, *pipeline.split(",")) == []
    for move in moves:
        fleet[1].node.network.proposals.propose(move, lambda _: None)
        finish_moves(fleet)
    fleet[1].node.clients.pause.end()
    fleet.pass_time(2 * RAFT_TICK_MS)


def test_proxied_commands_follow_their_keys_even_after_a_watch() -> None:
    fleet = fleet_of_four()
    client = fleet[3].connect()
    move_during_a_pause(fleet, (client, f"WATCH {OTHER},INCR {KEY},INCR {OTHER},INCR {KEY}"))
    assert client.replies() + say(fleet, client, f"GET {KEY}") == [b"OK", 1, 1, 2, b"2"]


def test_a_paused_proxied_watch_follows_its_key() -> None:
    fleet = fleet_of_four()
    client = fleet[3].connect()
    move_during_a_pause(fleet, (client, f"WATCH {KEY},INCR {OTHER}"))
    assert client.replies() + say(fleet, client, f"GET {OTHER}") == [b"OK", 1, b"1"]
    assert say(fleet, client, "MULTI", f"INCR {KEY}", "EXEC") == [b"OK", b"QUEUED", [1]]


@pytest.mark.parametrize(
    ("pipeline", "outcome", "value"),
    [
        (f"MULTI,INCR {KEY},EXEC", "[1]", b"1"),
        (f"MULTI,INCR {KEY},INCR {OTHER},EXEC", "[1, 1]", b"1"),
    ],
)
def test_a_paused_proxied_transaction_follows_its_keys(pipeline: str, outcome: str, value: bytes | None) -> None:
    fleet = fleet_of_four()
    client = fleet[3].connect()
    *queued, last = pipeline.split(",")
    say(fleet, client, *queued)
    move_during_a_pause(fleet, (client, last))
    assert str(*client.replies()).startswith(outcome)
    assert say(fleet, client, f"GET {KEY}") == [value]


def test_a_paused_proxied_transaction_follows_its_watched_key() -> None:
    fleet = fleet_of_four()
    client = fleet[3].connect()
    say(fleet, client, f"WATCH {KEY}", "MULTI", f"INCR {KEY}")
    move_during_a_pause(fleet, (client, "EXEC"))
    assert client.replies() + say(fleet, client, f"GET {KEY}") == [[1], b"1"]


@pytest.mark.slow
def test_proxy_sessions_of_two_shards_get_replies_when_their_keys_move_to_a_third() -> None:
    fleet = fleet_of_four()
    last = fleet[2].node.shards[3]
    last.leadership.transfer_leadership(last.shard.raft, NodeId(1))
    last.activate()
    fleet.pass_time(2 * RAFT_TICK_MS)
    far = next(key for key in map(str, range(24)) if key_slot(key.encode()) >= 3 * 4096)
    far_move = MoveSlots(((key_slot(far.encode()),) * 2,), MOVE.to)
    one, other = fleet[3].connect(), fleet[3].connect()
    move_during_a_pause(fleet, (one, f"INCR {KEY}"), (other, f"INCRBY {far} 7"), moves=(MOVE, far_move))
    assert (one.replies(), other.replies()) == ([1], [7])


@pytest.mark.parametrize("node", [1, 3])
def test_a_blocking_move_keeps_waiting_when_its_destination_slot_is_sealed(node: int) -> None:
    fleet = fleet_of_four()
    waiting, client = fleet[node].connect(), fleet[1].connect()
    assert say(fleet, waiting, f"BLMOVE {OTHER} {KEY} LEFT LEFT 0") == []
    fleet[1].node.network.proposals.propose(MOVE, lambda _: None)
    finish_moves(fleet)
    assert say(fleet, client, f"RPUSH {OTHER} element") == [1]
    assert waiting.replies() == [b"element"]
    assert say(fleet, client, f"LLEN {OTHER}", f"LLEN {KEY}") == [0, 1]


def test_a_client_can_watch_a_migrated_key_before_source_cleanup() -> None:
    fleet = fleet_of_four()
    client = fleet[3].connect()
    assert say(fleet, client, f"WATCH {OTHER}") == [b"OK"]
    with mock.patch.object(fleet[1].node.migration.manager, "_clear"):
        fleet[1].node.network.proposals.propose(MOVE, lambda _: None)
        finish_moves(fleet)
        assert say(fleet, client, f"WATCH {KEY}", "MULTI", f"SET {KEY} v", "EXEC")[-1] == [b"OK"]


def test_a_pop_delayed_by_a_migration_loses_no_element_in_a_source_failover() -> None:
    """The client's node finds the outcome in the source's log, so the pop must not block on another shard."""
    fleet = fleet_of_four()
    source, waiting, pushing = fleet[1].node, fleet[3].connect(), fleet[2].connect()
    move_during_a_pause(fleet, (waiting, f"BLPOP {KEY} 0"))
    source.shards[0].leadership.transfer_leadership(source.shards[0].shard.raft, NodeId(3))
    source.shards[0].activate()
    assert say(fleet, pushing, f"RPUSH {KEY} element") == [1]
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert say(fleet, pushing, f"LLEN {KEY}") == [0]
    assert waiting.replies() == [[KEY.encode(), b"element"]]


def test_a_lost_write_disconnects_a_client_whose_next_command_waits_for_a_slot() -> None:
    """The write times out at the start of a tick, and Raft ticks before the connection closes."""
    fleet = fleet_of_four()
    node, client = fleet[1].node, fleet[1].connect()
    node.settings.on_unknown_outcome = "close"
    node.shards[0].shard.closed |= {SLOT}
    node.routing.refresh()
    fleet.cut(1)
    assert say(fleet, client, f"SET {OTHER} v") == []
    while node.shards[0].shard.raft.leader is not None:
        fleet.pass_time(RAFT_TICK_MS)
    assert say(fleet, client, f"GET {KEY}") == []
    fleet[1].clock.ns += 60_000_000_000
    node.begin_tick()
    node.raft_tick()
    fleet[1].tick()
    assert (client.closed, client.replies()) == (True, [])


@pytest.mark.parametrize("node", [2, 4])
def test_a_blocked_read_misses_no_entry_when_its_stream_migrates(apart: Fleet, node: int) -> None:
    """Node 4 has no replica of the source. The entry comes before the source's leader can begin the wait again."""
    waiting, adding = apart[node].connect(), apart[3].connect()
    say(apart, adding, f"XADD {KEY} 1-1 old v")
    assert say(apart, waiting, f"XREAD BLOCK 0 STREAMS {KEY} $") == []
    apart[1].node.clients.pause.begin(60_000, writes_only=False)
    apart[1].node.network.proposals.propose(MOVE, lambda _: None)
    finish_moves(apart)
    assert say(apart, adding, f"XADD {KEY} 2-1 new v") == [b"2-1"]
    apart[1].node.clients.pause.end()
    apart.pass_time(2 * RAFT_TICK_MS)
    assert waiting.replies() == [[[KEY.encode(), [[b"2-1", [b"new", b"v"]]]]]]


@pytest.mark.slow
@pytest.mark.parametrize("pipeline", [f"SET {KEY} new", f"SET {KEY} new,GET {OTHER}"], ids=["bundle", "request"])
@pytest.mark.parametrize("knows_of_move", [False, True])
def test_a_readonly_client_sees_its_write_that_has_followed_its_key(
    pipeline: str, knows_of_move: bool, monkeypatch
) -> None:
    """Its node has not applied the write, and perhaps not even the seal. Only an unrecorded write follows its key."""
    monkeypatch.setattr(forwarder, "EXACTLY_ONCE", NEWEST + 1)
    fleet = fleet_of_four()
    node, client = fleet[3].node, fleet[3].connect()
    say(fleet, client, "READONLY", f"SET {KEY} old")
    fleet[1].node.clients.pause.begin(60_000, writes_only=False)
    client.ask(*pipeline.split(","))
    fleet.settle()
    with ExitStack() as lag:
        if not knows_of_move:
            lag.enter_context(applying_nothing(node.shards[0]))
            lag.enter_context(applying_nothing(node.shards[1]))
            lag.enter_context(deaf(node.config.raft))
        fleet[1].node.network.proposals.propose(MOVE, lambda _: None)
        finish_moves(fleet)
        if knows_of_move:
            lag.enter_context(applying_nothing(node.shards[1]))
        fleet[1].node.clients.pause.end()
        fleet.settle()
        assert client.replies()[0] == b"OK"
        client.ask(f"GET {KEY}")
        fleet.settle()
    fleet.pass_time(10 * RAFT_TICK_MS)
    assert client.replies() == [b"new"]


@pytest.mark.slow
def test_sort_through_a_node_unaware_of_a_split_does_not_miss_migrated_keys() -> None:
    fleet = Fleet(world=OneShardWorld)
    fleet.elect()
    know_each_other(fleet)
    client, sorting = fleet[1].connect(), fleet[3].connect()
    far = next(key for key in map(str, range(24)) if key_slot(key.encode()) >= 8192)
    say(fleet, client, f"RPUSH {KEY} {far}", f"SET {far} value")
    with deaf(fleet[3].node.config.raft), applying_nothing(fleet[3].node.shards[0]):
        say(fleet, client, "REDRAFT SPLIT 1")
        finish_moves(fleet)
        assert say(fleet, sorting, f"SORT {KEY} GET * STORE {OTHER}") == []
    fleet.pass_time(10 * RAFT_TICK_MS)
    assert say(fleet, sorting, f"LRANGE {OTHER} 0 -1") == [1, [b"value"]]


UNBLOCKED = ReplyError("UNBLOCKED client unblocked via CLIENT UNBLOCK")


def seal(fleet: Fleet) -> None:
    """Freeze the slot on the first shard's leader and batch the seal, without continuing the migration."""
    source = fleet[1].node
    source.shards[0].shard.closed |= {SLOT}
    source.routing.refresh()
    put(source.shards[0], b"SEAL", b"1", SLOTS, b"0-4095")


def unseal(fleet: Fleet) -> None:
    source = fleet[1].node
    put(source.shards[0], b"UNSEAL", b"1")
    source.shards[0].shard.closed -= {SLOT}
    source.routing.refresh()
    fleet.pass_time(2 * RAFT_TICK_MS)


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("node", [1, 3])
@pytest.mark.parametrize("line", [f"BLPOP {KEY} 0", f"XREAD BLOCK 0 STREAMS {KEY} $"])
@pytest.mark.parametrize(("reason", "reply"), [("TIMEOUT", None), ("ERROR", UNBLOCKED)])
def test_a_client_can_be_unblocked_while_its_slot_is_frozen(node: int, line: str, reason: str, reply: object) -> None:
    fleet = fleet_of_four()
    waiting, other = fleet[node].connect(), fleet[node].connect()
    assert say(fleet, waiting, line, "PING") == []
    seal(fleet)
    fleet.settle()
    assert say(fleet, other, f"CLIENT UNBLOCK {waiting.id} {reason}") == [1]
    assert waiting.replies() == [reply, b"PONG"]
    unseal(fleet)
    assert say(fleet, other, f"RPUSH {KEY} element", f"LLEN {KEY}") == [1, 1]
    assert waiting.replies() == []


def test_a_client_can_be_unblocked_while_the_seal_of_its_slot_is_pending() -> None:
    """An entry after the seal would find no waiter to unblock."""
    fleet = fleet_of_four()
    waiting, other = fleet[1].connect(), fleet[1].connect()
    assert say(fleet, waiting, f"BLPOP {KEY} 0") == []
    seal(fleet)
    assert say(fleet, other, f"CLIENT UNBLOCK {waiting.id}") == [1]
    assert waiting.replies() == [None]


def test_xread_from_a_node_without_the_shard_can_be_unblocked_on_a_frozen_slot(apart: Fleet) -> None:
    waiting, other = apart[4].connect(), apart[4].connect()
    assert say(apart, waiting, f"XREAD BLOCK 0 STREAMS {KEY} $") == []
    seal(apart)
    apart.settle()
    assert say(apart, other, f"CLIENT UNBLOCK {waiting.id}") == [1]
    assert waiting.replies() == [None]


@pytest.mark.parametrize("lines", [[f"GET {KEY}"], ["MULTI", f"BLPOP {KEY} 0"]])
def test_unblock_ignores_a_client_that_only_waits_for_a_slot(lines: list[str]) -> None:
    fleet = fleet_of_four()
    waiting, other = fleet[1].connect(), fleet[1].connect()
    seal(fleet)
    assert len(say(fleet, waiting, *lines)) == len(lines) - 1
    assert say(fleet, other, f"CLIENT UNBLOCK {waiting.id}") == [0]
    assert waiting.replies() == []
