"""Shards in which nothing happens rest: nobody says anything about them, and they are there when they are needed."""

from __future__ import annotations

from collections import deque
from itertools import permutations

import pytest

from redraft.cluster.slot_moves import MoveSlots
from redraft.ids import GroupId, NodeId
from redraft.node.loop.quiescence import LEAST_IDLE_TICKS
from redraft.node.transport.outbox import Frame, decode_frame
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import WorldOfFour, know_each_other

PATIENCE_TICKS = 10
"""Raft ticks without work after which a shard rests here."""
ALL_REST = (PATIENCE_TICKS + 10) * RAFT_TICK_MS
KEYS = [f"key:{place}" for place in range(4)]


def impatient(fleet: Fleet) -> Fleet:
    """The same, whose first node leads all and whose shards rest soon."""
    for world in fleet.worlds.values():
        world.node.resting.patience_ticks = PATIENCE_TICKS
    fleet.elect()
    return fleet


def lead(fleet: Fleet, *nodes: int) -> None:
    """Have these nodes lead the shards, one each."""
    for place, node in enumerate(nodes):
        side = fleet[node].node.sides[place]
        if not side.serves:
            side.shard.raft.campaign()
            side.stir()
    fleet.settle()


@pytest.fixture
def fleet() -> Fleet:
    """Three nodes and four shards, whose leaders are on all of them; all but the first shard rest."""
    fleet = impatient(Fleet(world=WorldOfFour))
    lead(fleet, 1, 2, 3, 2)
    know_each_other(fleet)
    fleet.pass_time(ALL_REST)
    assert resting(fleet) == {1: [1, 2, 3], 2: [1, 2, 3], 3: [1, 2, 3]}
    return fleet


def resting(fleet: Fleet) -> dict[int, list[int]]:
    """The places of the shards that rest at each node that runs."""
    return {
        node: [side.place for side in world.node.sides if side.rests]
        for node, world in fleet.worlds.items()
        if node not in fleet.down
    }


def leaders(fleet: Fleet) -> list[int]:
    """Who serves each shard."""
    return [
        next(
            (node for node, world in fleet.worlds.items() if node not in fleet.down and world.node.sides[place].serves),
            0,
        )
        for place in range(4)
    ]


