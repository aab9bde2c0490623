"""Writes to paged values that fit one by one in the applied state, but not together or after an earlier write."""

from __future__ import annotations

import pytest

from redraft.commands.command import Basis
from redraft.shard.batch import Batch
from support.cross_shard import run, sharded_fleet
from support.fleet import RAFT_TICK_MS, Fleet
from support.processes import ReplyError

pytestmark = pytest.mark.slow

TEXT = "x" * 20_000
FIELDS = [f"{number}:{part}" for number in range(1000) for part in range(2)]
FILLS = {
    "list": [f"RPUSH k {TEXT}"] * 1000,
    "stream": [*[f"XADD k * f {TEXT}"] * 1000, "XGROUP CREATE k g $"],
    "string": ["SETRANGE k 12000000 x"],
    "hash": [f"HSET k {field} {1 if field.endswith('0') else TEXT}" for field in FIELDS],
}
SCRIPTED_RENAME = "EVAL \"redis.call('rename', KEYS[1], KEYS[2])\" 2 k {k}2"
SCATTERED = [f"HINCRBY k {field} 1" for field in FIELDS[::2]]


def small_node(kind: str, layout: str = "one node") -> Fleet:
    """A node whose key `k` is several times its write limit."""
    fleet = sharded_fleet(layout, page_size=32 << 10)
    node = 1 if layout == "one node" else 2
    for lines in (FILLS[kind], ["SAVE"], ["CONFIG SET value-cache-size 1mb memory-capacity 32mb"]):
        run(fleet, *lines, node=node)
        fleet[node].finish()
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
        ("list", f"{SCRIPTED_RENAME} | LPOP {{k}}2 999"),
        ("list", f"MULTI | {SCRIPTED_RENAME} | LPOP {{k}}2 999 | EXEC"),
        ("list", f"MULTI | {SCRIPTED_RENAME} | EXEC | LPOP {{k}}2 999"),
        ("string", f"{SCRIPTED_RENAME} | SET {{k}}2 v GET"),
        ("list", "SET a 1 | SET b 1 | RENAME k {k}2 | LPOP {k}2 999"),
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


def test_writes_of_bounded_size_are_not_measured_behind_a_script(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = small_node("list")
    monkeypatch.delattr(Batch, "add_metered")
    replies = run(fleet, SCRIPTED_RENAME, "LPOP {k}2", "HSET {k}3 f v", "XADD {k}4 1 f v")
    assert replies == [None, TEXT.encode(), 1, b"1-0"]


def test_small_writes_count_together_at_a_coordinator_without_large_values() -> None:
    fleet = small_node("hash", "remote")
    assert [fleet[each].node.table.lookup([b"LPOP", b"k"]).growth is not None for each in (1, 2)] == [False, True]
    assert_refused(run(fleet, "MULTI", "INCR a", *SCATTERED, "EXEC")[-1])
    assert run(fleet, "MULTI", "INCR a", *SCATTERED[:1] * 1000, "EXEC")[-1] == [*range(1, 1002)]
    assert run(fleet, "INCR a", *SCATTERED[1:2] * 1000) == [2, *range(2, 1002)]


def test_a_rename_does_not_hide_a_large_pop_from_such_a_coordinator() -> None:
    fleet = small_node("list", "remote")
    assert_refused(run(fleet, "MULTI", "INCR a", "RENAME k {k}2", "LPOP {k}2 999", "EXEC")[-1])
    assert run(fleet, "MULTI", "INCR a", "RENAME k {k}2", "LPOP {k}2 1", "EXEC")[-1] == [1, b"OK", [TEXT.encode()]]
