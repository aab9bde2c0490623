"""MULTI, EXEC, DISCARD and WATCH."""

from __future__ import annotations

from typing import Any

import pytest

from support.processes import ReplyError
from support.world import Client, World

ABORTED = ReplyError("EXECABORT Transaction discarded because of previous errors.")
OUT_OF_MEMORY = "OOM command not allowed when used memory > 'maxmemory'."


def execute(client: Client, *commands: str) -> Any:
    """Queue commands and execute them; EXEC's reply."""
    assert client("MULTI") == b"OK"
    for line in commands:
        assert client(line) == b"QUEUED", line
    return client("EXEC")


def test_queued_commands_are_executed_together_and_answered_together(client: Client) -> None:
    assert execute(client, "SET key 1", "INCR key", "GET key", "ECHO word") == [b"OK", 2, b"2", b"word"]


def test_an_invalid_exec_replies_execabort(client: Client) -> None:
    reason = "wrong number of arguments for 'exec' command"
    assert client("EXEC now") == ReplyError(f"EXECABORT Transaction discarded because of: {reason}")


def test_nothing_queued_is_done_before_exec(client: Client, other: Client) -> None:
    assert client.pipeline("MULTI", "SET key 1") == [b"OK", b"QUEUED"]
    assert other("GET key") is None
    assert client("EXEC") == [b"OK"]
    assert other("GET key") == b"1"


def test_an_empty_transaction_answers_an_empty_array(client: Client) -> None:
    assert execute(client) == []


def test_a_transaction_is_one_atomic_log_entry(world: World, client: Client, other: Client) -> None:
    client("SET a 0")
    before = world.node.shards[0].shard.raft.last_index
    world.hold = True
    client.ask("MULTI", "SET a 1", "SET b 1", "EXEC")
    world.settle()
    assert other("MGET a b") == [b"0", None]
    assert client.replies() == []
    world.release()
    assert client.replies() == [b"OK", b"QUEUED", b"QUEUED", [b"OK", b"OK"]]
    assert other("MGET a b") == [b"1", b"1"]
    assert world.node.shards[0].shard.raft.last_index == before + 1


def test_a_transaction_survives_a_restart_whole(world: World, client: Client) -> None:
    execute(client, "SET a 1", "SELECT 2", "SET b 2", "SELECT 0", "APPEND a x")
    world.restart()
    again = world.connect()
    assert again("GET a") == b"1x"
    assert again("SELECT 2") == b"OK"
    assert again("GET b") == b"2"


def test_a_command_that_fails_does_not_stop_those_behind_it(client: Client) -> None:
    replies = execute(client, "SET key word", "INCR key", "GET key")
    assert replies == [b"OK", ReplyError("ERR value is not an integer or out of range"), b"word"]


@pytest.mark.parametrize("bad", ["NOSUCH", "GET", "CLIENT NOSUCH", "SAVE", "DEBUG RELOAD"])
def test_a_command_that_cannot_be_queued_aborts_the_transaction(client: Client, bad: str) -> None:
    client("MULTI")
    client("SET key 1")
    assert isinstance(client(bad), ReplyError)
    assert client("EXEC") == ABORTED
    assert client("GET key") is None
    assert execute(client, "PING") == [b"PONG"], "the next transaction knows nothing of it"


def test_a_refused_exec_ends_the_transaction(client: Client) -> None:
    client("MULTI")
    reason = "wrong number of arguments for 'exec' command"
    assert client("EXEC now") == ReplyError(f"EXECABORT Transaction discarded because of: {reason}")
    assert client("EXEC") == ReplyError("ERR EXEC without MULTI")


def test_misplaced_transaction_commands_are_refused(client: Client) -> None:
    assert client("EXEC") == ReplyError("ERR EXEC without MULTI")
    assert client("DISCARD") == ReplyError("ERR DISCARD without MULTI")
    client("MULTI")
    assert client("MULTI") == ReplyError("ERR MULTI calls can not be nested")
    assert client("WATCH key") == ReplyError("ERR WATCH inside MULTI is not allowed")
    assert client("EXEC") == [], "neither error spoils the transaction"


def test_discard_clears_the_queue_and_the_watches(client: Client, other: Client) -> None:
    client("WATCH key")
    client("MULTI")
    client("SET key mine")
    other("SET key theirs")
    assert client("DISCARD") == b"OK"
    assert client("GET key") == b"theirs"
    assert execute(client, "PING") == [b"PONG"]


