"""CLUSTER MIGRATION: slot migration with the syntax of Redis 8.4."""

from __future__ import annotations

from typing import Any, cast
from unittest import mock

import pytest

from redraft.cluster.slot_moves import MoveSlots, SplitShard
from redraft.ids import GroupId
from redraft.resp.parser import pack_large
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.processes import ReplyError
from support.shards import finish_moves, fleet_of_four, no_move_begins

FIELDS = [
    "id", "slots", "source", "dest", "operation", "state", "last_error", "retries", "create_time", "start_time",
    "end_time", "write_pause_ms",
]  # fmt: skip
"""As reported by Redis 8.6."""


@pytest.fixture
def fleet() -> Fleet:
    """Three nodes and four shards; the first leads the first shard, the second all others."""
    return fleet_of_four()


def ask(fleet: Fleet, node: int, line: str) -> Any:
    (reply,) = say(fleet, fleet[node].connect(), f"CLUSTER MIGRATION {line}")
    return reply


def tasks(fleet: Fleet, node: int, line: str) -> list[dict[str, Any]]:
    found = cast(list[list[Any]], ask(fleet, node, f"STATUS {line}"))
    return [dict(zip([name.decode() for name in each[::2]], each[1::2], strict=True)) for each in found]


def test_the_receiving_node_imports_the_slots_and_every_node_reports_the_task(fleet: Fleet) -> None:
    slot = key_slot(b"k")  # of the second shard
    assert say(fleet, fleet[1].connect(), "SET k v") == [b"OK"]
    task = cast(bytes, ask(fleet, 1, f"IMPORT {slot} {slot} 5000 5001"))
    fleet.pass_time(20 * RAFT_TICK_MS)
    names = {node: say(fleet, fleet[node].connect(), "CLUSTER MYID")[0] for node in (1, 2)}
    for node, operation in ((1, b"import"), (2, b"migrate")):
        (found,) = tasks(fleet, node, f"ID {task.decode()}")
        assert list(found) == FIELDS
        assert (found["id"], found["slots"]) == (task, f"5000-5001 {slot}-{slot}".encode())
        assert (found["source"], found["dest"], found["operation"]) == (names[2], names[1], operation)
        assert (found["state"], found["retries"]) == (b"completed", 0)
        assert found["create_time"] <= found["end_time"] <= fleet[node].clock.now_ms()
        assert tasks(fleet, node, "ALL") == [found]
        assert tasks(fleet, node, "ID x") == []
    assert fleet[1].node.shards[0].shard.keyspace.databases[0].peek(b"k") == b"v"


def test_tasks_are_cancelled_by_any_node(fleet: Fleet) -> None:
    assert ask(fleet, 3, "CANCEL ALL") == 0
    for source in (2, 3, 4):
        fleet[2].node.network.proposals.propose(
            MoveSlots(((4096 * source - 9, 4096 * source - 1),), GroupId(1)), lambda _: None
        )
    fleet.settle()  # none begins before the next Raft tick
    assert ask(fleet, 3, "CANCEL ALL") == 3
    fleet.pass_time(40 * RAFT_TICK_MS)
    assert [task["state"] for task in tasks(fleet, 3, "ALL")] == [b"canceled"] * 3


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("IMPORT 1", "ERR wrong number of arguments for 'cluster|migration' command"),
        ("IMPORT x 3", "ERR Invalid or out of range slot"),
        ("IMPORT 0 16384", "ERR Invalid or out of range slot"),
        ("IMPORT 5 3", "ERR start slot number 5 is greater than end slot number 3"),
        ("IMPORT 0 5 5 6", "ERR Slot 5 specified multiple times"),
        ("IMPORT 0 5", "ERR this node is already the owner of the slot range"),
        (
            "IMPORT 4096 8192",
            "ERR slots belong to different shards: import from one shard at a time, or use REDRAFT MOVE",
        ),
        ("CANCEL ID", "ERR wrong number of arguments for 'cluster|migration' command"),
        ("CANCEL x", "ERR unknown argument"),
        ("STATUS x", "ERR unknown argument"),
        ("x 1", "ERR unknown argument"),
    ],
)
def test_invalid_requests_get_redis_errors(fleet: Fleet, words: str, error: str) -> None:
    assert str(ask(fleet, 1, words)) == error


