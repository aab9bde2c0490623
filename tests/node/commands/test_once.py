"""REDRAFT ONCE: an idempotent write is applied once, however often and to whichever node it is sent."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.keyspace import idempotency
from redraft.keyspace.image_keys import prefix_of
from redraft.levels import IDEMPOTENT_WRITES
from redraft.slots import key_slot
from support.fleet import Fleet, say
from support.world import Client, World

INCR = "return redis.call('INCR', KEYS[1])"


def test_a_retry_returns_the_original_reply_and_has_no_effect(client: Client, other: Client) -> None:
    assert client("REDRAFT ONCE first INCR n") == 1
    assert client("REDRAFT ONCE second INCR n") == 2
    assert other("REDRAFT ONCE first INCR n") == 1
    assert client("GET n") == b"2"


def test_the_retry_of_a_no_op_write_is_also_a_no_op(client: Client) -> None:
    assert client("REDRAFT ONCE take LPOP list") is None
    client("RPUSH list element")
    assert client("REDRAFT ONCE take LPOP list") is None
    assert client("LLEN list") == 1


def test_a_duplicate_within_one_pipeline_is_applied_once(client: Client) -> None:
    assert client.pipeline("REDRAFT ONCE a INCR n", "REDRAFT ONCE a INCR n", "INCR n") == [1, 1, 2]
    assert client.pipeline("MULTI", "REDRAFT ONCE a INCR n", "REDRAFT ONCE b INCR n", "EXEC")[-1] == [1, 3]


@pytest.mark.parametrize("words", [
    ("EVAL", INCR, 1, "n"),
    ("EVALSHA", "", 1, "n"),
    ("FCALL", "increment", 1, "n"),
])  # fmt: skip
def test_scripts_and_functions_run_once(world: World, client: Client, words: tuple[Any, ...]) -> None:
    if words[0] == "EVALSHA":
        sha = client("SCRIPT", "LOAD", INCR)
        words = ("EVALSHA", sha, *words[2:])
    client("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('increment', function(keys)"
           " return redis.call('INCR', keys[1]) end)")  # fmt: skip
    assert [client("REDRAFT", "ONCE", "a", *words) for _ in range(2)] == [1, 1]
    assert client("GET n") == b"1"
    world.restart()
    assert world.connect()("REDRAFT", "ONCE", "a", *words) == 1


def test_a_partly_failed_script_is_not_rerun(client: Client) -> None:
    script = "redis.call('INCR', 'n') return redis.call('LPUSH', 'n', 1)"
    errors = [str(client("REDRAFT", "ONCE", "a", "EVAL", script, 0)) for _ in range(2)]
    assert errors[0].startswith("WRONGTYPE ")
    assert errors[0] == errors[1]
    assert client("GET n") == b"1"


def test_a_failure_without_side_effects_is_not_recorded(client: Client) -> None:
    client("SET n text")
    assert str(client("REDRAFT ONCE a INCR n")) == "ERR value is not an integer or out of range"
    client("SET n 1")
    assert client("REDRAFT ONCE a INCR n") == 2
    assert str(client("REDRAFT", "ONCE", "b", "EVALSHA", "0" * 40, 0)).startswith("NOSCRIPT ")
    assert client("REDRAFT", "ONCE", "b", "EVAL", INCR, 1, "n") == 3


def test_the_stored_reply_uses_the_protocol_of_the_retrying_client(client: Client, other: Client) -> None:
    client("ZADD z 1.5 m")
    assert client("REDRAFT ONCE a ZPOPMIN z 1") == [b"m", b"1.5"]
    other("HELLO 3")
    other.raw = b""
    assert other("REDRAFT ONCE a ZPOPMIN z 1") == [[b"m", 1.5]]
    assert other.raw == b"*1\r\n*2\r\n$1\r\nm\r\n,1.5\r\n"
    assert client("REDRAFT ONCE a ZPOPMIN z 1") == [b"m", b"1.5"]
    assert other("REDRAFT ONCE b ZADD z INCR 1 m") == 1.0
    assert client("REDRAFT ONCE b ZADD z INCR 1 m") == b"1"


@pytest.mark.parametrize(("call", "error"), [
    ("GET k", "ERR 'get' is not a write that REDRAFT ONCE supports: send it directly"),
    ("EVAL_RO x 0", "ERR 'eval_ro' is not a write that REDRAFT ONCE supports: send it directly"),
    ("PUBLISH c m", "ERR 'publish' is not a write that REDRAFT ONCE supports: send it directly"),
    ("REDRAFT ONCE b INCR n", "ERR 'redraft|once' is not a write that REDRAFT ONCE supports: send it directly"),
    ("BLPOP k 1", "ERR 'blpop' may block, which REDRAFT ONCE does not support: use its non-blocking form"),
    ("INCR", "ERR wrong number of arguments for 'incr' command"),
    ("NONE k", "ERR unknown command 'NONE', with args beginning with: 'k' "),
    ("REDRAFT WAITER 1", "ERR unknown subcommand 'WAITER'. Try REDRAFT HELP."),
])  # fmt: skip
def test_non_write_and_blocking_commands_are_rejected(client: Client, call: str, error: str) -> None:
    assert str(client(f"REDRAFT ONCE a {call}")) == error
    assert client("REDRAFT ONCE a INCR n") == 1


def test_a_stream_is_read_by_a_group_once(client: Client) -> None:
    client("XGROUP CREATE s g 0 MKSTREAM")
    client("XADD s 1-1 f v")
    first = client("REDRAFT ONCE a XREADGROUP GROUP g c STREAMS s >")
    assert first == [[b"s", [[b"1-1", [b"f", b"v"]]]]]
    assert client("REDRAFT ONCE a XREADGROUP GROUP g c STREAMS s >") == first
    assert str(client("REDRAFT ONCE b XREADGROUP GROUP g c BLOCK 1 STREAMS s >")).startswith(
        "ERR 'xreadgroup' may block"
    )


def test_an_idempotency_record_expires_after_its_window() -> None:
    world = World(once_window=60)
    client = world.connect()
    assert client("REDRAFT ONCE a INCR n") == 1
    world.advance(59_000)
    assert client("REDRAFT ONCE a INCR n") == 1
    world.advance(2000)
    assert client("REDRAFT ONCE a INCR n") == 2
    world.advance(61_000)
    world.settle()
    assert len(world.node.shards[0].shard.keyspace.idempotency_records) == 0


def test_the_number_of_idempotency_records_is_limited() -> None:
    world = World(once_limit=2)
    client = world.connect()
    assert [client(f"REDRAFT ONCE {name} INCR n") for name in "ab"] == [1, 2]
    assert str(client("REDRAFT ONCE c INCR n")) == (
        "ERR limit of 2 idempotency records reached (once-limit): retry later, or lower once-window"
    )
    assert client("REDRAFT ONCE a INCR n") == 1
    assert client("GET n") == b"2"


def test_idempotency_records_expire_even_with_active_expiry_off() -> None:
    world = World(once_limit=1, once_window=60, active_expire=False)
    client = world.connect()
    assert client("REDRAFT ONCE a INCR n") == 1
    world.advance(61_000)
    world.settle()
    assert client("REDRAFT ONCE b INCR n") == 2


def test_idempotency_records_count_towards_the_memory_quota() -> None:
    world = World()
    client = world.connect()
    client("CONFIG SET maxmemory 1")
    client("SET k v")
    assert str(client("REDRAFT ONCE a SET k w")) == "OOM command not allowed when used memory > 'maxmemory'."
    before = world.node.shards[0].shard.keyspace.memory_bytes()
    assert client("REDRAFT ONCE a DEL none") == 0
    assert world.node.shards[0].shard.keyspace.memory_bytes() > before


def test_idempotency_records_survive_flushing_the_databases(client: Client) -> None:
    assert client("REDRAFT ONCE a FLUSHALL") == b"OK"
    client("SET k v")
    assert client("REDRAFT ONCE a FLUSHALL") == b"OK"
    client("SWAPDB 0 1")
    client("SELECT 1")
    assert client("GET k") == b"v"
    assert client("DBSIZE") == 1


def test_idempotency_records_survive_a_restart_a_flush_and_a_reload(world: World) -> None:
    client = world.connect()
    assert client("REDRAFT ONCE a INCR n") == 1
    world.restart()
    client = world.connect()
    assert client("REDRAFT ONCE a INCR n") == 1
    client.ask("SAVE")
    world.finish()
    assert any(key.startswith(prefix_of(idempotency.GENERATION, has_slots=True)) for key in world.image.records)
    world.restart()
    client = world.connect()
    assert client("REDRAFT ONCE a INCR n") == 1
    client.ask("DEBUG RELOAD")
    world.finish()
    client.replies()
    assert client("REDRAFT ONCE a INCR n") == 1
    assert client("GET n") == b"1"


def test_a_write_is_applied_once_across_followers_and_failover(fleet: Fleet) -> None:
    fleet.pass_time(3000)
    asked = [say(fleet, fleet[node].connect(), "REDRAFT ONCE a INCR n") for node in (2, 3, 1)]
    assert asked == [[1]] * 3
    fleet.kill(1)
    fleet.pass_time(3000)
    for node in (2, 3):
        assert say(fleet, fleet[node].connect(), "REDRAFT ONCE a INCR n", "GET n") == [1, b"1"]


def test_a_write_with_an_unknown_outcome_can_be_retried(fleet: Fleet) -> None:
    fleet.pass_time(3000)
    client = fleet[2].connect()
    client.ask("REDRAFT ONCE a INCR n")
    for _ in range(3):
        fleet.tick_all()
    fleet.kill(1)
    fleet.cut(2)
    fleet.pass_time(5500)
    fleet.heal()
    fleet.pass_time(3000)
    (answer,) = client.replies()
    assert str(answer).startswith("UNKNOWN ")
    assert say(fleet, client, "REDRAFT ONCE a INCR n", "GET n") == [1, b"1"]


def test_an_idempotency_record_is_in_the_slot_of_its_write(world: World, client: Client) -> None:
    client("REDRAFT ONCE a MSET {x}1 v {x}2 v")
    client("REDRAFT ONCE a SET a}b v")
    client("REDRAFT ONCE a FLUSHDB")
    kept = world.node.shards[0].shard.keyspace.idempotency_records
    slots = [key_slot(key) for key in (b"x", b"a}b", b"a")]
    assert [[*kept.keys_in_slot(slot)] for slot in slots] == [[idempotency.record_key(slot, b"a")] for slot in slots]


def test_once_is_rejected_below_its_feature_level(client: Client) -> None:
    client.world.node.table.allow(IDEMPOTENT_WRITES - 1)
    assert str(client("REDRAFT ONCE a INCR n")).startswith(
        f"ERR 'redraft|once' needs feature level {IDEMPOTENT_WRITES}"
    )


def test_the_keys_of_the_wrapped_write_are_found(client: Client) -> None:
    assert client("COMMAND GETKEYS REDRAFT ONCE a MSET x 1 y 2") == [b"x", b"y"]
    assert client("COMMAND GETKEYS REDRAFT ONCE a NONE x") == []
