"""The replicated clock advances in real time despite wall clock jumps, and slews towards the majority's clocks."""

from __future__ import annotations

import logging

import pytest

from redraft.ids import NodeId
from redraft.node.loop.disk_quota import DiskQuota
from redraft.node.peers.inbound import IncomingLink
from redraft.node.transport.messages import ClockReport
from redraft.node.transport.outbox import Frame, decode_frame
from redraft.shard import entry
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.world import START_MS, Client, World

HOUR_MS = 3_600_000
MS = 1_000_000


def one(fleet: Fleet, client: Client, line: str) -> object:
    [reply] = say(fleet, client, line)
    return reply


def wall(fleet: Fleet, node: int, off_ms: int) -> None:
    """Offset a node's wall clock from the true time."""
    fleet[node].clock.wall_ms = START_MS + off_ms


def true_ms(fleet: Fleet) -> int:
    return START_MS + fleet[1].clock.ns // MS


def state_ms(fleet: Fleet, node: int) -> int:
    return fleet[node].node.shards[0].clocks.now_ms()


def last_stamp_ms(fleet: Fleet, node: int) -> int:
    """The time of the last entry with commands in a node's log."""
    log = fleet[node].log
    entries = log.entries(log.first_index(), log.last_index() + 1, 1 << 30)
    return entry.header(next(each.data for each in reversed(entries) if each.data)).time_ms


@pytest.fixture
def settled(fleet: Fleet) -> Fleet:
    """Three nodes that have exchanged clock readings; node 1 leads."""
    fleet.pass_time(20 * RAFT_TICK_MS)
    return fleet


# One clock.


@pytest.mark.parametrize("off_ms", [HOUR_MS, -HOUR_MS])
def test_a_jump_of_the_leaders_wall_clock_changes_no_time_to_live(settled: Fleet, off_ms: int) -> None:
    client = settled[1].connect()
    say(settled, client, "SET old v EX 600")
    wall(settled, 1, off_ms)
    say(settled, client, "SET during v PX 3000")
    settled.pass_time(500)
    wall(settled, 1, 0)
    assert one(settled, client, "PTTL old") == 599_500
    assert say(settled, client, "SET after v PX 1000", f"SET at v PXAT {true_ms(settled) + 1000}") == [b"OK"] * 2
    settled.pass_time(950)
    assert say(settled, client, "PTTL after", "PTTL at", "PTTL during") == [50, 50, 1550]
    settled.pass_time(50)
    assert say(settled, client, "GET after", "GET at") == [None, None]
    settled.pass_time(1550)
    assert say(settled, client, "GET during", "PTTL old") == [None, 597_000 - 50]


@pytest.mark.parametrize("off_ms", [HOUR_MS, -HOUR_MS])
def test_a_new_leader_continues_the_replicated_clock_regardless_of_its_own(settled: Fleet, off_ms: int) -> None:
    wall(settled, 2, off_ms)
    settled.cut(3)
    client = settled[1].connect()
    say(settled, client, "SET k v PX 5000")
    settled.heal()
    settled.pass_time(100)
    settled.cut(1)
    settled[2].node.shards[0].shard.raft._promise.ticks = settled[3].node.shards[0].shard.raft._promise.ticks = 0
    settled[2].node.shards[0].shard.raft.campaign()
    settled.settle()
    assert settled[2].node.shards[0].shard.raft.leader is not None
    again = settled[2].connect()
    assert one(settled, again, "PTTL k") == 4900, "no leap"
    settled.pass_time(200)
    assert one(settled, again, "PTTL k") == 4700, "no stall"
    assert one(settled, again, "SET n v") == b"OK"
    assert last_stamp_ms(settled, 2) == true_ms(settled)


@pytest.mark.slow
def test_the_clock_estimate_survives_a_minute_of_leader_silence(settled: Fleet) -> None:
    say(settled, settled[1].connect(), "SET k v EX 100")
    settled.kill(1)
    settled.cut(2)
    wall(settled, 3, HOUR_MS)
    settled.pass_time(60_000)
    settled.heal()
    settled.pass_time(4000)
    client = settled[settled.leader()].connect()
    assert one(settled, client, "PTTL k") == 36_000