def test_a_node_that_leads_nothing_gets_no_slots(fleet: Fleet) -> None:
    assert str(ask(fleet, 3, "IMPORT 0 5")).startswith("ERR this node leads no shard")


@pytest.mark.parametrize("words", ["IMPORT 5000 5001", "CANCEL ALL"])
def test_metadata_changes_are_rejected_in_transactions_and_scripts(fleet: Fleet, words: str) -> None:
    client, refusal = fleet[1].connect(), ReplyError("ERR Command not allowed inside a transaction")
    replies = say(fleet, client, "MULTI", f"CLUSTER MIGRATION {words}", "EXEC", "PING")
    assert replies == [b"OK", b"QUEUED", [refusal], b"PONG"]
    script = f"EVAL return(redis.pcall(unpack(ARGV))) 0 CLUSTER MIGRATION {words}"
    assert say(fleet, client, script) == [refusal]
    assert not fleet[1].node.config.metadata.last_move


def test_an_empty_id_matches_no_task(fleet: Fleet) -> None:
    ask(fleet, 1, "IMPORT 5000 5001")
    client = fleet[1].connect()
    assert client("CLUSTER", "MIGRATION", "STATUS", "ID", "") == []
    client.send(pack_large([b"CLUSTER", b"MIGRATION", b"CANCEL", b"ID", b""]))
    fleet.settle()
    assert client.replies() == [0]


def test_a_task_covers_only_slots_that_are_not_already_migrating(fleet: Fleet) -> None:
    first = ask(fleet, 1, "IMPORT 5000 5001")
    assert ask(fleet, 1, "IMPORT 5000 5001") == first
    second = ask(fleet, 1, "IMPORT 5000 5003")
    assert [task["slots"] for task in tasks(fleet, 1, f"ID {second.decode()}")] == [b"5002-5003"]
    assert ask(fleet, 1, "IMPORT 5001 5002") == second, "the one that ends last"


@pytest.mark.slow
def test_a_task_is_reported_before_its_new_shard_exists_locally(fleet: Fleet) -> None:
    config = fleet[3].node.config
    config.add_version(config.metadata.after(SplitShard(GroupId(1), (((0, 99),),), 0)))
    client = fleet[3].connect()
    client.ask("CLUSTER MIGRATION STATUS ALL")
    with mock.patch.object(fleet[3], "_check"):
        fleet[3].tick()
    ((task,),) = client.replies()
    assert task[task.index(b"slots") + 1] == b"0-99"


def test_a_node_with_stale_metadata_does_not_claim_migrated_slots(fleet: Fleet) -> None:
    assert say(fleet, fleet[1].connect(), "REDRAFT MOVE 5000 1") == [[1]]
    client = fleet[2].connect()
    with deaf(fleet[2].node.config.raft):
        finish_moves(fleet)
        client.ask("CLUSTER MIGRATION IMPORT 5000 5000")
        fleet.settle()
    fleet.pass_time(40 * RAFT_TICK_MS)
    assert fleet[1].node.config.metadata.shards[GroupId(2)].slots == ((4096, 8191),)
    assert client.replies() == [tasks(fleet, 2, "ALL")[0]["id"]]


def test_a_node_with_stale_metadata_does_not_miss_a_task_to_cancel(fleet: Fleet) -> None:
    client = fleet[3].connect()
    with no_move_begins():
        with deaf(fleet[3].node.config.raft):
            task = ask(fleet, 1, "IMPORT 5000 5001")
            client.ask(f"CLUSTER MIGRATION CANCEL ID {task.decode()}")
            fleet.settle()
        fleet.pass_time(40 * RAFT_TICK_MS)
    assert client.replies() == [1]
    assert [each["state"] for each in tasks(fleet, 1, "ALL")] == [b"canceled"]
