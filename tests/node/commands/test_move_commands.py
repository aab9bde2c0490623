"""What operators say about moves, and what they are told."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest

from redraft.ids import GroupId, NodeId
from redraft.node.migration.internal_client import Line
from redraft.slots import in_ranges, key_slot
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.shards import finish_moves, fleet_of_four, no_move_begins

SLOT = key_slot(b"k")
"""Of the second shard."""


@pytest.fixture
def fleet() -> Fleet:
    """Three nodes and four shards; the first leads the first shard, the second all others."""
    return fleet_of_four()


def ask(fleet: Fleet, line: str, node: int = 3) -> Any:
    (reply,) = say(fleet, fleet[node].connect(), line)
    return reply


def fields(flat: list[Any]) -> dict[str, Any]:
    return dict(zip([name.decode() for name in flat[::2]], flat[1::2], strict=True))


def told_pauses_us(fleet: Fleet) -> set[int]:
    """The pause of the only move, as each command tells it."""
    (move,), (task,) = ask(fleet, "REDRAFT MOVES"), ask(fleet, "CLUSTER MIGRATION STATUS ALL")
    assert fields(task)["write_pause_ms"] == fields(move)["pause-us"] // 1000
    info = dict(line.split(":", 1) for line in ask(fleet, "INFO shards").decode().splitlines()[1:] if line)
    return {
        fields(move)["pause-us"], fields(ask(fleet, "REDRAFT STATUS"))["last-move-pause-us"],
        int(info["slot_move_last_pause_usec"]), int(info["slot_move_longest_pause_usec"]),
    }  # fmt: skip


def begin_move(fleet: Fleet) -> None:
    assert ask(fleet, f"REDRAFT MOVE {SLOT} 1") == [1]
    fleet[2].node.raft_tick()


def test_the_pause_that_is_told_is_how_long_the_slots_were_shut(fleet: Fleet) -> None:
    begin_move(fleet)
    shut_ms = 0
    for _ in range(40):
        fleet.tick_all()
        shut_ms += fleet[2].node.slot_map.is_any_shut()
        for world in fleet.worlds.values():
            world.clock.ns += 1_000_000
    finish_moves(fleet)
    assert shut_ms > 2
    assert told_pauses_us(fleet) == {shut_ms * 1000}


def test_a_pause_through_the_death_of_the_sources_leader_is_told_by_its_successor(fleet: Fleet) -> None:
    begin_move(fleet)
    while not fleet[2].node.slot_map.is_any_shut():
        fleet.tick_all()
    with mock.patch.object(Line, "say"):  # the other shard never hears the last word
        fleet.pass_time(2 * RAFT_TICK_MS)
    fleet.down.add(NodeId(2))  # as when its machine dies: no link breaks
    shut_ms = 2 * RAFT_TICK_MS
    while fleet[3].node.slot_map.is_any_shut() and shut_ms < 5000:
        fleet.pass_time(RAFT_TICK_MS)
        shut_ms += RAFT_TICK_MS
    finish_moves(fleet)
    (pause_us,) = told_pauses_us(fleet)
    assert shut_ms > 4 * RAFT_TICK_MS
    assert shut_ms - 3 * RAFT_TICK_MS <= pause_us / 1000 <= shut_ms


def test_the_gap_is_the_keys_that_have_changed_since_they_were_copied(fleet: Fleet) -> None:
    ask(fleet, "SET k v")
    begin_move(fleet)
    while not fleet[2].node.moving.progress[1].keys:
        fleet.tick_all()
    with deaf(fleet[1].node.sides[0].shard.raft):  # the other shard commits nothing
        ask(fleet, "MSET {k}1 v {k}2 v {k}3 v", node=2)
        (move,) = ask(fleet, "REDRAFT MOVES")
    assert fields(move)["gap"] == 3


def test_a_move_tells_only_of_the_moves_that_bring_its_own_slots(fleet: Fleet) -> None:
    """Else `redraft move` waits for those of others, and fails if one of them is cancelled."""
    lines = "REDRAFT MOVE 5000 1", "REDRAFT MOVE 9000 1", "REDRAFT MOVE 5000 1", "REDRAFT MOVE 7 1"
    assert [ask(fleet, line) for line in lines] == [[1], [2], [1], []]


def test_a_range_of_slots_has_two_ends(fleet: Fleet) -> None:
    assert str(ask(fleet, "REDRAFT MOVE 5000- 1")).startswith("ERR slots are whole numbers")


def test_a_split_at_a_slot_can_be_said_again_while_it_goes_on_and_afterwards(fleet: Fleet) -> None:
    assert [ask(fleet, "REDRAFT SPLIT 2 AT 5000") for _ in range(2)] == [[1], [1]]
    finish_moves(fleet)
    assert ask(fleet, "REDRAFT SPLIT 2 AT 5000") == []
    assert len(fleet[3].node.config.table.shards) == 5


@pytest.mark.parametrize(("line", "numbers"), [("REDRAFT SPLIT 2", [1]), ("REDRAFT SPLIT 2 INTO 4", [1, 2, 3])])
def test_a_split_into_parts_is_made_once_unless_it_says_again(fleet: Fleet, line: str, numbers: list[int]) -> None:
    assert ask(fleet, line) == numbers
    while fleet[3].node.config.table.moves:
        assert ask(fleet, line) == numbers
        fleet.pass_time(RAFT_TICK_MS)
    ask(fleet, "REDRAFT MOVE 9000 1")  # what other shards do makes no difference
    finish_moves(fleet)
    fleet.kill(1)
    fleet.start(1)
    fleet.pass_time(40 * RAFT_TICK_MS)
    for node in (1, 2, 3):
        assert str(ask(fleet, line, node)).startswith("ERR shard 2 is divided so already: to divide it once more, say")
    assert len(fleet[3].node.config.table.shards) == 4 + len(numbers)
    assert ask(fleet, f"{line} AGAIN") == [number + len(numbers) + 1 for number in numbers]


@pytest.mark.parametrize(
    "before",
    [
        ["SPLIT 2 INTO 3"], ["SPLIT 2 AT 5000"], ["MOVE 6144-8191 3"], ["SPLIT 2", "MERGE 2 5"],
        ["SPLIT 2", "MOVE 5000 1"], ["SPLIT 2", "MOVE 7 2"],
    ],
    ids=", ".join,
)  # fmt: skip
def test_a_split_is_a_new_one_if_something_else_was_the_last_to_happen_to_the_shard(
    fleet: Fleet, before: list[str]
) -> None:
    for line in before:
        ask(fleet, f"REDRAFT {line}")
        finish_moves(fleet)
    last_move = fleet[3].node.config.table.last_move
    assert ask(fleet, "REDRAFT SPLIT 2") == [last_move + 1]


@pytest.mark.parametrize("line", ["REDRAFT SPLIT 2", "REDRAFT SPLIT 2 AT 6144"])
def test_a_node_with_an_old_table_does_not_say_that_a_shard_is_divided_already(fleet: Fleet, line: str) -> None:
    assert ask(fleet, line) == [1]
    finish_moves(fleet)
    client = fleet[3].connect()
    with deaf(fleet[3].node.config.raft):
        assert ask(fleet, "REDRAFT MERGE 2 5", node=1) == [2]
        finish_moves(fleet)
        assert say(fleet, client, line, "PING") == []
    fleet.pass_time(20 * RAFT_TICK_MS)
    assert client.replies() == [[3], b"PONG"]


def test_a_split_that_was_cancelled_is_made_when_it_is_said_again(fleet: Fleet) -> None:
    assert [ask(fleet, line) for line in ("REDRAFT SPLIT 2", "REDRAFT CANCEL 1")] == [[1], b"OK"]
    finish_moves(fleet)
    assert ask(fleet, "REDRAFT SPLIT 2") == [2]


def test_a_split_between_two_ranges_of_a_shard_can_be_said_again(fleet: Fleet) -> None:
    for line, numbers in (("MOVE 5000-5999 1", [1]), ("SPLIT 2 AT 5500", [2]), ("SPLIT 2 AT 5500", [])):
        assert ask(fleet, f"REDRAFT {line}") == numbers
        finish_moves(fleet)


def test_a_split_tells_only_of_its_own_moves(fleet: Fleet) -> None:
    assert [ask(fleet, line) for line in ("REDRAFT MOVE 9000 1", "REDRAFT SPLIT 2 INTO 3")] == [[1], [2, 3]]


def test_a_shard_of_one_slot_is_too_small_to_be_divided(fleet: Fleet) -> None:
    ask(fleet, "REDRAFT MOVE 1-4095 2")
    finish_moves(fleet)
    assert str(ask(fleet, "REDRAFT SPLIT 1")).endswith("into no more than it has slots")


def test_moves_of_one_shard_queue_and_those_of_other_pairs_go_at_once(fleet: Fleet) -> None:
    for line in ("REDRAFT MOVE 5000 1", "REDRAFT MOVE 5001 1", "REDRAFT MOVE 9000 4"):
        ask(fleet, line)
    fleet[2].node.raft_tick()
    assert [*fleet[2].node.moving.progress] == [1, 3]
    finish_moves(fleet)
    ends = [(each.end.move, each.end.is_done) for each in fleet[3].node.config.table.ended]
    assert ends[-1] == (2, True)
    assert sorted(ends) == [(1, True), (2, True), (3, True)]


def test_the_bytes_of_a_slot_are_those_of_all_its_keys_and_are_told_by_its_owner_alone(fleet: Fleet) -> None:
    say(fleet, fleet[3].connect(), "SET a v", "SET k v", "SELECT 3", f"RPUSH {{k}}list {'x' * 50_000}")
    begin_move(fleet)
    finish_moves(fleet)
    for world in fleet.worlds.values():
        world.clock.look_ns = 1000  # it takes several ticks
    slot, large, other, small = ask(fleet, "REDRAFT SLOT-BYTES 0 16383")
    assert (slot, other) == (SLOT, key_slot(b"a"))
    assert 0 < small < 500 < 50_000 < large < 52_000


@pytest.mark.parametrize("name", ["SLOT-KEYS", "SLOT-BYTES"])
def test_figures_by_slot_are_of_the_slots_that_are_asked_for(fleet: Fleet, name: str) -> None:
    ask(fleet, "SET k v")
    assert ask(fleet, f"REDRAFT {name} {SLOT} {SLOT}")[::2] == [SLOT]
    assert ask(fleet, f"REDRAFT {name} 0 {SLOT - 1}") == ask(fleet, f"REDRAFT {name} {SLOT + 1} 16383") == []
    assert str(ask(fleet, f"REDRAFT {name} 0 16384")).startswith("ERR slots are whole numbers")


def test_a_merge_is_refused_while_slots_are_coming_to_the_shard_that_it_would_empty(fleet: Fleet) -> None:
    assert ask(fleet, "REDRAFT SPLIT 2") == [1]
    assert str(ask(fleet, "REDRAFT MERGE 2 5")).startswith("ERR move 1 brings slots to shard 5")
    finish_moves(fleet)
    assert [ask(fleet, "REDRAFT MERGE 2 5") for _ in range(2)] == [[2], [2]]
    finish_moves(fleet)
    assert ask(fleet, "REDRAFT MERGE 2 5") == []
    assert str(ask(fleet, "REDRAFT MERGE 9 5")) == "ERR there is no shard 9"


def test_a_move_that_is_cancelled_before_its_turn_is_told_as_cancelled(fleet: Fleet) -> None:
    for line in ("REDRAFT MOVE 5000 1", "REDRAFT MOVE 5001 1", "REDRAFT CANCEL 2"):
        ask(fleet, line)
    assert [fields(each)["state"] for each in ask(fleet, "REDRAFT MOVES")] == [b"waits", b"is cancelled"]


def test_a_move_whose_keys_are_still_being_found_by_slot_says_so(fleet: Fleet) -> None:
    with no_move_begins():
        ask(fleet, "REDRAFT MOVE 5000 1")
        fleet.pass_time(2 * RAFT_TICK_MS)
        assert [fields(each)["state"] for each in ask(fleet, "REDRAFT MOVES")] == [b"indexes"]
    finish_moves(fleet)


def test_a_node_with_an_old_table_does_not_say_that_there_is_nothing_to_merge(fleet: Fleet) -> None:
    assert ask(fleet, "REDRAFT MERGE 1 2") == [1]
    finish_moves(fleet)
    client, other = fleet[3].connect(), fleet[3].connect()
    with deaf(fleet[3].node.config.raft):
        assert ask(fleet, "REDRAFT MOVE 7 2", node=1) == [2]
        finish_moves(fleet)
        assert say(fleet, client, "REDRAFT MERGE 1 2") == []
        assert say(fleet, other, "CLIENT GETNAME") == [None]
    fleet.pass_time(20 * RAFT_TICK_MS)
    assert (client.replies(), other.replies()) == ([[3]], [])


@pytest.mark.parametrize(("missed", "owners"), [("MOVE 9000 2", [1, 1]), ("MOVE 5000 3", [3, 3])])
def test_a_merge_takes_the_slots_that_the_shard_has_now_though_the_node_has_an_old_table(
    fleet: Fleet, missed: str, owners: list[int]
) -> None:
    client = fleet[3].connect()
    with deaf(fleet[3].node.config.raft):
        assert ask(fleet, f"REDRAFT {missed}", node=1) == [1]
        finish_moves(fleet)
        assert say(fleet, client, "REDRAFT MERGE 1 2") == []
    finish_moves(fleet)
    shards = fleet[1].node.config.table.shards
    assert not shards[GroupId(2)].slots
    assert [group for slot in (5000, 9000) for group in shards if slot in in_ranges(shards[group].slots)] == owners


def test_a_node_with_an_old_table_refuses_a_merge_while_slots_are_coming_to_the_shard(fleet: Fleet) -> None:
    client = fleet[3].connect()
    with no_move_begins():
        with deaf(fleet[3].node.config.raft):
            assert ask(fleet, "REDRAFT MOVE 9000 2", node=1) == [1]
            assert say(fleet, client, "REDRAFT MERGE 1 2") == []
        fleet.pass_time(20 * RAFT_TICK_MS)
    assert str(*client.replies()).startswith("ERR move 1 brings slots to shard 2")


def test_a_merge_waits_for_the_end_of_a_move_whose_cancel_may_be_too_late(fleet: Fleet) -> None:
    assert [ask(fleet, line) for line in ("REDRAFT MOVE 9000 2", "REDRAFT CANCEL 1")] == [[1], b"OK"]
    assert str(ask(fleet, "REDRAFT MERGE 1 2")) == "ERR move 1 may still bring slots to shard 2: wait for its end"


def test_a_split_is_not_made_by_a_table_that_lacks_the_end_of_a_move(fleet: Fleet) -> None:
    assert ask(fleet, "REDRAFT MOVE 9000 2") == [1]
    client = fleet[3].connect()
    with deaf(fleet[3].node.config.raft):
        finish_moves(fleet)
        assert say(fleet, client, "REDRAFT SPLIT 2 AT 5000") == []
    fleet.pass_time(20 * RAFT_TICK_MS)
    assert str(*client.replies()).endswith("look again, and say it again")
    assert ask(fleet, "REDRAFT SPLIT 2 AT 5000") == [2]
    finish_moves(fleet)
    assert fleet[1].node.config.table.shards[GroupId(2)].slots == ((4096, 4999),)