def test_keys_are_in_all_shards() -> None:
    assert {key_slot(key.encode()) // 4096 for key in KEYS} == {0, 1, 2, 3}


def test_who_leads_a_shard_late_and_rests_at_once_lets_the_leaver_go(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When the leader that leaves hands over, its successor has looked at all shards by this table before."""
    for world in fleet.worlds.values():
        world.node.resting.patience_ticks = 0
    client = fleet[1].connect()
    client.ask("REDRAFT REMOVE 2")
    with monkeypatch.context() as late:
        late.setattr(fleet[2].node.placing, "tick", lambda: None)
        fleet.pass_time(3000)
    fleet.pass_time(10_000)
    assert client.replies() == [b"OK"]
    assert all(side.shard.raft.conf.voters == (1, 3) for side in fleet[1].node.sides)


def test_a_resting_shard_is_written_and_read_at_every_node(fleet: Fleet) -> None:
    for node in (1, 2, 3):
        client = fleet[node].connect()
        assert say(fleet, client, *[f"INCR {key}" for key in KEYS]) == [node] * 4
        fleet.pass_time(ALL_REST)
        assert say(fleet, client, *[f"GET {key}" for key in KEYS]) == [b"%d" % node] * 4
        fleet.pass_time(ALL_REST)
        assert resting(fleet)[1] == [1, 2, 3]


def test_nothing_is_said_of_shards_that_rest(fleet: Fleet) -> None:
    said = set()
    for _ in range(40):
        for world in fleet.worlds.values():
            world.clock.ns += RAFT_TICK_MS * 1_000_000
            world.node.raft_tick()
        for _ in range(5):
            fleet.tick_all()
            said |= {group for _, _, data in fleet.frames for group, _ in decode_frame(data).raft}
    assert said == {0, 1}


def test_one_frame_each_way_renews_the_leases_of_all_shards_that_are_awake() -> None:
    fleet = Fleet(world=WorldOfFour)
    fleet.elect()
    lead(fleet, 1, 1, 1, 1)
    know_each_other(fleet)
    fleet.cut(3)
    leader = fleet[1].node
    fleet[1].clock.ns += 20 * RAFT_TICK_MS * 1_000_000
    assert [side.leadership.permission() for side in leader.sides] == [None] * 4
    leader.raft_tick()
    sent = []
    for _ in range(5):
        fleet.tick_all()
        sent += [(sender, to) for sender, to, _ in fleet.frames]
    assert sent == [(1, 2), (2, 1)]
    assert None not in [side.leadership.permission() for side in leader.sides]


def test_when_a_leaders_node_dies_others_lead_its_shards(fleet: Fleet) -> None:
    """Nobody asks for anything meanwhile."""
    fleet.kill(2)
    fleet.pass_time(700)
    assert 0 not in leaders(fleet)
    assert 2 not in leaders(fleet)


def test_when_a_leaders_node_falls_silent_others_lead_its_shards(fleet: Fleet) -> None:
    """The links are there, and nothing comes over them."""
    fleet.frames.clear()
    fleet.down.add(fleet[2].id)
    fleet.pass_time(2000)
    assert 2 not in leaders(fleet)
    assert 0 not in leaders(fleet)


def test_a_request_does_not_put_off_the_election(fleet: Fleet) -> None:
    """A follower that it wakes holds on to its leader only until that one's node has been silent for long enough."""
    for node in (1, 3):
        fleet[node].node.resting.on_frame(NodeId(2))
    fleet.frames.clear()
    fleet.down.add(fleet[2].id)
    fleet.pass_time(900)
    for node in (1, 3):
        fleet[node].node.sides[1].stir()
    fleet.pass_time(250)
    assert leaders(fleet)[1] in (1, 3)


def test_a_candidate_that_misses_the_leader_first_need_not_ask_twice(fleet: Fleet) -> None:
    """The other follower has heard the dead node later, and answers as soon as it misses that one, too."""
    fleet.frames.clear()
    fleet.down.add(fleet[2].id)
    first = fleet[1].node.sides[1].shard.raft.successor
    fleet.pass_time(300)
    fleet[4 - first].node.resting.on_frame(NodeId(2))
    fleet.pass_time(1100)
    assert leaders(fleet)[1] == first


def test_a_leader_that_starts_again_is_not_waited_for(fleet: Fleet) -> None:
    fleet.kill(2)
    fleet.start(2)
    fleet.pass_time(2000)
    assert 0 not in leaders(fleet)
    assert say(fleet, fleet[1].connect(), *[f"INCR {key}" for key in KEYS]) == [1] * 4


def test_who_is_cut_off_neither_keeps_a_lead_nor_takes_one(fleet: Fleet) -> None:
    client = fleet[2].connect()
    assert say(fleet, client, *[f"SET {key} old" for key in KEYS]) == [b"OK"] * 4
    fleet.pass_time(ALL_REST)
    fleet.cut(2)
    fleet.pass_time(2000)
    assert 2 not in leaders(fleet)
    assert say(fleet, fleet[1].connect(), *[f"SET {key} new" for key in KEYS]) == [b"OK"] * 4
    fleet.pass_time(ALL_REST)
    client.ask(*[f"GET {key}" for key in KEYS])
    fleet.settle()
    assert client.replies() == []
    fleet.heal()
    fleet.pass_time(1000)
    assert client.replies() == [b"new"] * 4


def test_the_slots_of_a_shard_that_rests_move(fleet: Fleet) -> None:
    client, leader = fleet[1].connect(), fleet[2].node.sides[1]
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS]) == [b"OK"] * 4
    fleet.pass_time(ALL_REST)
    leader.leadership.follow()  # as when it is visited once more
    assert leader.rests
    assert not leader.serves
    fleet[3].node.changes.ask(MoveSlots(((4096, 8191),), GroupId(3)), lambda _: None)
    fleet.pass_time(ALL_REST)
    assert not fleet[3].node.config.table.moves
    assert say(fleet, client, *[f"GET {key}" for key in KEYS]) == [b"v"] * 4
    fleet.pass_time(2 * ALL_REST)
    assert resting(fleet)[1] == [1, 2, 3]