def test_session_commands_in_a_transaction_take_effect_in_order(client: Client) -> None:
    replies = execute(client, "SELECT 1", "SET key 1", "CLIENT SETNAME me", "CLIENT GETNAME", "SELECT 99", "GET key")
    assert replies == [b"OK", b"OK", b"OK", b"me", ReplyError("ERR DB index is out of range"), b"1"]
    assert client("GET key") == b"1", "database 1 stays selected"


def test_reset_and_quit_leave_a_transaction(world: World, client: Client, other: Client) -> None:
    client("MULTI")
    client("SET key 1")
    assert client("RESET") == b"RESET"
    assert client("EXEC") == ReplyError("ERR EXEC without MULTI")
    other("MULTI")
    other("SET key 1")
    assert other("QUIT") == b"OK"
    assert other.closed
    assert world.connect()("GET key") is None


def test_a_read_only_transaction_writes_nothing_to_the_log(world: World, client: Client) -> None:
    client("SET key 1")
    before = world.node.shards[0].shard.raft.last_index
    assert execute(client, "GET key", "PING") == [b"1", b"PONG"]
    assert world.node.shards[0].shard.raft.last_index == before


def test_oom_rejects_growing_writes_without_queueing_them(world: World, client: Client) -> None:
    other = world.connect()
    other("SET something there")
    client("MULTI")
    client("SET key 1")
    other("CONFIG SET maxmemory 1")
    assert client("GET key") == ReplyError(OUT_OF_MEMORY)
    assert client("DISCARD") == b"OK"
    other("CONFIG SET maxmemory 0")
    client("MULTI")
    client("SET key 1")
    other("CONFIG SET maxmemory 1")
    assert client("EXEC") == ReplyError(f"EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}")
    other("CONFIG SET maxmemory 0")
    client("MULTI")
    client("DEL key")
    other("CONFIG SET maxmemory 1")
    assert client("EXEC") == [0], "what frees memory may always run"


# WATCH.

CHANGES = [
    "SET key new", "DEL key", "EXPIRE key 100", "APPEND key x", "RENAME key elsewhere", "RENAME elsewhere key",
    "FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "SWAPDB 1 0", "MSET other 1 key 2", "GETDEL key", "MOVE key 1",
    "PEXPIREAT key 1",
]  # fmt: skip
NO_CHANGES = ["GET key", "SET other 1", "SETNX key new", "SWAPDB 2 3", "SET key new XX GET KEEPTTL EX", "NOSUCH key"]


@pytest.mark.parametrize("change", CHANGES)
def test_exec_fails_when_a_watched_key_was_changed(client: Client, other: Client, change: str) -> None:
    other("MSET key old elsewhere 1")
    client("WATCH key unrelated")
    assert not isinstance(other(change), ReplyError)
    assert execute(client, "SET done 1") is None
    assert client("GET done") is None
    assert execute(client, "PING") == [b"PONG"], "the watch ended with EXEC"


@pytest.mark.parametrize("change", NO_CHANGES)
def test_exec_succeeds_if_no_watched_key_changed(client: Client, other: Client, change: str) -> None:
    other("SET key old")
    client("WATCH key")
    other(change)
    assert execute(client, "GET key") == [b"old"]


@pytest.mark.parametrize(
    "change",
    [
        "BITFIELD bits SET u8 0 97", "BITFIELD bits OVERFLOW FAIL INCRBY u8 0 200", "SETBIT bits 1 1",
        "XTRIM stream MAXLEN 5", "XGROUP CREATE stream h $", "XGROUP SETID stream g 0",
        "XGROUP CREATECONSUMER stream g other", "XREADGROUP GROUP g me STREAMS stream >", "XACK stream g 1-0",
        "XSETID stream 9-0", "XCLAIM stream g other 0 1-0", "XAUTOCLAIM stream g other 0 0",
    ],
)  # fmt: skip
def test_a_write_that_changes_no_value_does_not_invalidate_a_watch(client: Client, other: Client, change: str) -> None:
    """A stream's groups are not its value, as in Redis."""
    for line in ("SET bits abc", "XADD stream 1-0 a 1", "XADD stream 2-0 a 1", "XGROUP CREATE stream g 0"):
        other(line)
    other("XREADGROUP GROUP g me COUNT 1 STREAMS stream >")
    client("WATCH bits stream")
    assert not isinstance(other(change), ReplyError)
    assert execute(client, "PING") == [b"PONG"]


