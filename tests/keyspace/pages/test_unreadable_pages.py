"""An unreadable page withdraws its whole value, and no other."""

from __future__ import annotations

import pytest

from redraft.keyspace.cache.replacement import unload
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.page_flush import UnreadablePageError
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.values import codec
from redraft.values.btree.kinds import LEAF_MARK
from redraft.values.btree.store import PAGE_PREFIX, page_key
from support.pages import PagedShell

MEMBERS = [f"{number:04}" for number in range(300)]


def damaged_shell(add: str = "RPUSH", *, is_alone: bool = True, missing: bytes = b"bad0299") -> PagedShell:
    """The collections `good` and `bad`, and the string `target`. The image lacks the page with one member."""
    shell = PagedShell()
    for key in ("good", "bad"):
        shell(add, key, *[key + each for each in MEMBERS])
    shell("SET", "target", "intact")
    shell.restart()
    shell.reports = []
    shell.keyspace.cold_store.failures.handler = lambda _, key, _reason: shell.reports.append(key) or is_alone
    records = shell.image.records
    (name,) = (key for key, record in records.items() if record.startswith(LEAF_MARK) and missing in record)
    assert name.startswith(PAGE_PREFIX)
    del records[name]
    return shell


def assert_unreadable(shell: PagedShell, line: str, *, is_lost: bool = True) -> None:
    assert shell.run(line) == ColdReadError(b"bad", is_lost=is_lost).text


@pytest.mark.parametrize("is_alone", [False, True])
def test_the_value_stays_unreadable(is_alone: bool) -> None:
    shell = damaged_shell(is_alone=is_alone)
    assert shell.run("LINDEX bad 0") == b"bad0000"
    for line in ("LINDEX bad -1", "LINDEX bad 0", "LLEN bad"):
        assert_unreadable(shell, line, is_lost=is_alone)
    assert (shell.reports, shell.run("LINDEX good -1")) == ([b"bad"], b"good0299")


def test_the_value_stays_unreadable_if_the_report_aborts_the_entry() -> None:
    def abort(*_) -> bool:
        raise KeyboardInterrupt

    shell = damaged_shell()
    shell.keyspace.cold_store.failures.handler = abort
    with pytest.raises(KeyboardInterrupt):
        shell.run("RPOP bad")
    assert_unreadable(shell, "LINDEX bad 0", is_lost=False)


@pytest.mark.parametrize(
    ("add", "move", "count"),
    [
        ("RPUSH", "LMOVE good bad LEFT RIGHT", "LLEN"),
        ("RPUSH", "LMOVEM good bad LEFT RIGHT COUNT 9 BULK", "LLEN"),
        ("SADD", "SMOVE good bad good0007", "SCARD"),
    ],
)
def test_a_move_to_it_keeps_the_element(add: str, move: str, count: str) -> None:
    shell = damaged_shell(add)
    assert_unreadable(shell, move)
    assert shell(count, "good") == len(MEMBERS)


def test_a_rollback_does_not_bring_it_back() -> None:
    shell = damaged_shell()
    undo_log = KeyspaceUndoLog(shell.keyspace)
    shell.run("LPOP bad")
    assert_unreadable(shell, "RPOP bad")
    undo_log.undo()
    assert_unreadable(shell, "LPUSH bad x")
    assert shell.reports == [b"bad"]


def test_a_rolled_back_rename_does_not_lose_its_target() -> None:
    shell = damaged_shell()
    unload(shell.keyspace.database(0), b"target")
    undo_log = KeyspaceUndoLog(shell.keyspace)
    shell.run("RENAME bad target")
    assert shell.run("RPOP target") == ColdReadError(b"target", is_lost=True).text
    assert isinstance(shell.run("GET target"), str)
    undo_log.undo()
    assert shell.run("GET target") == b"intact"
    assert b"target" not in shell.reports
    assert_unreadable(shell, "LLEN bad")


def test_a_new_image_is_not_completed_without_a_page_that_was_trimmed_meanwhile() -> None:
    shell = damaged_shell()
    flush = shell.image.begin_flush(is_new_image=True)
    shell.run("LTRIM bad 0 9")
    with pytest.raises(UnreadablePageError):
        shell.image.flush(flush)
    flush.undo()
    shell.image.flush(is_new_image=True)
    shell.load()
    assert (shell.reports, shell.run("LRANGE bad 9 -1")) == ([], [b"bad0009"])


