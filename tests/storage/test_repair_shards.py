"""`redraft repair` of a node with several shards: each key that can be read is served afterwards, by one shard."""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from rocksdict import Rdict

from redraft.cli.main import main
from redraft.ids import METADATA_GROUP, GroupId, Index
from redraft.raft.messages import Entry
from redraft.slots import key_slot
from redraft.storage import log_store
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity
from redraft.storage.log_reader import LAST_NUMBER, LogReader
from redraft.storage.log_records import entry_key
from redraft.storage.rocks import base_options

KEYS = [b"key%03d" % number for number in range(120)]
LOW, HIGH = [key for key in KEYS if key_slot(key) < 8192], [key for key in KEYS if key_slot(key) >= 8192]


def value(key: bytes) -> bytes:
    return key + random.Random(key).randbytes(600)


def tick(node: Any) -> list[Any]:
    """Tick the node and Raft, which drives migrations and slot recovery."""
    node.node.raft_tick()
    return node.tick()


def until(node: Any, is_done: Callable[[], object]) -> None:
    for _ in range(2000):
        if is_done():
            return
        tick(node)
    raise AssertionError("the node does not get there")


def say(node: Any, *commands: list[bytes]) -> list[Any]:
    replies: list[Any] = []
    node.execute(*commands)
    for _ in range(2000):
        replies += tick(node)
        if len(replies) == len(commands):
            return replies
    raise AssertionError("the node does not answer")


def write(node: Any, keys: list[bytes]) -> None:
    assert say(node, *[[b"SET", key, value(key)] for key in keys]) == [b"OK"] * len(keys)


def is_at_rest(node: Any) -> bool:
    table, shards = node.node.config.metadata, node.node.shards
    return not (table.recovery or table.moves or any(shard_ctx.shard.keyspace.hidden() for shard_ctx in shards))


def move(node: Any, words: bytes) -> None:
    assert isinstance(say(node, words.split())[0], list)
    until(node, lambda: is_at_rest(node))


def flush(node: Any) -> None:
    for shard_ctx in node.node.shards:
        shard_ctx.flusher.run_to_end()


def served(node: Any) -> set[bytes]:
    """Return the keys that a node serves, checking that none is extra or duplicated and that all are writable."""
    until(node, lambda: is_at_rest(node))
    values = say(node, *[[b"GET", key] for key in KEYS])
    there = {key for key, found in zip(KEYS, values, strict=True) if found is not None}
    assert [found for found in values if found is not None] == [value(key) for key in sorted(there)]
    assert sum(shard_ctx.shard.keyspace.databases[0].size for shard_ctx in node.node.shards) == len(there)
    assert sorted(say(node, [b"KEYS", b"*"])[0]) == sorted(there)
    write(node, KEYS)
    return there


class Case:
    """A running node, and a copy of its directory to corrupt and repair."""

    def __init__(self, path: Path, open_node: Callable[..., Any], capsys: pytest.CaptureFixture[str]) -> None:
        self._open_node, self._capsys = open_node, capsys
        self._running, self.path = path / "running", path / "data"

    def start(self, shards: int) -> Any:
        DataDirectory(self._running, NodeIdentity(FORMAT, 1, "cluster", shards=shards)).close()
        self._node = self._open_node(self._running, log_retain_entries=0)
        return self._node

    def split(self) -> Any:
        """A node whose second shard was created by a split."""
        node = self.start(1)
        write(node, KEYS[:100])
        move(node, b"REDRAFT SPLIT 1")
        return node

    def kill(self) -> None:
        shutil.copytree(self._running, self.path)
        self._node.close()

    def lose(self, group: int, word: bytes) -> None:
        """Remove the entries that contain a given word from a group's log."""
        with LogReader(self.path / "log") as log:
            (state,) = [state for state in log.groups() if state.group == group]
            entries = list(log.entries(state, Index(0), Index(LAST_NUMBER)))
        lost = [entry.index for entry in entries if isinstance(entry, Entry) and word in entry.data]
        assert lost
        store = Rdict(str(self.path / "log"), base_options())
        for index in lost:
            store.delete(entry_key(GroupId(group), index))
        store.close()

    def flip(self, pattern: str, word: bytes) -> None:
        (path,) = [path for path in self.path.glob(pattern) if word in path.read_bytes()]
        data = bytearray(path.read_bytes())
        data[data.index(word)] ^= 1
        path.write_bytes(data)

    def repair(self, status: int = 0) -> str:
        self._capsys.readouterr()
        found = main(["repair", str(self.path), "--yes"])
        output = "".join(self._capsys.readouterr())
        assert found == status, output
        return output

    def refusal(self) -> str:
        output = self.repair(1)
        assert sorted(each.name for each in self.path.parent.iterdir()) == ["data", "running"]
        return output

    def served(self) -> set[bytes]:
        return served(self._open_node(self.path))