def test_a_no_op_trim_invalidates_a_watch(client: Client, other: Client) -> None:
    """As in Redis, which does not count it as a change."""
    other("RPUSH list a b")
    client("WATCH list")
    other("LTRIM list 0 -1")
    assert execute(client, "PING") is None


@pytest.mark.parametrize("change", ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "DEL key"])
def test_a_watched_key_that_is_absent_before_and_after_has_not_changed(
    client: Client, other: Client, change: str
) -> None:
    other("SET elsewhere 1")
    client("WATCH key")
    other(change)
    assert execute(client, "PING") == [b"PONG"]


def test_a_key_swapped_in_from_another_database_counts_as_changed(client: Client, other: Client) -> None:
    other("SELECT 1")
    other("SET key 1")
    client("WATCH key")
    other("SWAPDB 0 1")
    assert execute(client, "PING") is None


@pytest.mark.parametrize("removes", [False, True])
def test_an_expired_key_swapped_in_from_another_database_is_unchanged(
    world: World, client: Client, other: Client, removes: bool
) -> None:
    other("DEBUG SET-ACTIVE-EXPIRE 0")
    other("SELECT 1")
    other("SET key 1 PX 50")
    world.advance(60)
    client("WATCH key")
    other("SWAPDB 0 1")
    if removes:
        other("DEBUG SET-ACTIVE-EXPIRE 1")
        world.advance(60)
        assert world.node.shards[0].shard.keyspace.statistics()["keys"] == 0
    assert execute(client, "PING") == [b"PONG"]


def test_the_same_key_of_another_database_is_another_key(client: Client, other: Client) -> None:
    client("WATCH key")
    other("SELECT 1")
    other("SET key 1")
    assert execute(client, "PING") == [b"PONG"]


def test_a_write_by_the_watching_client_invalidates_its_watch(client: Client) -> None:
    client("WATCH key")
    client("SET key 1")
    assert execute(client, "PING") is None


def test_a_write_in_a_transaction_does_not_abort_that_transaction(client: Client) -> None:
    client("WATCH key")
    assert execute(client, "SET key 1", "SET key 2") == [b"OK", b"OK"]


def test_unwatch_forgets_a_change(client: Client, other: Client) -> None:
    client("WATCH key")
    other("SET key 1")
    assert client("UNWATCH") == b"OK"
    assert execute(client, "PING") == [b"PONG"]


def test_a_transaction_of_another_client_invalidates_a_watch(client: Client, other: Client) -> None:
    client("WATCH key")
    assert execute(other, "SET elsewhere 1", "SET key 1") == [b"OK", b"OK"]
    assert execute(client, "PING") is None


def test_a_write_pending_at_exec_invalidates_the_watch(world: World, client: Client, other: Client) -> None:
    client("WATCH key")
    world.hold = True
    other.ask("SET key 1")
    world.settle()
    client.ask("MULTI", "GET key", "EXEC")
    world.settle()
    world.release()
    world.settle()
    assert client.replies() == [b"OK", b"QUEUED", None]


def test_a_write_pending_at_watch_invalidates_the_watch(world: World, client: Client, other: Client) -> None:
    """The client may have read the key before the write was applied."""
    world.hold = True
    other.ask("SET key 1")
    world.settle()
    client.ask("WATCH key")
    world.settle()
    world.release()
    assert client.replies() == [b"OK"]
    assert execute(client, "GET key") is None


def test_a_write_applied_before_watch_does_not_invalidate_it(client: Client, other: Client) -> None:
    other("SET key 1")
    client("WATCH key")
    assert execute(client, "GET key") == [b"1"]


@pytest.mark.parametrize("cause", ["a key that expires", "a wait"])
def test_pending_entries_for_other_keys_do_not_invalidate_a_watch(
    world: World, client: Client, other: Client, cause: str
) -> None:
    """When keys expire continuously, an expiry entry is always pending."""
    other("SET other 1 PX 50")
    world.hold = True
    if cause == "a wait":
        other.ask("BLPOP list 0")
    else:
        world.advance(60)
    world.settle()
    assert world.node.shards[0].shard.unapplied()[0].items, cause
    client.ask("WATCH key", "MULTI", "SET key 1", "EXEC")
    world.settle()
    world.release()
    world.settle()
    assert client.replies() == [b"OK", b"OK", b"QUEUED", [b"OK"]]


def test_a_pipelined_no_op_write_by_the_watching_client_keeps_the_watch_valid(world: World, client: Client) -> None:
    replies = client.pipeline("WATCH key", "EXPIRE key 10", "MULTI", "PING", "EXEC")
    assert replies == [b"OK", 0, b"OK", b"QUEUED", [b"PONG"]]