STREAMS = "XGROUP CREATE {0} g 0 MKSTREAM | XREADGROUP GROUP g c{1} STREAMS {0} > | XADD {0} * f v"
MULTI_KEY_WRITES = {
    STREAMS: "XREADGROUP GROUP g new STREAMS a b > > | XREADGROUP GROUP g c3 STREAMS a a b 0 > 0"
    " | XREADGROUP GROUP g c3 CLAIM 0 STREAMS b a b > > > | COPY a b REPLACE",
    "XGROUP CREATE {0} g{1} 0 MKSTREAM | XADD {0} * f v": "XREADGROUP GROUP g5 c STREAMS a b > > | XGROUP DESTROY a g5",
    "XADD {0} * f v | XGROUP CREATE {0} g{1} 0 | XREADGROUP GROUP g5 c{1} STREAMS {0} >": "COPY a b REPLACE"
    " | XREADGROUP GROUP g5 c CLAIM 0 STREAMS a b > >",
    "RPUSH {0} {0}{1:0800}": "LMOVE a b LEFT RIGHT | RPOPLPUSH a b | LMPOP 2 a b LEFT COUNT 99 | SORT a ALPHA STORE b"
    " | LMOVEM a b LEFT RIGHT COUNT 30 BULK | LMOVEM a a RIGHT RIGHT COUNT 30 OBO | LMOVEM a a LEFT LEFT COUNT 999 OBO",
    "SADD {0} {0}{1} {0}{1:0800}": "SMOVE a b a7 | SUNIONSTORE a a b | SDIFFSTORE b a b",
    "ZADD {0} {1} {0}{1:0800}": "ZUNIONSTORE a 2 a b | ZRANGESTORE b a 0 -1 | ZMPOP 2 a b MIN COUNT 99",
    "APPEND {0} {1:040}": "BITOP OR a a b",
    "PFADD {0} {1} {1}a {1}b {1}c": "PFMERGE a b",
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fill", "line"), [(fill, line) for fill, lines in MULTI_KEY_WRITES.items() for line in lines.split(" | ")]
)
def test_a_write_that_fails_on_any_page_leaves_its_other_key_unchanged(fill: str, line: str) -> None:
    intact, failures = PagedShell(), 0
    for each in " | ".join(fill.format(key, number) for key in "ab" for number in range(12)).split(" | "):
        intact.run(each)
    intact.restart()
    for missing in [name for name in intact.image.records if name.startswith(PAGE_PREFIX)]:
        shell = PagedShell()
        shell.image.records, shell.image.meta = intact.image.records.copy(), intact.image.meta
        shell.load()
        shell.keyspace.cold_store.failures.handler = lambda *_: True
        del shell.image.records[missing]
        if isinstance(reply := shell.run(line), str):
            (other,) = (key for key in (b"a", b"b") if reply != ColdReadError(key, is_lost=True).text)
            assert codec.encode(shell.stored(other), None) == codec.encode(intact.stored(other), None)
            failures += 1
    assert failures


def with_opened_group() -> PagedShell:
    """A stream whose group has read its pending entries, through a row that came from the image."""
    shell = PagedShell()
    for number in range(1, 60):
        shell.run(f"XADD bad {number} f v")
    for number in range(6):
        shell.run(f"XGROUP CREATE bad group{number} 0")
    shell.run("XREADGROUP GROUP group1 owner STREAMS bad >")
    shell.restart()
    shell.keyspace.cold_store.failures.handler = lambda *_: True
    assert len(shell.run("XPENDING bad group1 - + 100")) == 59
    return shell


def test_a_new_image_takes_the_pages_of_a_group_from_memory() -> None:
    shell = with_opened_group()
    leaf = shell.keyspace.databases[0].peek(b"bad").groups[b"group1"].by_id._find(0)[0]
    del shell.image.records[page_key(leaf.number)]
    shell.image.flush(is_new_image=True)
    shell.restart()
    assert len(shell.run("XPENDING bad group1 - + 100")) == 59


def test_a_page_of_a_group_is_traced_to_its_key_without_the_row() -> None:
    shell = with_opened_group()
    shell.keyspace.cold_store.pages.store.cache.unload(1 << 60)
    for name, record in list(shell.image.records.items()):
        if name.startswith(PAGE_PREFIX) and b"owner" in record:
            del shell.image.records[name]
    assert_unreadable(shell, "XACK bad group1 5")