def test_a_shard_wakes_for_a_key_whose_time_is_over(fleet: Fleet) -> None:
    client = fleet[1].connect()
    assert say(fleet, client, *[f"SET {key} v EX 14" for key in KEYS]) == [b"OK"] * 4
    fleet.pass_time(ALL_REST)
    assert resting(fleet)[1] == [1, 2, 3]
    fleet.pass_time(15_000)
    assert [len(side.shard.keyspace.databases[0]) for side in fleet[1].node.sides] == [0] * 4


def configure(fleet: Fleet, line: str) -> None:
    for world in fleet.worlds.values():
        assert say(fleet, world.connect(), line) == [b"OK"]


@pytest.mark.parametrize("on", ["CONFIG SET active-expire yes", "DEBUG SET-ACTIVE-EXPIRE 1"])
def test_a_shard_rests_with_expired_keys_until_they_are_to_be_removed(fleet: Fleet, on: str) -> None:
    configure(fleet, "CONFIG SET active-expire no")
    assert say(fleet, fleet[1].connect(), *[f"SET {key} v PX 100" for key in KEYS]) == [b"OK"] * 4
    fleet.pass_time(ALL_REST)
    assert resting(fleet) == {1: [1, 2, 3], 2: [1, 2, 3], 3: [1, 2, 3]}
    assert [len(side.shard.keyspace.databases[0]) for side in fleet[1].node.sides] == [1] * 4
    configure(fleet, on)
    fleet.pass_time(ALL_REST)
    assert [len(side.shard.keyspace.databases[0]) for side in fleet[1].node.sides] == [0] * 4


@pytest.mark.parametrize("size", [1, 3])
def test_a_key_that_expires_during_a_rest_is_hidden_although_nothing_removes_it(size: int) -> None:
    fleet = impatient(Fleet(size, world=WorldOfFour, active_expire=False))
    lead(fleet, 1, 1, 1, 1)
    know_each_other(fleet)
    client = fleet[1].connect()
    assert say(fleet, client, *[f"SET {key} v PX {ALL_REST + 500}" for key in KEYS]) == [b"OK"] * 4
    for _ in range(2):
        fleet.pass_time(ALL_REST)
        assert resting(fleet)[1] == [1, 2, 3]
    assert [say(fleet, client, f"GET {key}") for key in KEYS] == [[None]] * 4


def test_a_shard_wakes_for_a_receipt_whose_time_is_over_where_active_expire_is_off(fleet: Fleet) -> None:
    configure(fleet, "CONFIG SET active-expire no once-window 12")
    assert say(fleet, fleet[1].connect(), f"REDRAFT ONCE name INCR {KEYS[1]}") == [1]
    fleet.pass_time(ALL_REST)
    side = fleet[2].node.sides[1]
    assert (side.rests, len(side.shard.keyspace.receipts)) == (True, 1)
    fleet.pass_time(12_000)
    assert len(side.shard.keyspace.receipts) == 0


def test_a_blocked_client_is_served_and_told_in_time(fleet: Fleet) -> None:
    key = KEYS[1]
    waiting, late, other = fleet[1].connect(), fleet[3].connect(), fleet[3].connect()
    waiting.ask(f"BLPOP {key} 0")
    late.ask("BLPOP {" + key + "}:other 10")
    fleet.pass_time(ALL_REST + 8000)
    assert say(fleet, other, f"RPUSH {key} a") == [1]
    assert waiting.replies() == [[key.encode(), b"a"]]
    fleet.pass_time(3000)
    assert late.replies() == [None]


