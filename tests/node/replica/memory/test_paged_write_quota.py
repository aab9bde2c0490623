"""Writes to paged values that fit one by one in the applied state, but not together or after an earlier write."""

from __future__ import annotations

import pytest

from redraft.commands.command import Basis
from support.cross_shard import run, sharded_fleet
from support.fleet import RAFT_TICK_MS, Fleet
from support.processes import ReplyError

TEXT = "x" * 20_000
FIELDS = [f"{number}:{part}" for number in range(1000) for part in range(2)]
FILLS = {
    "list": [f"RPUSH k {TEXT}"] * 1000,
    "stream": [*[f"XADD k * f {TEXT}"] * 1000, "XGROUP CREATE k g $"],
    "string": ["SETRANGE k 12000000 x"],
    "hash": [f"HSET k {field} {1 if field.endswith('0') else TEXT}" for field in FIELDS],
}
SCATTERED = [f"HINCRBY k {field} 1" for field in FIELDS[::2]]


def small_node(kind: str) -> Fleet:
    """A node whose key `k` is several times its write limit."""
    fleet = sharded_fleet("one node", page_size=32 << 10)
    for lines in (FILLS[kind], ["SAVE"], ["CONFIG SET value-cache-size 1mb memory-capacity 32mb"]):
        fleet[1].connect().ask(*lines)
        fleet[1].finish()
        fleet.pass_time(5 * RAFT_TICK_MS)
    return fleet


def assert_refused(reply: object) -> None:
    assert isinstance(reply, ReplyError), "the write was executed"
    assert "OOM the write does not fit" in str(reply)


@pytest.mark.parametrize(
    ("kind", "lines"),
    [
        ("list", "RENAME k {k}2 | LPOP {k}2 999"),
        ("list", "RENAME k {k}2 | BLMPOP 0 1 {k}2 LEFT COUNT 999"),
        ("list", "MULTI | MOVE k 1 | SELECT 1 | LPOP k 999 | EXEC"),
        ("string", "MULTI | RENAMENX k {k}2 | GETDEL {k}2 | EXEC"),
        ("stream", "XGROUP CREATE k h 0 | XREADGROUP GROUP h c STREAMS k >"),
        ("stream", "XGROUP SETID k g 0 | XREADGROUP GROUP g c STREAMS k >"),
        ("stream", "XGROUP SETID k g 0 | XREADGROUP GROUP g c BLOCK 0 STREAMS k >"),
    ],
)
def test_an_earlier_write_does_not_hide_a_large_one(kind: str, lines: str) -> None:
    assert_refused(run(small_node(kind), *lines.split(" | "))[-1])


def test_a_small_write_may_follow_a_rename() -> None:
    assert run(small_node("list"), "RENAME k {k}2", "LPOP {k}2 2") == [b"OK", [TEXT.encode()] * 2]


def test_getdel_still_counts_as_a_relocation() -> None:
    assert small_node("string")[1].node.table.find(b"getdel").growth.basis is Basis.RELOCATION


def test_the_pops_of_a_transaction_count_together() -> None:
    fleet = small_node("list")
    assert_refused(run(fleet, "MULTI", *["LPOP k 90"] * 11, "EXEC")[-1])
    assert run(fleet, "LLEN k") == [1000]


@pytest.mark.parametrize("others", [[], ["SET a 1", "SET b 1"]], ids=["one shard", "several shards"])
def test_the_changed_pages_of_a_transaction_count_together(others: list[str]) -> None:
    fleet = small_node("hash")
    assert_refused(run(fleet, "MULTI", *others, *SCATTERED, "EXEC")[-1])
    assert run(fleet, "MULTI", *others, *SCATTERED[:1] * 1000, "EXEC")[-1][-1] == 1001


def test_the_changed_pages_of_a_script_count_together() -> None:
    script = "EVAL \"for i = 0, 999 do redis.call('hincrby', KEYS[1], ({}) .. ':0', 1) end return 1\" 1 k"
    fleet = small_node("hash")
    assert run(fleet, script.format(0)) == [1]
    assert_refused(*run(fleet, script.format("i")))


def test_a_pipeline_of_scattered_writes_waits_for_flushes(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet, sizes = small_node("hash"), []
    pages = fleet[1].node.memory.value_cache.pages
    add_live = pages.add_live
    monkeypatch.setattr(pages, "add_live", lambda *args: (add_live(*args), sizes.append(pages.size_bytes)))
    client = fleet[1].connect()
    client.ask(*SCATTERED)
    for _ in range(20):
        fleet[1].finish()
        fleet.pass_time(RAFT_TICK_MS)
    assert client.replies() == [2] * len(SCATTERED)
    assert max(sizes) < 12 << 20