def test_a_watched_key_that_expires_has_changed(world: World, client: Client, other: Client) -> None:
    other("SET key 1 PX 50")
    client("WATCH key")
    world.advance(60)
    assert execute(client, "PING") is None
    other("SET key 1 PX 50")
    other("DEBUG SET-ACTIVE-EXPIRE 0")
    client("WATCH key")
    world.advance(60)
    assert execute(client, "PING") is None, "nobody has removed it yet, but it is gone"


@pytest.mark.parametrize("others", [(), ("EVAL return{redis.call('SET',KEYS[1],1)} 1 c",)])
@pytest.mark.parametrize("command", ["SET a 1", "GET key"])
def test_a_watched_key_that_expires_before_the_transaction_is_logged_has_changed(
    world: World, client: Client, other: Client, command: str, others: tuple[str, ...]
) -> None:
    """The disk is slow: EXEC arrives before the expiry, but its entry has a later timestamp."""
    other("SET key 1 PX 50")
    client("WATCH key")
    world.hold = True
    other.ask("SET b 1")
    world.tick()
    other.ask(*others, "SELECT 1", "SET b 2")
    client.ask("SET c 1", "MULTI", command, "EXEC")
    world.tick()
    assert world.node.shards[0].shard.unapplied()[-1].items
    world.advance(60)
    world.release()
    assert client.replies() == [b"OK", b"OK", b"QUEUED", None]
    assert other.replies()[-2:] == [b"OK", b"OK"]
    assert client("MGET a b c") == [None, b"1", b"1"]
    world.restart()
    assert world.connect()("MGET a b c") == [None, b"1", b"1"], "the log says the same"
    assert world.connect().pipeline("SELECT 1", "GET b") == [b"OK", b"2"]


def test_removing_a_key_that_expired_before_watch_is_not_a_change(world: World, client: Client, other: Client) -> None:
    other("DEBUG SET-ACTIVE-EXPIRE 0")
    other("SET key 1 PX 50")
    world.advance(60)
    client("WATCH key")
    other("DEBUG SET-ACTIVE-EXPIRE 1")
    world.advance(60)
    assert world.node.shards[0].shard.keyspace.statistics()["keys"] == 0
    assert execute(client, "PING") == [b"PONG"]


@pytest.mark.parametrize("remover", ["GET key", "DEL key"])
def test_setting_a_key_that_expired_before_watch_is_a_change(
    world: World, client: Client, other: Client, remover: str
) -> None:
    other("DEBUG SET-ACTIVE-EXPIRE 0")
    other("SET key 1 PX 50")
    world.advance(60)
    client("WATCH key")
    other(remover)
    other("SET key 2")
    assert execute(client, "PING") is None


def test_setting_and_deleting_an_expired_key_is_a_change(world: World, client: Client, other: Client) -> None:
    other("DEBUG SET-ACTIVE-EXPIRE 0")
    other("SET key 1 PX 50")
    world.advance(60)
    client("WATCH key")
    other("SET key 2")
    other("DEL key")
    assert execute(client, "PING") is None


def test_watches_survive_a_reload(world: World, client: Client, other: Client) -> None:
    other("SET key 1")
    client("WATCH key")
    other.ask("DEBUG RELOAD")
    world.settle()
    world.run_jobs()
    world.settle()
    assert other.replies() == [b"OK"]
    other("SET key 2")
    assert execute(client, "PING") is None


def test_disconnecting_removes_the_watches_of_a_client(world: World, client: Client, other: Client) -> None:
    client("WATCH a b")
    other("WATCH a")
    client.hang_up()
    other("UNWATCH")
    assert world.node.shards[0].watches.watchers == {}
    assert not world.node.shards[0].shard.keyspace.observers, "a node without watchers pays nothing"


def test_a_blocking_move_into_a_watched_list_invalidates_the_watch(world: World, client: Client, other: Client) -> None:
    """The push that triggers the move was pending when WATCH ran."""
    mover = world.connect()
    mover.ask("BLMOVE from to LEFT LEFT 0")
    world.settle()
    world.hold = True
    other.ask("RPUSH from a")
    world.settle()
    assert client.pipeline("WATCH to", "LLEN to", "MULTI", "RPUSH to b") == [b"OK", 0, b"OK", b"QUEUED"]
    client.ask("EXEC")
    world.settle()
    world.release()
    assert client.replies() == [None]
    assert client("LRANGE to 0 -1") == [b"a"]