def test_a_leader_that_was_replaced_while_it_rested_vouches_for_nothing(fleet: Fleet) -> None:
    """It was paused, and what it reads first is a question of a node that has not heard of its successor either."""
    group = fleet[2].node.sides[1].shard.group
    fleet.frames.clear()
    fleet.down.add(fleet[2].id)
    fleet.pass_time(2000)
    assert say(fleet, fleet[1].connect(), f"SET {KEYS[1]} new") == [b"OK"]
    node = fleet[2].node
    node.incoming.receive_frame(NodeId(3), Frame(asks=[99], asked_groups=[group], asked_epochs=[0]))
    fleet[2].tick()
    answers = [each for _, data in fleet[2].frames for each in decode_frame(data).read_indexes]
    assert [each for each in answers if not each.refused] == []


def test_a_leader_is_not_called_silent_for_the_time_that_its_shard_rested(fleet: Fleet) -> None:
    """It hands over, and what it says arrives behind what its successor says."""
    fleet.pass_time(10 * ALL_REST)
    side = fleet[2].node.sides[1]
    side.leadership.hand_over(side.shard.raft, NodeId(3))
    side.stir()
    fleet.cuts.add((NodeId(2), NodeId(1)))
    fleet.pass_time(RAFT_TICK_MS)
    change = fleet[1].node.sides[1].leadership.changes.kept[-1]
    assert (change.leader, change.reason) == (3, "node 2 gave it up, or others did not hear it")


def test_a_shard_in_which_nothing_happens_makes_room_for_the_others() -> None:
    fleet = impatient(Fleet(world=WorldOfFour, maxmemory=100_000, maxmemory_policy="allkeys-lru"))
    lead(fleet, 1, 2, 3, 1)
    client, value = fleet[1].connect(), "x" * 1000
    assert say(fleet, client, *[f"SET {{{KEYS[1]}}}{number} {value}" for number in range(70)]) == [b"OK"] * 70
    fleet.pass_time(5_000)
    assert (resting(fleet)[1], leaders(fleet)) == ([1, 2, 3], [1, 2, 3, 1])
    for number in range(50):
        assert say(fleet, client, f"SET {{{KEYS[2]}}}{number} {value}") == [b"OK"]
        fleet.pass_time(RAFT_TICK_MS)
    assert len(fleet[1].node.sides[1].shard.keyspace.databases[0]) < 70


def test_a_key_goes_in_time_though_its_shard_has_rested_before(fleet: Fleet) -> None:
    """It was read meanwhile, which leaves the shard's log as it was; and nothing is left of the first rest."""
    client, side = fleet[1].connect(), fleet[2].node.sides[1]
    assert say(fleet, client, f"SET {KEYS[1]} v EX 14") == [b"OK"]
    timers = set()
    for _ in range(3):
        fleet.pass_time(ALL_REST)
        assert side.rests
        timers.add(len(fleet[2].node.desk.timers))
        assert say(fleet, client, f"GET {KEYS[1]}") == [b"v"]
    assert len(timers) == 1
    fleet.pass_time(14_000 - 3 * ALL_REST + 1000)
    assert len(side.shard.keyspace.databases[0]) == 0