@pytest.fixture
def case(
    tmp_path: Path, open_node: Callable[..., Any], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Case:
    monkeypatch.setattr(log_store, "RECYCLED_LOG_FILES", 0)
    return Case(tmp_path, open_node, capsys)


@pytest.mark.slow
def test_a_corrupt_image_block_loses_keys_of_only_its_shard(case: Case) -> None:
    node = case.start(2)
    write(node, KEYS)
    flush(node)
    case.kill()
    assert "no corruption found" in case.repair()
    case.flip("shard-2/image/*.sst", value(HIGH[0]))
    output = case.repair()
    lost = set(KEYS) - case.served()
    assert HIGH[0] in lost <= set(HIGH)
    assert ("lost: shard 2's keys" in output, "lost: shard 1" in output) == (True, False)
    assert f"kept: {len(HIGH) - len(lost)} keys of shard 2" in output


def test_a_bit_flip_that_loses_the_last_entries_of_a_shard_is_reported(case: Case) -> None:
    """No later entry of that shard shows that some are missing."""
    node = case.start(2)
    write(node, HIGH[1:])
    write(node, HIGH[:1])
    for _ in range(2):
        write(node, LOW)
    case.kill()
    case.flip("log/*.log", value(HIGH[0])[:20])
    assert "if a group had entries after the last salvaged one, they are lost" in case.repair()
    assert set(KEYS) - case.served() == {HIGH[0]}


@pytest.mark.slow
def test_a_lost_write_after_a_split_loses_only_its_key(case: Case) -> None:
    node = case.split()
    write(node, HIGH[-1:])
    write(node, [key for key in KEYS[100:] if key != HIGH[-1]])
    case.kill()
    case.lose(2, HIGH[-1])
    assert "lost: group 2's entry" in case.repair()
    assert set(KEYS) - case.served() == {HIGH[-1]}


@pytest.mark.slow
@pytest.mark.parametrize("word", [b"found", b"split"])
def test_a_lost_metadata_change_loses_no_key(case: Case, word: bytes) -> None:
    write(case.split(), KEYS[100:])
    case.kill()
    case.lose(METADATA_GROUP, word)
    assert "lost: group 0's entry" in case.repair()
    assert case.served() == set(KEYS)


@pytest.mark.slow
def test_a_source_that_has_lost_its_seal_does_not_serve_its_old_keys(case: Case) -> None:
    node = case.split()
    write(node, KEYS[100:])
    say(node, [b"DEL", HIGH[0]])
    case.kill()
    case.lose(1, b"SEAL")
    case.repair()
    assert set(KEYS) - case.served() == {HIGH[0]}


@pytest.mark.slow
def test_an_unfinished_migration_leaves_the_keys_at_its_source(case: Case) -> None:
    node = case.start(2)
    write(node, KEYS)
    node.execute([b"REDRAFT", b"MERGE", b"1", b"2"])
    until(node, lambda: (ownership := node.node.shards[0].shard.keyspace.ownership) and ownership.coming[1].next)
    assert node.node.config.metadata.moves
    case.kill()
    case.lose(1, b"RECEIVE")
    case.repair()
    assert case.served() == set(KEYS)


@pytest.mark.slow
def test_a_shard_whose_image_is_lost_keeps_its_imported_slots(case: Case) -> None:
    node = case.split()
    flush(node)
    write(node, KEYS[100:])
    case.kill()
    shutil.rmtree(case.path / "shard-2" / "image")
    assert "shard 2: the writes up to entry" in case.repair()
    assert case.served() == {*LOW, *KEYS[100:]}


@pytest.mark.parametrize("word", [b"RECEIVE", b"OWN\r\n"])
def test_writes_to_imported_slots_survive_lost_migration_entries(case: Case, word: bytes) -> None:
    write(case.split(), KEYS[100:])
    case.kill()
    case.lose(2, word)
    assert "writes to a slot that was acquired in lost entries" in case.refusal()


def test_stale_metadata_does_not_drop_imported_keys(case: Case) -> None:
    """The metadata shows the migration as running, but the source has deleted the keys."""
    node = case.start(2)
    write(node, KEYS)
    move(node, b"REDRAFT MERGE 1 2")
    write(node, LOW[:1])
    case.kill()
    for group, word in ((1, b"RECEIVE"), (1, b"OWN\r\n"), (METADATA_GROUP, b"\xa3end")):
        case.lose(group, word)
    assert "imports keys for a migration whose earlier steps are lost" in case.refusal()


@pytest.mark.slow
def test_a_lost_seal_that_would_take_slots_from_their_owner_is_refused(case: Case) -> None:
    """The source has heard of a later move than the owner, so its claim would win."""
    move(case.split(), b"REDRAFT SPLIT 1 AGAIN")
    case.kill()
    case.lose(1, b"SEAL\r\n$1\r\n1\r\n")
    assert "its lost entries transferred slots to shard 2" in case.refusal()


def test_a_lost_image_is_refused_if_the_metadata_cannot_determine_its_slots(case: Case) -> None:
    node = case.start(2)
    write(node, KEYS)
    flush(node)
    say(node, [b"REDRAFT", b"MERGE", b"1", b"2"])
    case.kill()
    shutil.rmtree(case.path / "shard-2" / "image")
    assert "it had a slot migration in progress" in case.refusal()
    case.lose(METADATA_GROUP, b"found")
    assert "the cluster metadata may be stale" in case.refusal()


@pytest.mark.slow
@pytest.mark.parametrize("group", [1, 2])
def test_a_split_shard_without_its_newest_file_keeps_its_older_keys_and_its_slots(case: Case, group: int) -> None:
    node = case.split()
    flush(node)
    write(node, KEYS[100:])
    flush(node)
    case.kill()
    max(case.path.glob(f"shard-{group}/image/*.sst")).unlink()
    assert f"keys of shard {group}, which a lost write may have changed or deleted" in case.repair()
    assert case.served() == {*KEYS[:100], *(HIGH if group == 1 else LOW)}