def test_all_time_related_commands_use_the_replicated_clock(settled: Fleet) -> None:
    client = settled[1].connect()
    wall(settled, 1, HOUR_MS)
    now_ms = true_ms(settled)
    replies = say(
        settled, client,
        "TIME", f"SET a v PXAT {now_ms + 1000}", "GET a", "PEXPIRETIME a", "SET b v", f"PEXPIREAT b {now_ms + 1000}",
        "GET b", "SET c v PX 1000", "PEXPIRETIME c", "XADD s * f v", "DUMP a",
    )  # fmt: skip
    assert replies[0] == [b"%d" % (now_ms // 1000), b"%d" % (now_ms % 1000 * 1000)]
    assert replies[1:5] == [b"OK", b"v", now_ms + 1000, b"OK"]
    assert replies[5:10] == [1, b"v", b"OK", now_ms + 1000, b"%d-0" % now_ms]
    client.send(b"*6\r\n$7\r\nRESTORE\r\n$1\r\nd\r\n$13\r\n%d\r\n$%d\r\n%b\r\n$6\r\nABSTTL\r\n$7\r\nREPLACE\r\n" % (
        now_ms + 1000, len(replies[10]), replies[10],  # type: ignore[arg-type]
    ))  # fmt: skip
    settled.settle()
    assert client.replies() == [b"OK"]
    assert say(settled, client, "GET d", "PTTL d") == [b"v", 1000]
    say(settled, client, "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >")
    settled.pass_time(100)
    wall(settled, 1, -HOUR_MS)
    [[[_, _, idle_ms, _]]] = say(settled, client, "XPENDING s g - + 1")  # type: ignore[misc]
    assert idle_ms == 100


@pytest.mark.parametrize("node", [1, 2, 3])
def test_watches_and_stale_reads_use_the_replicated_clock_on_every_node(settled: Fleet, node: int) -> None:
    client = settled[node].connect()
    assert say(settled, client, "SET k v PX 5000", "WATCH k") == [b"OK", b"OK"]
    settled.pass_time(100)
    wall(settled, node, HOUR_MS)
    settled.pass_time(100)
    assert say(settled, client, "MULTI", "GET k", "EXEC") == [b"OK", b"QUEUED", [b"v"]]
    assert say(settled, client, "READONLY", "GET k", "DEBUG OBJECT k")[:2] == [b"OK", b"v"]
    [[seconds, _]] = say(settled, client, "TIME")  # type: ignore[misc]
    assert abs(int(seconds) - true_ms(settled) // 1000) <= 1


# A majority's clocks.


@pytest.mark.slow
def test_the_clock_slews_towards_the_majority_by_one_part_in_a_thousand(settled: Fleet) -> None:
    client = settled[1].connect()
    say(settled, client, "SET k v EX 100")
    for node in (2, 3):
        wall(settled, node, 10_000)
    settled.pass_time(10_000)
    leader = settled[settled.leader()]
    assert 6 <= state_ms(settled, settled.leader()) - true_ms(settled) <= 10
    for node in (1, 2, 3):
        wall(settled, node, -10_000)
    settled.pass_time(20_000)
    assert -14 <= leader.node.shards[0].clocks.now_ms() - true_ms(settled) <= -8


def test_slewing_backwards_keeps_the_clock_monotonic(settled: Fleet) -> None:
    client = settled[1].connect()
    for node in (1, 2, 3):
        wall(settled, node, -HOUR_MS)
    last = [0, 0]
    for _ in range(300):
        settled[1].clock.ns += 100_000
        settled[1].node.raft_tick()
        [now] = say(settled, client, "TIME")
        found = [int(word) for word in now]  # type: ignore[attr-defined]
        assert found >= last
        last = found


@pytest.mark.slow
def test_an_even_split_of_four_clocks_causes_no_slewing() -> None:
    fleet = Fleet(4)
    fleet.elect()
    for node in (3, 4):
        wall(fleet, node, 60_000)
    fleet.pass_time(4000)
    assert state_ms(fleet, 1) == true_ms(fleet)
    assert [fleet[node].node.network.clock_offsets.offset_ms for node in (1, 2, 3, 4)] == [0, 0, 0, 0]
    wall(fleet, 2, 60_000)
    fleet.pass_time(8000)
    leader = fleet.leader()
    assert leader != 1
    assert 4 <= state_ms(fleet, leader) - true_ms(fleet) <= 8


def test_a_clock_message_advances_the_time_only_if_it_is_ahead(settled: Fleet) -> None:
    clocks = settled[2].node.shards[0].clocks
    before = clocks.now_ms()
    word = settled[1].node.clock_report()
    clocks.on_leader_report(
        ClockReport(word.wall_ms - 3000, word.steady_ms - 3000, word.state_ms - 3000, epoch=word.epoch)
    )
    assert clocks.now_ms() == before
    clocks.on_leader_report(ClockReport(word.wall_ms, word.steady_ms, word.state_ms + 7, epoch=word.epoch))
    assert clocks.now_ms() == word.state_ms + 7


# Clock steps.


def restart_all(fleet: Fleet, after_ms: int) -> None:
    """Stop the whole cluster for the given time."""
    for node in (1, 2, 3):
        fleet.kill(node)
    for node in (1, 2, 3):
        fleet[node].clock.ns += after_ms * MS
    for node in (1, 2, 3):
        fleet.start(node)
    fleet.pass_time(4000)


@pytest.mark.slow
@pytest.mark.parametrize("wrong", [0, 1, 2, 3])
@pytest.mark.parametrize("off_ms", [HOUR_MS, -HOUR_MS])
def test_the_clock_steps_to_the_majority_time_after_a_full_outage(settled: Fleet, wrong: int, off_ms: int) -> None:
    say(settled, settled[1].connect(), "SET k v EX 100", "SET gone v EX 50")
    if wrong:
        wall(settled, wrong, off_ms)
    restart_all(settled, 60_000)
    client = settled[settled.leader()].connect()
    assert say(settled, client, "PTTL k", "GET gone") == [100_000 - 64_000, None]


def test_the_clock_does_not_step_if_one_node_stayed_up(settled: Fleet) -> None:
    say(settled, settled[1].connect(), "SET k v EX 100")
    for node in (1, 2):
        settled.kill(node)
    for node in (1, 2, 3):
        wall(settled, node, HOUR_MS)
        settled[node].clock.ns += 10_000 * MS
    for node in (1, 2):
        settled.start(node)
    settled.pass_time(4000)
    client = settled[settled.leader()].connect()
    assert 86_000 - 10 <= one(settled, client, "PTTL k") <= 86_000  # type: ignore[operator]


@pytest.mark.slow
def test_the_earlier_of_two_restarted_clocks_applies_until_a_third_decides(settled: Fleet) -> None:
    say(settled, settled[1].connect(), "SET k v EX 100")
    for node in (1, 2, 3):
        settled.kill(node)
    wall(settled, 1, HOUR_MS)
    for node in (1, 2):
        settled.start(node)
    settled.pass_time(4000)
    client = settled[settled.leader()].connect()
    assert one(settled, client, "PTTL k") == 96_000
    wall(settled, 1, -HOUR_MS)
    for node in (1, 2):
        settled.kill(node)
    for node in (1, 2):
        settled.start(node)
    settled.pass_time(4000)
    client = settled[settled.leader()].connect()
    assert 96_000 - 4000 <= one(settled, client, "PTTL k") <= 96_000  # type: ignore[operator]
    settled.start(3)
    settled.pass_time(4000)
    client = settled[settled.leader()].connect()
    assert one(settled, client, "PTTL k") == 88_000


def leap_without_the_first(fleet: Fleet) -> None:
    """Partition node 1 for a minute while its peers lose the replicated clock and reset it from the log."""
    say(fleet, fleet[1].connect(), "SET k v EX 100")
    fleet.cut(1)
    for node in (2, 3):
        fleet.kill(node)
    fleet.pass_time(60_000)
    for node in (1, 2, 3):
        wall(fleet, node, -HOUR_MS)
    for node in (2, 3):
        fleet.start(node)
    fleet.cut(1)
    fleet.pass_time(4000)


@pytest.mark.slow
def test_a_node_that_missed_a_clock_reset_leads_with_the_new_time(settled: Fleet) -> None:
    leap_without_the_first(settled)
    client = settled[settled.leader()].connect()
    assert one(settled, client, "SET short v PX 5000") == b"OK"
    settled.heal()
    settled.pass_time(1000)
    assert one(settled, client, "REDRAFT TRANSFER 1") == b"OK"
    settled.pass_time(100)
    assert settled.leader() == 1
    assert abs(one(settled, settled[1].connect(), "PTTL short") - 3900) <= 10  # type: ignore[operator]


def test_a_clock_reset_is_announced_with_the_first_entry(settled: Fleet) -> None:
    for node in (1, 2, 3):
        settled.kill(node)
    for node in (1, 2, 3):
        settled.start(node)
    while all(settled[node].node.shards[0].shard.raft.leader is None for node in (1, 2, 3)):
        settled.pass_time(RAFT_TICK_MS)
    term = settled[1].node.shards[0].shard.raft.term
    assert [settled[node].node.shards[0].clocks.epoch for node in (1, 2, 3)] == [term] * 3


def test_a_restarted_node_follows_peers_that_know_the_latest_clock_step(settled: Fleet) -> None:
    settled.kill(3)
    settled.cut(3)
    settled.start(3)
    clocks = settled[3].node.shards[0].clocks
    now_ms = true_ms(settled)
    for sender, word in (
        (1, ClockReport(now_ms, 0, now_ms + HOUR_MS, epoch=1)),
        (2, ClockReport(now_ms, 0, now_ms + 7, epoch=2)),
        (1, ClockReport(now_ms, 0, now_ms + HOUR_MS, epoch=1)),
    ):
        settled[3].node.network.clock_offsets.on_report(NodeId(sender), word)
        clocks.on_report(word)
    assert clocks.now_ms() == now_ms + 7


def test_a_possibly_stale_message_does_not_initialize_the_clock(settled: Fleet) -> None:
    """Messages delayed by a partition come from a node that may have stopped since, like all the others."""
    settled.cut(3)
    settled.kill(3)
    settled.start(3)
    settled.cut(3)
    node, frame = settled[3].node, Frame(clocks=ClockReport(true_ms(settled), 0, true_ms(settled) + HOUR_MS, epoch=1))
    node.shards[0].clocks.state.is_set = False
    link = IncomingLink(
        node.network.inbound,
        node.network.liveness,
        node.network.fencing.now,
        NodeId(1),
        "a process",
        0,
        node.clock.monotonic_ns() - 7000 * MS,
    )
    node.network.inbound.accept(node.open_session("", ""), link)
    node.peer_input.receive_frame(NodeId(1), frame)
    assert not node.shards[0].clocks.state.is_set
    link.alive_ns = node.clock.monotonic_ns() - 700 * MS
    node.peer_input.receive_frame(NodeId(1), frame)
    assert node.shards[0].clocks.now_ms() == true_ms(settled) + HOUR_MS


def test_a_possibly_stale_leader_message_does_not_fix_the_clock(settled: Fleet) -> None:
    """A stalled node reads a message that is seconds old, and then the leader dies."""
    clocks, word = settled[3].node.shards[0].clocks, settled[1].node.clock_report()
    old = ClockReport(word.wall_ms - 2400, word.steady_ms - 2400, word.state_ms - 2400, epoch=word.epoch)
    clocks.state.is_set = False
    clocks.on_leader_report(old, is_late=True)
    assert clocks.now_ms() == word.state_ms
    clocks.state.set(word.state_ms * MS, settled[3].clock.ns)
    clocks.epoch = word.epoch + 1
    clocks.on_leader_report(old, is_late=True)
    clocks.on_report(word)
    assert clocks.now_ms() == word.state_ms


def alone(world: World, milliseconds: int) -> None:
    """Advance time and tick Raft on a single node."""
    for _ in range(milliseconds // RAFT_TICK_MS):
        world.advance(RAFT_TICK_MS)
        world.node.raft_tick()
    world.settle()


def test_a_single_node_steps_its_clock_over_its_downtime(world: World, client: Client) -> None:
    client("SET k v EX 100")
    world.clock.ns += 60_000 * MS
    world.restart()
    assert world.connect()("PTTL k") == 40_000


def test_a_single_node_ignores_a_half_second_jump(world: World, client: Client) -> None:
    client("SET k v EX 100")
    for off_ms in (HOUR_MS, -HOUR_MS):
        world.clock.wall_ms = START_MS + off_ms
        alone(world, 500)
        client("SET n v EX 1")
        world.clock.wall_ms = START_MS
        alone(world, 500)
        assert client("EXISTS n") == 1
        alone(world, 500)
        assert client("EXISTS n") == 0
    assert abs(client("PTTL k") - 97_000) <= 3


def test_a_single_node_follows_a_lasting_forward_jump(world: World, client: Client) -> None:
    alone(world, 1000)
    world.clock.wall_ms += HOUR_MS
    alone(world, 9000)
    assert abs(int(client("TIME")[0]) - (START_MS // 1000 + 10)) <= 1
    alone(world, 2000)
    assert abs(int(client("TIME")[0]) - (START_MS + HOUR_MS) // 1000 - 12) <= 1


def test_a_first_leader_uses_its_own_clock_if_older_peers_report_none(fleet: Fleet) -> None:
    fleet[1].clock.wall_ms += HOUR_MS
    clocks = fleet[1].node.shards[0].clocks
    clocks.state.is_set = False
    for peer in (2, 3):
        fleet[1].node.network.clock_offsets.forget(fleet[peer].node.id)
    clocks.lead()
    client = fleet[1].connect()
    assert one(fleet, client, f"SET k v PXAT {true_ms(fleet) + HOUR_MS + 1000}") == b"OK"
    assert one(fleet, client, "PTTL k") == 1000
    clocks.state.raise_to((true_ms(fleet) + 2 * HOUR_MS) * MS, fleet[1].clock.ns)
    assert one(fleet, client, "SET n v") == b"OK"
    fleet[2].node.shards[0].shard.raft._promise.ticks = 0
    assert state_ms(fleet, 2) >= true_ms(fleet) + 2 * HOUR_MS, "an earlier leader's entry is never undone"


# A node whose clock is wrong.


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("full", "leader"), [({2}, 3), ({3}, 2), ({2, 3}, 1)])
def test_a_leader_with_a_skewed_clock_does_not_transfer_to_a_full_disk(settled, monkeypatch, full, leader):
    monkeypatch.setattr(settled[1].node.disk, "full_nodes", frozenset(full))
    monkeypatch.setattr(DiskQuota, "_update_quotas", lambda *_: None)
    wall(settled, 1, 1500)
    settled.pass_time(3500)
    assert settled.leader() == leader


def test_a_leader_with_a_skewed_clock_warns_and_transfers_leadership(
    settled: Fleet, caplog: pytest.LogCaptureFixture
) -> None:
    wall(settled, 1, 1500)
    with caplog.at_level(logging.INFO, "redraft.node"):
        settled.pass_time(1500)
        assert settled.leader() == 1, "it may be a moment's error"
        settled.pass_time(2000)
    assert settled.leader() != 1
    assert "this node's wall clock is 1500 ms ahead of the majority" in caplog.text
    client = settled[1].connect()
    [text] = say(settled, client, "INFO raft")
    assert b"\r\nclock_offset_ms:1500\r\nclock_is_wrong:1\r\n" in text  # type: ignore[operator]
    caplog.clear()
    wall(settled, 1, 0)
    settled.pass_time(3000)
    assert not settled[1].node.network.clock_offsets.is_skewed
    assert "agrees with the majority again" in caplog.text


def test_a_leader_with_slight_clock_skew_keeps_leading(settled: Fleet) -> None:
    wall(settled, 1, -900)
    settled.pass_time(5000)
    assert settled.leader() == 1


@pytest.mark.slow
def test_a_node_whose_clock_is_wrong_leads_while_nobody_else_can(settled: Fleet) -> None:
    settled.kill(3)
    settled[2].hold = True
    wall(settled, 1, HOUR_MS)
    settled.pass_time(15_000)
    settled[2].release()
    settled.kill(2)
    settled.start(3)
    for _ in range(10):
        settled.pass_time(1000)
        if settled[1].node.shards[0].holds_lease or settled[3].node.shards[0].holds_lease:
            break
    assert one(settled, settled[settled.leader()].connect(), "SET k v") == b"OK"


@pytest.mark.slow
def test_if_two_of_three_clocks_are_skewed_differently_the_third_node_leads(settled: Fleet) -> None:
    wall(settled, 1, HOUR_MS)
    wall(settled, 2, -HOUR_MS)
    settled.pass_time(6000)
    assert settled.leader() == 3
    assert [settled[node].node.network.clock_offsets.is_skewed for node in (1, 2, 3)] == [True, True, False]
    settled.kill(3)
    settled.pass_time(6000)
    assert one(settled, settled[settled.leader()].connect(), "SET k v") == b"OK", "they lead, since nobody else can"


@pytest.mark.slow
def test_a_node_whose_clock_is_wrong_stands_for_election_later_than_others(settled: Fleet) -> None:
    wall(settled, 2, HOUR_MS)
    settled.pass_time(5000)
    for _ in range(5):
        leader = settled.leader()
        assert leader != 2
        settled.kill(leader)
        settled.pass_time(2500)
        assert settled.leader() != 2
        settled.start(leader)
        settled.pass_time(3000)


def test_leadership_transferred_to_a_node_with_a_skewed_clock_moves_on(settled: Fleet) -> None:
    wall(settled, 2, HOUR_MS)
    settled.pass_time(4000)
    assert one(settled, settled[1].connect(), "REDRAFT TRANSFER 2") == b"OK"
    assert settled[2].node.shards[0].shard.raft.leader is not None
    settled.pass_time(6000)
    assert settled.leader() != 2


# Clock messages.


@pytest.mark.slow
def test_clock_readings_piggyback_on_other_frames(settled: Fleet) -> None:
    reported = 0
    for _ in range(20):
        for node in (1, 2, 3):
            settled[node].clock.ns += RAFT_TICK_MS * MS
            settled[node].node.raft_tick()
        settled.tick_all()
        frames = [decode_frame(data) for sender, to, data in settled.frames if (sender, to) == (2, 3)]
        assert not any(frame.raft for frame in frames)
        reported += sum(frame.clocks is not None for frame in frames)
        settled.settle()
    assert reported == 2


@pytest.mark.slow
def test_a_paused_peer_clock_is_eventually_detected(settled: Fleet) -> None:
    settled[3].clock.ns -= 20_000 * MS  # the clock stopped while its machine was paused ...
    wall(settled, 3, 20_000)  # ... and its wall clock was set
    settled.pass_time(70 * RAFT_TICK_MS)
    span = settled[1].node.network.clock_offsets.maybe_span(settled[1].clock.ns)
    assert span is not None
    wall(settled, 1, HOUR_MS)
    span = settled[1].node.network.clock_offsets.maybe_span(settled[1].clock.ns)
    assert span is not None
    assert abs(span.low_ns // MS - true_ms(settled)) < 100
    assert span.low_ns == span.high_ns


def test_the_clock_offset_of_a_long_silent_node_expires(settled: Fleet) -> None:
    settled.cut(3)
    settled.pass_time(15_000)
    wall(settled, 1, 5000)
    span = settled[1].node.network.clock_offsets.maybe_span(settled[1].clock.ns)
    assert span is not None
    assert (span.high_ns - span.low_ns) // MS == 5000
    settled.pass_time(5000)
    assert settled.leader() == 1
    assert settled[3].node.network.clock_offsets.maybe_span(settled[3].clock.ns) is None


# Durations.


def test_idle_time_and_active_expiry_do_not_use_the_wall_clock(world: World, client: Client) -> None:
    world.clock.wall_ms += HOUR_MS
    alone(world, 100)
    client("SET k v PX 100")
    world.clock.wall_ms -= 2 * HOUR_MS
    alone(world, 200)
    assert client("DBSIZE") == 0
    assert b" age=0 idle=0 " in client("CLIENT LIST")


def test_a_pause_of_the_node_does_not_confirm_that_its_clock_is_skewed(settled: Fleet) -> None:
    world = settled[2]
    world.node.running.run_until(world.clock.ns)
    settled.pass_time(3000, paused=(2,))
    wall(settled, 2, 8000)  # as it seems from the reports that were queued meanwhile
    world.node.running.run_until(1 << 62)
    settled.pass_time(1000)
    assert not world.node.network.clock_offsets.is_skewed
    settled.pass_time(1500)
    assert world.node.network.clock_offsets.is_skewed