def test_who_hands_over_just_before_it_rests_stays_awake_to_give_that_up(fleet: Fleet) -> None:
    """The successor never hears of it."""
    side = fleet[2].node.sides[1]
    assert say(fleet, fleet[2].connect(), f"SET {KEYS[1]} v") == [b"OK"]
    for _ in range(PATIENCE_TICKS + 10):
        if not side.shard.raft.rests:
            fleet.pass_time(RAFT_TICK_MS)
    assert (side.shard.raft.rests, side.rests) == (True, False)
    side.leadership.hand_over(side.shard.raft, NodeId(3))
    fleet[2].tick()
    fleet[2].frames.clear()
    fleet.pass_time(ALL_REST // 2)
    assert leaders(fleet)[1] != 0


def test_a_shard_that_rests_is_exported_by_its_leader_and_by_nobody_else(fleet: Fleet) -> None:
    leader = leaders(fleet)[1]
    for node, text in ((leader, "cannot send a copy"), (leader % 3 + 1, "another node leads shard 2")):
        client = fleet[node].connect()
        client.ask("REDRAFT EXPORT 2")
        fleet.pass_time(500)
        (reply,) = client.replies()
        assert text in str(reply)


def test_a_node_whose_wall_clock_goes_wrong_gives_up_the_shards_that_rest(fleet: Fleet) -> None:
    fleet[2].clock.wall_ms += 60_000
    fleet.pass_time(6000)
    assert not any(side.shard.raft.leader for side in fleet[2].node.sides)
    assert resting(fleet) == {1: [1, 2, 3], 2: [1, 2, 3], 3: [1, 2, 3]}


def test_a_flush_that_waits_for_another_begins_though_the_shard_rests_by_then(fleet: Fleet) -> None:
    """The repair of a damaged log waits for such a flush, and the node acknowledges nothing meanwhile."""
    world = fleet[2]
    side = world.node.sides[1]
    side.stir()
    side.flusher.request()
    fleet.settle()
    side.flusher.cover_gap(side.shard.applied.index)
    fleet.pass_time(ALL_REST)
    assert side.rests
    for _ in range(2):
        world.run_jobs()
        fleet.settle()
    assert side.flusher.flushes == 2


def test_a_follower_that_wakes_just_as_its_leader_begins_to_rest_has_the_leader_wake(fleet: Fleet) -> None:
    """The leader has announced the rest, and ticks skip its side only from the next one on. (Seed 454125.)"""
    leader, followers = fleet[2].node.sides[1], [fleet[node].node.sides[1] for node in (1, 3)]
    leader.stir()
    while leader.rests or not leader.shard.raft.rests:
        fleet.pass_time(RAFT_TICK_MS)
    term = leader.shard.raft.term
    for node, side in zip((1, 3), followers, strict=True):
        side.stir()
        fleet[node].node.raft_tick()
        fleet[node].node.resting.patience_ticks = 1000
    fleet.settle()
    fleet.pass_time(2000)
    assert [side.shard.raft.term for side in (leader, *followers)] == [term] * 3


def fall_silent(fleet: Fleet, node: int) -> None:
    """Its links are there, and nothing comes over them."""
    fleet.frames.clear()
    fleet.down.add(NodeId(node))


def test_only_the_shards_that_a_dead_node_led_wake(fleet: Fleet) -> None:
    """They do so only when their election is near: a thousand would else fill a core while they wait."""
    fleet.kill(3)
    seen = []
    for _ in range(15):
        fleet.pass_time(RAFT_TICK_MS)
        if resting(fleet) not in seen:
            seen.append(resting(fleet))
    assert (seen[0], seen[-1]) == ({1: [1, 2, 3], 2: [1, 2, 3]}, {1: [1, 3], 2: [1, 3]})
    assert all({1, 3} <= {*places} for each in seen for places in each.values())


@pytest.mark.parametrize("is_silent", [False, True])
def test_shards_rest_without_a_node_and_it_gets_what_it_has_missed_when_it_is_back(
    fleet: Fleet, is_silent: bool
) -> None:
    """Nobody asks for anything once it is back."""
    fall_silent(fleet, 3) if is_silent else fleet.kill(3)
    fleet.pass_time(2000)
    assert say(fleet, fleet[1].connect(), *[f"SET {key} new" for key in KEYS]) == [b"OK"] * 4
    fleet.pass_time(ALL_REST)
    assert resting(fleet) == {1: [1, 2, 3], 2: [1, 2, 3]}
    fleet.down.clear() if is_silent else fleet.start(3)
    fleet.pass_time(6 * RAFT_TICK_MS)
    assert [len(side.shard.keyspace.databases[0]) for side in fleet[3].node.sides] == [1] * 4


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_leader_that_rests_without_one_node_gives_up_when_the_other_goes(fleet: Fleet, is_silent: bool) -> None:
    fleet.kill(3)
    fleet.pass_time(2000 + ALL_REST)
    assert resting(fleet)[2] == [1, 2, 3]
    fall_silent(fleet, 1) if is_silent else fleet.kill(1)
    fleet.pass_time(3000)
    assert [side.shard.raft.leader for side in fleet[2].node.sides] == [None] * 4
    assert resting(fleet) == {2: []}


def test_a_node_that_is_back_just_as_a_shard_begins_to_rest_gets_what_it_has_missed(fleet: Fleet) -> None:
    """The leader has announced the rest, and ticks skip its side only from the next one on."""
    fall_silent(fleet, 3)
    fleet.pass_time(2000)
    assert say(fleet, fleet[2].connect(), f"SET {KEYS[1]} new") == [b"OK"]
    leader = fleet[2].node.sides[1]
    for _ in range(ALL_REST // RAFT_TICK_MS):
        if not leader.shard.raft.rests:
            fleet.pass_time(RAFT_TICK_MS)
    assert (leader.shard.raft.rests, leader.rests) == (True, False)
    fleet.down.clear()
    fleet[2].node.incoming.receive_frame(NodeId(3), Frame())
    fleet.pass_time(3 * RAFT_TICK_MS)
    assert len(fleet[3].node.sides[1].shard.keyspace.databases[0]) == 1


@pytest.mark.parametrize(("delay_ticks", "patience_ticks"), [(2, PATIENCE_TICKS), (3, LEAST_IDLE_TICKS)])
def test_shards_come_to_rest_though_frames_take_several_ticks(
    fleet: Fleet, delay_ticks: int, patience_ticks: int
) -> None:
    """So it is between regions, and among nodes that have too many shards awake."""
    for world in fleet.worlds.values():
        world.node.resting.patience_ticks = patience_ticks
    for place, node in enumerate(leaders(fleet)):
        fleet[node].node.sides[place].stir()
    under_way = deque([[] for _ in range(delay_ticks)])
    seen = []
    for _ in range(60):
        fleet.frames = under_way.popleft()
        fleet.tick_all()
        sent, fleet.frames = fleet.frames, []
        for world in fleet.worlds.values():
            world.clock.ns += RAFT_TICK_MS * 1_000_000
            world.node.raft_tick()
        fleet.tick_all()
        under_way.append(sent + fleet.frames)
        seen.append(resting(fleet))
    assert seen[30:] == [{1: [1, 2, 3], 2: [1, 2, 3], 3: [1, 2, 3]}] * 30


@pytest.mark.parametrize("cuts", ["21 23", "12 32", "21 32", "13 31", "31 32 21", "31 32 13 23 12"])
def test_no_shard_is_left_without_a_leader_behind_a_cut(fleet: Fleet, cuts: str) -> None:
    """Frames are lost one way or both, from the first digit's node to the second's, and nobody asks for anything. Where
    two nodes hear each other, each shard is led by one that hears another. (tikv#16429.)"""
    lost = {(NodeId(int(sender)), NodeId(int(to))) for sender, to in cuts.split()}
    paired = {node for node, to in permutations(fleet.worlds, 2) if not {(node, to), (to, node)} & lost}
    fleet.cuts |= lost
    fleet.pass_time(4000)
    assert not paired or {*leaders(fleet)} <= paired
    fleet.cuts.clear()
    fleet.pass_time(4000)
    assert 0 not in leaders(fleet)
    assert resting(fleet) == {1: [1, 2, 3], 2: [1, 2, 3], 3: [1, 2, 3]}


def test_a_shard_that_is_woken_in_the_tick_in_which_it_begins_to_rest_has_one_tick_at_a_time(fleet: Fleet) -> None:
    """With two, what its member has promised a leader would run out in half the time."""
    node = fleet[2].node
    side = node.sides[1]
    say(fleet, fleet[2].connect(), f"SET {KEYS[1]} v")
    while not side.shard.raft.rests:
        fleet.pass_time(RAFT_TICK_MS)
    assert not side.rests
    node.settings.maxmemory_policy, node.settings.maxmemory = "allkeys-lru", 1
    node.raft_tick()
    assert node.awake.count(side) == 1


def test_a_node_that_does_not_answer_a_waking_follower_is_missed_after_an_election_timeout(fleet: Fleet) -> None:
    """Nobody asks for the last shard, which that node leads, too."""
    fleet[2].node.door.on_lost(NodeId(9))  # it beats now
    fleet.settle()
    fall_silent(fleet, 2)
    for node in (1, 3):
        fleet[node].connect().ask(f"GET {KEYS[1]}")
    fleet.pass_time(650)
    assert all(3 not in places for places in resting(fleet).values())


def test_a_move_wakes_only_its_own_shards(fleet: Fleet) -> None:
    fleet[1].node.changes.ask(MoveSlots(((0, 9),), GroupId(2)), lambda _: None)
    for _ in range(20):
        fleet.pass_time(RAFT_TICK_MS)
        assert all({2, 3} <= {*places} for places in resting(fleet).values())
    assert fleet[1].node.slot_map.places[0] == 1


def test_a_read_that_waits_at_a_resting_follower_follows_its_slot(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader's frames are late: first the one that announces the rest, then those with the read index and with the
    move. The follower hears of the move from the config group meanwhile."""
    key, staying, *_ = [key for key in map(str, range(20)) if key_slot(key.encode()) // 4096 == 1]
    slot = key_slot(key.encode())
    writer, reader = fleet[2].connect(), fleet[3].connect()
    leader, follower = fleet[2].node.sides[1], fleet[3].node.sides[1]
    assert say(fleet, writer, f"SET {key} old") == [b"OK"]
    while leader.idle_ticks < PATIENCE_TICKS:
        fleet.pass_time(RAFT_TICK_MS)
    late: list[Frame] = []
    receive = fleet[3].node.incoming.receive_frame
    monkeypatch.setattr(
        fleet[3].node.incoming,
        "receive_frame",
        lambda sender, frame: late.append(frame) if sender == 2 else receive(sender, frame),
    )

    def deliver(count: int) -> None:
        for _ in range(count):
            receive(NodeId(2), late.pop(0))

    fleet.pass_time(RAFT_TICK_MS)
    assert leader.shard.raft.rests
    until_the_rest = len(late)
    assert say(fleet, writer, f"SET {key} new") == [b"OK"]
    assert say(fleet, reader, f"GET {key}") == []
    fleet.pass_time(RAFT_TICK_MS)
    monkeypatch.setattr(follower.reads, "needs_ticks", lambda: False)  # the answer must be right even without that
    deliver(until_the_rest)
    fleet.pass_time(RAFT_TICK_MS)
    assert follower.rests
    fleet[1].node.changes.ask(MoveSlots(((slot, slot),), GroupId(1)), lambda _: None)
    while leader.shard.keyspace.databases[0].size:
        fleet.pass_time(RAFT_TICK_MS)
    assert say(fleet, writer, f"SET {staying} v") == [b"OK"]  # its entry tells that the deletion is committed
    deliver(len(late))
    monkeypatch.undo()
    fleet.pass_time(RAFT_TICK_MS)
    assert reader.replies() == [b"new"]
